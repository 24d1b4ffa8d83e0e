//! Reads an application's systemd unit, and rejects one that wouldn't work under sqlrep.
//!
//! The directives come from the unit's files, because `systemctl show` loses the quoting of a
//! command, and includes the effects of sqlrep's own drop-in.

use super::choices::Application;
use crate::commands::init::files::read_file;
use crate::commands::init::systemd;
use crate::flags::singleton::parse_signal;
use rustix::process::Signal;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// The name of sqlrep's drop-in, which must be the last that systemd reads.
pub(super) const DROP_IN: &str = "zz-sqlrep.conf";

/// Where systemd looks for a program that has no path.
const SEARCH_PATH: [&str; 6] = [
    "/usr/local/sbin",
    "/usr/local/bin",
    "/usr/sbin",
    "/usr/bin",
    "/sbin",
    "/bin",
];

const PROPERTIES: &str = "--property=Id,LoadState,ActiveState,NeedDaemonReload,FragmentPath,\
                          DropInPaths,User,Group,StateDirectory,StateDirectoryMode,TriggeredBy";

const HIDES_FILES: &str = "it can hide sqlrep's files from the service";
const RUNS_UNWRAPPED: &str = "that command would run without the database, also on a standby";

/// The directives that must be absent or off, each with the reason.
const UNSUPPORTED: [(&str, &str); 14] = [
    ("DynamicUser", "the user must be static, so set User="),
    ("RootDirectory", HIDES_FILES),
    ("RootImage", HIDES_FILES),
    ("TemporaryFileSystem", HIDES_FILES),
    ("BindPaths", HIDES_FILES),
    ("BindReadOnlyPaths", HIDES_FILES),
    (
        "NoExecPaths",
        "it can keep sqlrep and its library from running",
    ),
    ("ExecCondition", RUNS_UNWRAPPED),
    ("ExecStartPost", RUNS_UNWRAPPED),
    ("ExecStopPost", RUNS_UNWRAPPED),
    ("WatchdogSec", "the program is no longer the main process"),
    ("PIDFile", "the program is no longer the main process"),
    ("Sockets", "sqlrep doesn't pass sockets on"),
    ("ExecSearchPath", "give the program's full path instead"),
];

/// One command of a unit, in systemd's syntax.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct CommandLine {
    /// The characters that modify its execution.
    pub(super) prefix: String,
    pub(super) program: PathBuf,
    /// The program and its arguments.
    pub(super) text: String,
}

/// Splits a command at the white space outside quotes. The words keep their quotes and escapes.
fn split_words(text: &str) -> Vec<&str> {
    let mut quote = None;
    let mut is_escaped = false;
    let is_separator = |letter: char| {
        let was_escaped = std::mem::take(&mut is_escaped);
        match (letter, quote) {
            _ if was_escaped => {}
            ('\\', _) => is_escaped = true,
            ('"' | '\'', None) => quote = Some(letter),
            (_, Some(open)) if letter == open => quote = None,
            _ => return quote.is_none() && letter.is_ascii_whitespace(),
        }
        false
    };
    let words = text.split(is_separator);
    words.filter(|word| !word.is_empty()).collect()
}

impl CommandLine {
    fn parse(line: &str) -> Result<Self, &'static str> {
        const PREFIXES: [char; 6] = ['-', '@', ':', '+', '!', '|'];
        let text = line.trim_start_matches(PREFIXES);
        let prefix = line[..line.len() - text.len()].to_owned();
        let words = split_words(text);
        let first = *words.first().ok_or("it has no program")?;
        let name = first.trim_matches(['"', '\'']);
        if words.contains(&";") {
            return Err("give each command a line of its own");
        }
        if prefix.contains(['@', '|']) || name.starts_with(PREFIXES) {
            return Err("its prefix isn't supported");
        }
        if name.contains('/') {
            return Ok(Self {
                prefix,
                program: name.into(),
                text: text.to_owned(),
            });
        }
        // sqlrep would search the unit's PATH instead, and might find another program.
        let mut candidates = SEARCH_PATH.iter().map(|it| Path::new(it).join(name));
        let program = candidates.find(|it| it.is_file());
        let program = program.ok_or("its program isn't installed")?;
        Ok(Self {
            prefix,
            text: text.replacen(first, &program.display().to_string(), 1),
            program,
        })
    }
}

