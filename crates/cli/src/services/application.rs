//! The choices for an application's service, which are the same on all machines. They have the
//! names and defaults of the Helm chart's value `app`.

use serde::{Deserialize, Serialize};
use sqlrep_service::catalog::check_name;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Not;
use std::path::{Path, PathBuf};

/// The first of the ports that every machine forwards to a singleton.
pub(crate) const FORWARDED_PORT: u16 = 4080;

const UNIT_KINDS: [&str; 4] = [".service", ".timer", ".path", ".socket"];

/// The fields after `attributes` are absent from what release 0.1.7 wrote.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[allow(clippy::struct_excessive_bools, reason = "the choices are independent")]
pub(crate) struct Application {
    /// The name of the unit, without its suffix.
    pub(crate) service: String,
    pub(crate) files: Vec<PathBuf>,
    pub(crate) singleton: bool,
    pub(crate) fuse: bool,
    pub(crate) port: Option<u16>,
    /// The value of `--mount-user`.
    pub(crate) user: Option<String>,
    /// The value of `--mount-begin`.
    pub(crate) begin: Option<String>,
    /// The attributes of the files that were moved in.
    pub(crate) attributes: BTreeMap<PathBuf, Attributes>,
    /// The values of `--unit`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) units: Vec<String>,
    /// Whether something else had the default database when this service was added.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub(crate) is_further: bool,
    /// The forwarded port, unless it is the first one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) forwarded: Option<u16>,
    /// Each change increases it, so that the newest of several copies can be told.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(crate) revision: u64,
    /// Whether the service has moved out. The entry stays, to outdate the copies in saved secrets,
    /// and because the cluster keeps its databases.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub(crate) is_removed: bool,
}

fn is_zero<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// What the cluster doesn't store of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Attributes {
    pub(crate) mode: u32,
    pub(crate) is_wal: bool,
}

impl Default for Attributes {
    fn default() -> Self {
        Self {
            mode: 0o600,
            is_wal: false,
        }
    }
}

pub(super) fn file_name(path: &Path) -> &str {
    path.file_name().and_then(|it| it.to_str()).unwrap_or("")
}

/// Parses the name of a service, with or without its suffix.
pub(crate) fn parse_service(text: &str) -> Result<String, &'static str> {
    let name = text.strip_suffix(".service").unwrap_or(text);
    if name.ends_with('@') {
        return Err("expected an instance of the template, as in name@instance");
    }
    if name == "sqlrep" || name.starts_with(['-', '.', '@']) {
        return Err("expected the name of the application's service");
    }
    sqlrep_pages_wire::singleton::check_name(&name.replacen('@', ".", 1))?;
    Ok(name.to_owned())
}

/// Parses the name of a further unit, which is a service unless it has another suffix.
pub(crate) fn parse_unit(text: &str) -> Result<String, &'static str> {
    let kind = UNIT_KINDS.into_iter().find(|kind| text.ends_with(kind));
    let kind = kind.unwrap_or(".service");
    let name = parse_service(text.strip_suffix(kind).unwrap_or(text))?;
    Ok(name + kind)
}

impl Application {
    /// Returns the entry that keeps later services from the default database, because a mount
    /// without a service has used it.
    pub(crate) fn of_plain_mount() -> Self {
        Self {
            is_removed: true,
            ..Self::default()
        }
    }

    /// Returns the name of the singleton and of sqlrep's own files, which can't have an `@`.
    pub(crate) fn name(&self) -> String {
        self.service.replace('@', ".")
    }

    pub(crate) fn unit(&self) -> String {
        format!("{}.service", self.service)
    }

    /// Returns the name of the database at one of the `files`, or `None` for the default database.
    pub(crate) fn database(&self, file: &Path) -> Option<String> {
        match self.is_further {
            // Neither part can contain a colon.
            true => Some(format!("{}:{}", self.service, file_name(file))),
            false => (self.files[0] != file).then(|| file_name(file).to_owned()),
        }
    }

    /// Returns the port that every machine listens on, and that of the program.
    pub(crate) fn forward(&self) -> Option<(u16, u16)> {
        Some((self.forwarded.unwrap_or(FORWARDED_PORT), self.port?))
    }

    /// Returns whether `other` differs only in what no flag chooses.
    pub(crate) fn has_same_choices(&self, other: &Self) -> bool {
        *other
            == Self {
                attributes: other.attributes.clone(),
                revision: other.revision,
                ..self.clone()
            }
    }

    /// Rejects what can't work. These values end up in unit files, wherever they come from.
    pub(crate) fn check(&self) -> Result<(), String> {
        let service = &self.service;
        parse_service(service).map_err(|why| format!("invalid --service {service:?}: {why}"))?;
        for unit in &self.units {
            parse_unit(unit).map_err(|why| format!("invalid --unit {unit:?}: {why}"))?;
        }
        self.check_files()?;
        if self.port.is_some() && !self.singleton {
            return Err(
                "--port forwards to a singleton; with --singleton=false, omit it, and send \
                 clients to the application's own port on each machine"
                    .to_owned(),
            );
        }
        if self.fuse && self.begin.is_some() {
            return Err("--mount-begin has no effect with --fuse; omit it".to_owned());
        }
        match self.forward() {
            Some((own, port)) if own == port => Err(format!(
                "sqlrep listens on port {own}; give --port the application's own port"
            )),
            _ => Ok(()),
        }
    }

    fn check_files(&self) -> Result<(), String> {
        if self.files.is_empty() {
            return Err(format!(
                "{} isn't set up yet, so --service needs --mount with its database",
                self.service
            ));
        }
        let mut names = BTreeSet::new();
        for file in &self.files {
            let text = file.to_string_lossy();
            let is_special = |letter: char| letter.is_control() || ":$=".contains(letter);
            let is_file = file.is_absolute() && !text.ends_with('/') && file.file_name().is_some();
            if text.contains(is_special) || !is_file {
                return Err(format!(
                    "invalid --mount {text:?}: expected the path of a file, without :, $ or ="
                ));
            }
            if let Some(name) = self.database(file) {
                check_name(&name).map_err(|error| format!("invalid --mount {text:?}: {error}"))?;
            }
            if !names.insert(file.file_name()) {
                return Err(format!(
                    "{text} has the same name as another file of {}; each needs a name of its own",
                    self.service
                ));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_service_has_the_default_database() {
        let mut application = Application {
            service: "dns@a".to_owned(),
            files: vec!["/x/a.db".into(), "/y/b.db".into()],
            ..Application::default()
        };
        let names =
            |it: &Application| Vec::from_iter(it.files.iter().map(|file| it.database(file)));
        assert_eq!(names(&application), [None, Some("b.db".to_owned())]);
        application.is_further = true;
        let further = ["dns@a:a.db", "dns@a:b.db"].map(|name| Some(name.to_owned()));
        assert_eq!(names(&application), further);
        assert_eq!(application.check(), Ok(()));
        assert_eq!(application.name(), "dns.a");
    }

    #[test]
    fn names_that_would_break_a_unit_file_are_rejected() {
        assert_eq!(parse_service("a@b.service").unwrap(), "a@b");
        assert_eq!(parse_unit("a.timer").unwrap(), "a.timer");
        assert_eq!(parse_unit("php8.2").unwrap(), "php8.2.service");
        for name in ["", "a@", "a@b@c", "sqlrep", "-a", "..", "a/b", "a\nb", "a*"] {
            assert!(parse_service(name).is_err(), "{name}");
            assert!(parse_unit(name).is_err(), "{name}");
        }
    }
}
