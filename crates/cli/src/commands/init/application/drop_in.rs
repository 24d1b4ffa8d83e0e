//! The systemd files that start an application's service under sqlrep.

use super::choices::{Application, Layout, file_name};
use super::unit::{CommandLine, DROP_IN, Unit};
use crate::commands::init::systemd::{self, quote};
use crate::flags::singleton::{SIGNALS, USUAL_STOPS};

const HELPER_SOCKET: &str = "/run/sqlrep-fuse.socket";
const HELPER_UNITS: [&str; 2] = ["sqlrep-fuse.socket", "sqlrep-fuse@.service"];

const HEADING: &str = "# Written by `sqlrep init --service`. Repeat that command after a change of the \
                       unit's commands.\n# `sqlrep init move-out` removes this file.";

fn name_of(service: &str) -> String {
    format!("{service}.service.d/{DROP_IN}")
}

pub(super) struct DropIn<'a> {
    pub(super) application: &'a Application,
    pub(super) unit: &'a Unit,
    pub(super) layout: &'a Layout,
    /// The path of the `sqlrep` binary.
    pub(super) binary: &'a str,
}

impl DropIn<'_> {
    /// Writes the files, and returns what the operator has to know about them.
    pub(super) fn install(&self) -> Result<Vec<String>, String> {
        let service = &self.application.service;
        let name = name_of(service);
        let text = self.text()?;
        if self.application.fuse {
            for (name, text) in HELPER_UNITS.into_iter().zip(self.helper_texts()) {
                systemd::install(name, &text)?;
            }
        } else {
            uninstall_helper()?;
        }
        systemd::install(&name, &text)?;
        let path = systemd::path_of(&name);
        let mut notes = vec![format!("{} starts {service} under sqlrep.", path.display())];
        if self.unit.has_read_only_state() {
            notes.push(format!(
                "It lets the service write in {}, which its sandbox made read-only.",
                self.layout.0.display()
            ));
        }
        if self.application.fuse {
            notes.push(format!(
                "{} mounts the service's databases from outside its sandbox.",
                HELPER_UNITS[0]
            ));
        }
        if self.unit.enabled("Restart").is_none() {
            notes.push("The service now restarts after a failure.".to_owned());
        }
        Ok(notes)
    }

    fn wrap(&self, key: &str, wrapper: &[String], command: &CommandLine) -> String {
        let words = Vec::from_iter(wrapper.iter().map(|word| quote(word))).join(" ");
        let CommandLine { prefix, text, .. } = command;
        format!("{key}={prefix}{} {words} -- {text}", quote(self.binary))
    }

    fn text(&self) -> Result<String, String> {
        let Self {
            application,
            unit,
            layout,
            ..
        } = self;
        let mut lines = vec![
            HEADING.to_owned(),
            "[Unit]\nWants=sqlrep.service\nAfter=sqlrep.service".to_owned(),
        ];
        for directory in application.files.iter().filter_map(|it| it.parent()) {
            let line = format!("RequiresMountsFor={}", quote(&directory.to_string_lossy()));
            if !lines.contains(&line) {
                lines.push(line);
            }
        }
        if application.fuse {
            lines.push(format!("Requires={0}\nAfter={0}", HELPER_UNITS[0]));
        }

        lines.push("\n[Service]".to_owned());
        for (name, value) in application.variables(layout) {
            lines.push(format!("Environment={}", quote(&format!("{name}={value}"))));
        }
        let preparations = unit.commands("ExecStartPre")?;
        if !preparations.is_empty() {
            lines.push("ExecStartPre=".to_owned());
        }
        for command in &preparations {
            lines.push(self.wrap("ExecStartPre", &["run".to_owned()], command));
        }
        let stop = unit.stop_signal()?;
        let mut wrapper = application.wrapper(layout, Some(HELPER_SOCKET));
        if !USUAL_STOPS.contains(&stop) {
            wrapper.push(format!("--stop-signal={}", stop.as_raw()));
        }
        lines.push("ExecStart=".to_owned());
        let start = unit.start()?;
        lines.push(self.wrap("ExecStart", &wrapper, &start));
        // The journal would otherwise attribute the program's output to sqlrep.
        if unit.enabled("SyslogIdentifier").is_none() {
            lines.push(format!("SyslogIdentifier={}", file_name(&start.program)));
        }
        let names = SIGNALS.iter().filter(|(_, signal)| *signal == stop);
        let name: String = names.map(|(name, _)| format!(" SIG{name}")).collect();
        lines.push(format!(
            "# sqlrep passes the stop signal on. A start script may report it as an exit code.\n\
             KillMode=mixed\nSuccessExitStatus={}{name}",
            128 + stop.as_raw()
        ));
        if unit.enabled("Restart").is_none() {
            lines.push("Restart=on-failure\nRestartSec=2".to_owned());
        }
        if unit.has_read_only_state() {
            lines.push(format!(
                "ReadWritePaths={}",
                quote(&layout.0.to_string_lossy())
            ));
        }
        Ok(lines.join("\n"))
    }

    /// Returns the texts of [`HELPER_UNITS`].
    fn helper_texts(&self) -> [String; 2] {
        let user = Some(self.unit.property("User")).filter(|it| !it.is_empty());
        let user = user.unwrap_or("root");
        let group = self.unit.property("Group");
        let description = format!("FUSE mounts of {}", self.application.service);
        let binary = quote(self.binary);
        let directory = quote(&self.layout.daemon().to_string_lossy());
        [
            format!(
                "{HEADING}\n[Unit]\nDescription={description}\n\n[Socket]\n\
                 ListenStream={HELPER_SOCKET}\nAccept=yes\nSocketUser={user}\nSocketMode=0600\n\
                 RemoveOnStop=yes"
            ),
            format!(
                "{HEADING}\n[Unit]\nDescription={description}\nCollectMode=inactive-or-failed\n\n\
                 [Service]\nUser={user}\nGroup={group}\nStandardInput=socket\n\
                 StandardOutput=journal\nExecStart={binary} fuse-helper {directory}"
            ),
        ]
    }
}