pub(super) struct Unit {
    name: String,
    /// The output of `systemctl show`.
    properties: BTreeMap<String, String>,
    /// The values of each directive in the section `Service`.
    directives: BTreeMap<String, Vec<String>>,
}

/// Returns the lines of a unit file without comments, and with continuations joined.
fn logical_lines(text: &str) -> Vec<String> {
    let mut lines = Vec::new();
    let mut current = String::new();
    for line in text.lines() {
        if line.trim_start().starts_with(['#', ';']) {
            continue;
        }
        let backslashes = line.len() - line.trim_end_matches('\\').len();
        if backslashes % 2 == 1 {
            current.push_str(&line[..line.len() - 1]);
            current.push(' ');
        } else {
            lines.push(std::mem::take(&mut current) + line);
        }
    }
    lines.push(current);
    lines
}

impl Unit {
    /// Returns the unit without its directives.
    pub(super) fn show(service: &str) -> Result<Self, String> {
        let name = format!("{service}.service");
        Ok(Self::new(
            &name,
            &systemd::control(&["show", PROPERTIES, &name])?,
        ))
    }

    pub(super) fn read(service: &str) -> Result<Self, String> {
        let mut unit = Self::show(service)?;
        let name = unit.name.clone();
        match unit.property("LoadState") {
            "loaded" => {}
            "not-found" => {
                return Err(format!(
                    "this machine has no unit {name}; install the application first. For a \
                     machine that joins without it, add --no-service"
                ));
            }
            state => return Err(format!("{name} is {state}; see systemctl status {service}")),
        }
        if unit.property("Id") != name {
            let id = unit.property("Id");
            return Err(format!("{name} is an alias; give --service the name {id}"));
        }
        if unit.property("NeedDaemonReload") == "yes" {
            return Err(format!(
                "{name} has changed; run systemctl daemon-reload first"
            ));
        }
        let mut files = vec![PathBuf::from(unit.property("FragmentPath"))];
        files.extend(
            unit.property("DropInPaths")
                .split_whitespace()
                .map(PathBuf::from),
        );
        for (at, file) in files.iter().enumerate() {
            let file_name = file.file_name().unwrap_or_default();
            if at > 0 && file_name > DROP_IN {
                return Err(format!(
                    "{} would override sqlrep's drop-in {DROP_IN}; give it an earlier name",
                    file.display()
                ));
            }
            if file_name != DROP_IN {
                unit.add_file(&read_file(file)?);
            }
        }
        Ok(unit)
    }

    pub(super) fn new(name: &str, shown: &str) -> Self {
        let pairs = shown.lines().filter_map(|line| line.split_once('='));
        Self {
            name: name.to_owned(),
            properties: pairs
                .map(|(key, value)| (key.to_owned(), value.to_owned()))
                .collect(),
            directives: BTreeMap::new(),
        }
    }

    pub(super) fn add_file(&mut self, text: &str) {
        let mut is_in_service = false;
        for line in logical_lines(text) {
            let line = line.trim();
            if line.starts_with('[') {
                is_in_service = line == "[Service]";
            } else if let Some((key, value)) = line.split_once('=').filter(|_| is_in_service) {
                let values = self.directives.entry(key.trim().to_owned()).or_default();
                match value.trim() {
                    "" => values.clear(),
                    value => values.push(value.to_owned()),
                }
            }
        }
    }

    pub(super) fn property(&self, key: &str) -> &str {
        self.properties.get(key).map_or("", String::as_str)
    }

    fn values(&self, key: &str) -> &[String] {
        self.directives.get(key).map_or(&[], Vec::as_slice)
    }

    /// Returns the last value of a directive, unless that turns it off.
    pub(super) fn enabled(&self, key: &str) -> Option<&str> {
        let is_off = |value: &str| {
            let spellings = ["0", "no", "n", "false", "f", "off"];
            spellings.iter().any(|it| value.eq_ignore_ascii_case(it))
        };
        let value = self.values(key).last()?;
        (!is_off(value)).then_some(value)
    }

