//! The directives in a unit's files, for what `systemctl show` can't tell: which file sets a value,
//! and what the unit would be without one of its drop-ins.

use super::Unit;
use std::fs;
use std::path::Path;

/// The values of `Restart=` that restart a service. systemd ignores any other than these and `no`.
const RESTARTS: [&str; 6] = [
    "always",
    "on-success",
    "on-failure",
    "on-abnormal",
    "on-abort",
    "on-watchdog",
];

/// The assignments in the order in which systemd reads them. Keys are unique across sections.
#[derive(Default)]
pub(crate) struct Directives(Vec<Directive>);

pub(crate) struct Directive {
    pub(crate) key: String,
    pub(crate) value: String,
    pub(crate) file: String,
    /// Whether systemd reads the file after the drop-in that was left out.
    pub(crate) is_later: bool,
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

impl Directives {
    /// Reads the files of `unit`, apart from the drop-in with the name `except`.
    pub(crate) fn read(unit: &Unit, except: &str) -> Result<Self, String> {
        let mut directives = Self::default();
        let mut files = vec![unit.property("FragmentPath").to_owned()];
        files.extend(unit.words("DropInPaths"));
        for (at, file) in files.iter().enumerate() {
            let name = Path::new(file).file_name().unwrap_or_default();
            if name != except {
                let bytes = fs::read(file);
                let bytes = bytes.map_err(|error| format!("failed to read {file}: {error}"))?;
                let is_later = at > 0 && name > except;
                directives.add_file(file, &String::from_utf8_lossy(&bytes), is_later);
            }
        }
        Ok(directives)
    }

    pub(crate) fn add_file(&mut self, file: &str, text: &str, is_later: bool) {
        for line in logical_lines(text) {
            self.0
                .extend(line.split_once('=').map(|(key, value)| Directive {
                    key: key.trim().to_owned(),
                    value: value.trim().to_owned(),
                    file: file.to_owned(),
                    is_later,
                }));
        }
    }

    pub(crate) fn all(&self) -> &[Directive] {
        &self.0
    }

    /// Returns the values since the last empty one, which resets a directive.
    fn values(&self, key: &str) -> Vec<&str> {
        let own = self.0.iter().filter(|it| it.key == key);
        let mut values = Vec::from_iter(own.map(|it| it.value.as_str()));
        let reset = values.iter().rposition(|value| value.is_empty());
        values.split_off(reset.map_or(0, |at| at + 1))
    }

    /// Returns whether systemd ever restarts the service.
    pub(crate) fn restarts(&self) -> bool {
        let mut values = self.values("Restart").into_iter();
        let last = values.rfind(|value| *value == "no" || RESTARTS.contains(value));
        last.is_some_and(|value| value != "no")
    }

    /// The first value decides whether the list allows or denies, and later ones amend it.
    pub(crate) fn allows_unix_sockets(&self) -> bool {
        let values = self.values("RestrictAddressFamilies");
        let is_denial = |value: &&str| value.starts_with('~');
        let mut naming = values.iter().filter(|value| {
            let mut families = value.trim_start_matches('~').split_whitespace();
            families.any(|it| it == "AF_UNIX" || it == "AF_LOCAL")
        });
        match naming.next_back() {
            Some(last) => !is_denial(last),
            None => values.first().is_none_or(is_denial),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Directives {
        let mut directives = Directives::default();
        directives.add_file("a.service", text, false);
        directives
    }

    #[test]
    fn an_invalid_restart_is_ignored() {
        for (text, restarts) in [
            ("", false),
            ("Restart = on-abort\r\n", true),
            ("Restart=always # after a crash", false),
            ("Restart=always\nRestart=sometimes", true),
            ("Restart=always\nRestart=no", false),
            ("Description=a \\\n# comment\nRestart=always", false),
        ] {
            assert_eq!(parse(text).restarts(), restarts, "{text}");
        }
    }

    #[test]
    fn address_families_are_allowed_or_denied() {
        for (values, allows) in [
            (&["AF_INET", "AF_UNIX"][..], true),
            (&["~AF_PACKET"], true),
            (&["AF_INET", ""], true),
            (&["AF_INET"], false),
            (&["none"], false),
            (&["~AF_UNIX"], false),
        ] {
            let key = "\nRestrictAddressFamilies=";
            let directives = parse(&format!("{key}{}", values.join(key)));
            assert_eq!(directives.allows_unix_sockets(), allows, "{values:?}");
        }
    }
}