fn uninstall_helper() -> Result<(), String> {
    if systemd::path_of(HELPER_UNITS[0]).exists() {
        systemd::control(&["stop", HELPER_UNITS[0]])?;
    }
    HELPER_UNITS.into_iter().try_for_each(systemd::uninstall)
}

/// Leaves the service with its original unit.
pub(super) fn uninstall(service: &str) -> Result<(), String> {
    systemd::uninstall(&name_of(service))?;
    uninstall_helper()
}

#[cfg(test)]
mod tests {
    use super::super::unit::tests::{application, unit};
    use super::*;

    fn text(application: &Application, lines: &str) -> String {
        let drop_in = DropIn {
            application,
            unit: &unit(lines),
            layout: &Layout("/local".into()),
            binary: "/usr/bin/sqlrep",
        };
        drop_in.text().unwrap() + "\n"
    }

    #[test]
    fn a_singleton_keeps_its_command_and_its_stop_signal() {
        let text = text(&application(), "KillSignal=SIGHUP\nRestart=always");
        for line in [
            "RequiresMountsFor=\"/srv/my notes\"\n",
            "Environment=\"SQLREP_MARKERS=/srv/my notes/100%%.db\"\n",
            "ExecStart=\nExecStart=/usr/bin/sqlrep run --marker-dir=/local/markers \
             --singleton=notes --forward=4080:8000 --stop-signal=1 -- /opt/notes serve\n",
            "SuccessExitStatus=129 SIGHUP\n",
            "SyslogIdentifier=notes\n",
        ] {
            assert!(text.contains(line), "{line} in {text}");
        }
        assert!(!text.contains("Restart=") && !text.contains("ReadWritePaths"));
    }

    #[test]
    fn commands_before_the_start_get_the_library_too() {
        let everywhere = Application {
            singleton: false,
            port: None,
            ..application()
        };
        let text = text(
            &everywhere,
            "ExecStartPre=-/opt/notes migrate\nProtectSystem=strict",
        );
        for line in [
            "ExecStartPre=\nExecStartPre=-/usr/bin/sqlrep run -- /opt/notes migrate\n",
            "Restart=on-failure\n",
            "ReadWritePaths=/local\n",
        ] {
            assert!(text.contains(line), "{line} in {text}");
        }
    }
}