    fn reject(&self, key: &str, why: &str) -> String {
        format!(
            "{} has {key}=, which sqlrep init doesn't support here: {why}. Nothing was changed",
            self.name
        )
    }

    pub(super) fn commands(&self, key: &str) -> Result<Vec<CommandLine>, String> {
        let parse = |line: &String| CommandLine::parse(line).map_err(|why| self.reject(key, why));
        self.values(key).iter().map(parse).collect()
    }

    pub(super) fn start(&self) -> Result<CommandLine, String> {
        let why = match <[CommandLine; 1]>::try_from(self.commands("ExecStart")?) {
            Ok([command]) if command.prefix.contains(['+', '!']) => {
                "it must run as the unit's user"
            }
            Ok([command]) if command.program.ends_with("sqlrep") => {
                "it already runs sqlrep; restore the application's own command"
            }
            Ok([command]) => return Ok(command),
            Err(_) => "there must be exactly one",
        };
        Err(self.reject("ExecStart", why))
    }

    pub(super) fn stop_signal(&self) -> Result<Signal, String> {
        let signal = parse_signal(self.enabled("KillSignal").unwrap_or("TERM"));
        signal.map_err(|why| self.reject("KillSignal", &why))
    }

    pub(super) fn check_stopped(&self) -> Result<(), String> {
        match self.property("ActiveState") {
            "inactive" | "failed" => Ok(()),
            _ => Err(format!(
                "{0} is running, so nothing was changed; stop it first with systemctl stop {0}",
                self.name
            )),
        }
    }

    /// Fails, and names the directive, unless the unit works under sqlrep.
    pub(super) fn check(&self, application: &Application) -> Result<(), String> {
        let reject = |key, why| Err(self.reject(key, why));
        if !matches!(self.enabled("Type"), None | Some("simple" | "exec")) {
            return reject(
                "Type",
                "use simple or exec, and keep the program in the foreground",
            );
        }
        if let Some((key, why)) = UNSUPPORTED.iter().find(|it| self.enabled(it.0).is_some()) {
            return reject(key, why);
        }
        if let Some(socket) = (self.property("TriggeredBy").split_whitespace())
            .find(|trigger| trigger.ends_with(".socket"))
        {
            return Err(format!(
                "{} is activated by {socket}, but sqlrep doesn't pass sockets on; let the program \
                 open its own. Nothing was changed",
                self.name
            ));
        }
        if !self.commands("ExecStartPre")?.is_empty() && (application.singleton || application.fuse)
        {
            return reject(
                "ExecStartPre",
                "it works only with the library and --singleton=false; otherwise, move the \
                 command into a start script",
            );
        }
        let stops = self.commands("ExecStop")?;
        if stops.iter().any(|it| !it.program.ends_with("kill")) {
            return reject("ExecStop", RUNS_UNWRAPPED);
        }
        if !self.allows_unix_sockets() {
            return reject("RestrictAddressFamilies", "the node's socket needs AF_UNIX");
        }
        if application.port.is_some() && self.enabled("PrivateNetwork").is_some() {
            return reject("PrivateNetwork", "--port needs the machine's network");
        }
        if application.fuse && self.enabled("MountFlags") == Some("private") {
            return reject("MountFlags", "the service wouldn't see the FUSE mount");
        }
        self.stop_signal()?;
        self.start().map(drop)
    }

    /// The first value decides whether the list allows or denies, and later ones amend it.
    fn allows_unix_sockets(&self) -> bool {
        let values = self.values("RestrictAddressFamilies");
        let is_denial = |value: &String| value.starts_with('~');
        let mut naming = values.iter().filter(|value| {
            let mut families = value.trim_start_matches('~').split_whitespace();
            families.any(|it| it == "AF_UNIX" || it == "AF_LOCAL")
        });
        match naming.next_back() {
            Some(last) => !is_denial(last),
            None => values.first().is_none_or(is_denial),
        }
    }

    /// Returns whether the sandbox makes `/var/lib` read-only.
    pub(super) fn has_read_only_state(&self) -> bool {
        self.enabled("ProtectSystem") == Some("strict") || !self.values("ReadOnlyPaths").is_empty()
    }

    /// Returns the directories that systemd creates for the service.
    pub(super) fn state_directories(&self) -> impl Iterator<Item = PathBuf> {
        let names = self.property("StateDirectory").split_whitespace();
        names.map(|name| Path::new("/var/lib").join(name))
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(in super::super) fn application() -> Application {
        Application {
            service: "notes".to_owned(),
            files: vec!["/srv/my notes/100%.db".into()],
            singleton: true,
            fuse: false,
            port: Some(8000),
            user: None,
            begin: None,
            attributes: BTreeMap::new(),
        }
    }

    pub(in super::super) fn unit(lines: &str) -> Unit {
        let mut unit = Unit::new("notes.service", "ActiveState=inactive\nUser=notes");
        unit.add_file("[Unit]\nType=oneshot\n[Service]\nExecStart=/opt/notes serve");
        unit.add_file(&format!(
            "[Service]\n{lines}\n[Install]\nExecStart=/ignored"
        ));
        unit
    }

    #[test]
    fn a_command_keeps_its_quoting_across_lines_and_drop_ins() {
        let lines =
            "ExecStart=\r\n ExecStart = -\"/opt/my notes\" -c 'a ; b' \\\r\n# no\r\n$MORE \\; %n";
        let expected = CommandLine {
            prefix: "-".to_owned(),
            program: "/opt/my notes".into(),
            text: r#""/opt/my notes" -c 'a ; b'  $MORE \; %n"#.to_owned(),
        };
        assert_eq!(unit(lines).start(), Ok(expected));
        let found = unit("ExecStart=\nExecStart=sh -c sh").start().unwrap();
        assert!(found.text.ends_with("bin/sh -c sh"), "{found:?}");
    }

    #[test]
    fn the_usual_units_are_accepted() {
        for lines in [
            "Type=exec\nDynamicUser=no\nNoNewPrivileges=yes\nWatchdogSec=0",
            "ExecStop=/bin/kill -s TERM $MAINPID\nExecReload=/opt/notes reload\nKillSignal=SIGQUIT",
            "RestrictAddressFamilies=AF_INET\nRestrictAddressFamilies=AF_UNIX",
            "RestrictAddressFamilies=~AF_PACKET",
            "BindPaths=/a\nBindPaths=",
        ] {
            assert_eq!(unit(lines).check(&application()), Ok(()), "{lines}");
        }
    }

    #[test]
    fn any_other_unit_is_rejected_with_its_directive() {
        for lines in [
            "Type=notify",
            "Type=forking",
            "DynamicUser=true",
            "ExecStart=/opt/second",
            "ExecStart=\nExecStart=/opt/a ; /opt/b",
            "ExecStart=\nExecStart=@/opt/a name",
            "ExecStart=\nExecStart=+/opt/a",
            "ExecStart=\nExecStart=not-installed",
            "ExecStart=\nExecStart=/usr/bin/sqlrep run -- /opt/a",
            "ExecStartPre=/opt/notes migrate",
            "ExecStartPost=/opt/notes warm",
            "ExecStop=/opt/notes stop",
            "KillSignal=SIGKILL",
            "PrivateNetwork=yes",
            "RestrictAddressFamilies=AF_INET",
            "RestrictAddressFamilies=none",
            "RestrictAddressFamilies=~AF_UNIX",
            "RootDirectory=/jail",
        ] {
            let error = unit(lines).check(&application()).unwrap_err();
            let key = lines.split_inclusive('=').next().unwrap();
            assert!(error.contains(&format!("has {key},")), "{lines}: {error}");
        }
        let mut activated = Unit::new("notes.service", "TriggeredBy=a.timer notes.socket");
        activated.add_file("[Service]\nExecStart=/opt/notes");
        let error = activated.check(&application()).unwrap_err();
        assert!(error.contains("notes.socket"), "{error}");
    }
}
