//! Parses Litestream's configuration file.
//!
//! Environment variables are written as `$NAME` or `${NAME}`. They are expanded in values after the
//! file is parsed, so a password may contain any character. Unsupported settings that don't affect
//! a restore are rejected only for replication.

mod database;
mod directory;
mod entry;
mod schedule;
mod section;

pub use directory::DatabaseDirectory;
pub use entry::ConfigEntry;

use super::settings::{Settings, is_common};
use super::yaml;
use crate::environment::Variables;
use crate::error::{BackupError, settings};
use crate::heartbeat::Heartbeat;
use crate::sqlite::Tuning;
pub use database::Database;
use entry::Defaults;
use schedule::Schedule;
use section::Section;
use sqlrep_env::expand_variables;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::path::{Component, Path, PathBuf};
use std::time::Duration;

/// The default and the minimum of `heartbeat-interval`, as in Litestream.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5 * 60);
const HEARTBEAT_INTERVAL_MIN: Duration = Duration::from_secs(60);

/// The section `logging` of a configuration file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogSettings {
    /// The least severe level that is logged, or `None` if it isn't configured.
    pub level: Option<tracing::Level>,
    /// Whether each line is a JSON object.
    pub json: bool,
    /// Whether the log goes to standard output instead of standard error.
    pub stdout: bool,
    /// Whether each line includes its location in the source code.
    pub source: bool,
}

impl LogSettings {
    /// Parses the name of a level, in any case.
    #[must_use]
    pub fn parse_level(text: &str) -> Option<tracing::Level> {
        let name = text.to_ascii_lowercase().replace("warning", "warn");
        // `Level` also parses numbers, which other programs' `LOG_LEVEL` may define differently.
        name.parse().ok().filter(|_| name.parse::<u64>().is_err())
    }

    fn read(mut section: Section) -> Result<Self, BackupError> {
        let is_json = |text: &str| match text {
            "text" | "pretty" => Some(false),
            "json" => Some(true),
            _ => None,
        };
        let levels = "trace, debug, info, warn or error";
        let read = Self {
            level: section.value("level", levels, Self::parse_level)?,
            json: section.value("type", "text or json", is_json)? == Some(true),
            stdout: section.flag("stderr")? == Some(false),
            source: section.flag("source")? == Some(true),
        };
        section.end().map(|()| read)
    }
}

/// The contents of a configuration file.
#[derive(Clone, Debug, Default)]
pub struct Config {
    /// The databases that are listed by their paths, in the order of the file.
    pub databases: Vec<Database>,
    /// All databases and directories of databases, in the order of the file.
    pub entries: Vec<ConfigEntry>,
    /// A command to run while the databases are replicated.
    pub exec: Option<String>,
    /// The address at which metrics are served, as `HOST:PORT`. An empty host means all interfaces.
    pub metrics_address: Option<String>,
    /// The request that reports healthy replication to a monitoring service.
    pub heartbeat: Option<Heartbeat>,
    /// The format and level of the log.
    pub logging: LogSettings,
    /// Messages about outdated or unnecessary settings.
    pub warnings: Vec<String>,
    /// The error for the first setting that replication doesn't support.
    unsupported: Option<String>,
}

impl Config {
    /// Parses the text of a configuration file. `variables` looks up environment variables.
    ///
    /// # Errors
    ///
    /// Fails if the text is not a valid configuration or contains an unknown setting.
    pub fn parse(text: &str, variables: Variables<'_>) -> Result<Self, BackupError> {
        let with_default = RefCell::new(BTreeSet::new());
        let lookup = |name: &str| match name.split_once(":-") {
            // Litestream has no such syntax. Its result is kept, so that a path stays the same.
            Some((name, _)) => {
                with_default.borrow_mut().insert(name.to_owned());
                None
            }
            None if name == "PID" => Some(std::process::id().to_string()),
            None => variables(name),
        };
        let document = yaml::parse(text, &|text| expand_variables(text, lookup))?;
        let warnings = with_default.take().into_iter().map(|name| {
            format!("${{{name}:-...}} is always empty, as in Litestream; write ${{{name}}} instead")
        });
        let warnings: Vec<String> = warnings.collect();
        let mut config =
            Self::read(document, variables).map_err(|error| match warnings.first() {
                Some(warning) => settings(format!("{error} ({warning})")),
                None => error,
            })?;
        config.warnings.extend(warnings);
        Ok(config)
    }

    /// Like [`parse`](Self::parse), but leaves `$NAME` unchanged. `variables` still provides
    /// default credentials.
    ///
    /// # Errors
    ///
    /// Fails for the same reasons as [`parse`](Self::parse).
    pub fn parse_verbatim(text: &str, variables: Variables<'_>) -> Result<Self, BackupError> {
        Self::read(yaml::parse(text, &str::to_owned)?, variables)
    }

    fn read(document: yaml::Document, variables: Variables<'_>) -> Result<Self, BackupError> {
        let mut top = Section::new("", document.root)?;
        let address = |text: &str| {
            let (_, port) = text.rsplit_once(':')?;
            port.parse::<u16>().is_ok().then(|| text.to_owned())
        };
        let mut config = Self {
            exec: top.text("exec")?,
            metrics_address: top.value("addr", "HOST:PORT or :PORT", address)?,
            heartbeat: read_heartbeat(&mut top)?,
            logging: LogSettings::read(top.section("logging")?)?,
            unsupported: find_unsupported(&mut top)?,
            ..Self::default()
        };
        // Replication always checks the compacted files that a restore needs; see `Monitor`.
        top.flag("verify-compaction")?;
        entry::read_recovery(&mut top, &mut config.warnings)?;
        let mut defaults = Defaults {
            variables,
            key: entry::read_key(&mut top)?,
            destination: Settings::default(),
            schedule: Schedule::default(),
            tuning: Tuning {
                shutdown_timeout: top.duration("shutdown-sync-timeout")?,
                shutdown_interval: top.interval("shutdown-sync-interval")?,
                ..Tuning::default()
            },
        };
        defaults.schedule.read(&mut top)?;
        let entries = top.list("dbs")?.unwrap_or_default();
        for key in top.keys() {
            if is_common(&key) {
                let value = top.text(&key)?.unwrap_or_default();
                defaults.destination.put_common(&key, value);
            } else if document.anchor_keys.contains(&key) {
                // The key only holds values that aliases use elsewhere.
                top.take(&key);
            }
        }
        top.end()?;
        for node in entries {
            let entry = entry::parse(node, &defaults, &mut config.warnings)?;
            if entry.directory.is_none() {
                config.databases.push(entry.database.clone());
            }
            config.entries.push(entry);
        }
        Ok(config)
    }

    /// Returns the database that is listed with the path `path`. Relative paths start at the
    /// current directory.
    #[must_use]
    pub fn database(&self, path: &Path) -> Option<&Database> {
        let path = normalize(path);
        let mut databases = self.databases.iter();
        databases.find(|database| normalize(&database.path) == path)
    }

    /// Like [`database`](Self::database), but also finds a database that belongs to a directory of
    /// databases, even if its file doesn't exist.
    ///
    /// # Errors
    ///
    /// Fails if the path can't be part of a destination.
    pub fn find(
        &self,
        path: &Path,
        variables: Variables<'_>,
    ) -> Result<Option<Database>, BackupError> {
        if let Some(database) = self.database(path) {
            return Ok(Some(database.clone()));
        }
        let path = normalize(path);
        for entry in &self.entries {
            if let Ok(relative) = path.strip_prefix(normalize(&entry.database.path))
                && let Some(member) = entry.member(relative, variables)?
            {
                return Ok(Some(member.database));
            }
        }
        Ok(None)
    }

    /// Checks that replication supports every setting in the file.
    ///
    /// # Errors
    ///
    /// Returns an error that names the first unsupported setting.
    pub fn check(&self) -> Result<(), BackupError> {
        match &self.unsupported {
            Some(what) => Err(settings(what.clone())),
            None => Ok(()),
        }
    }
}

fn read_heartbeat(top: &mut Section) -> Result<Option<Heartbeat>, BackupError> {
    let interval = top.duration("heartbeat-interval")?;
    let interval = interval.unwrap_or(HEARTBEAT_INTERVAL);
    if interval < HEARTBEAT_INTERVAL_MIN {
        return Err(top.invalid("heartbeat-interval", "at least 1m"));
    }
    let parse = |url: &str| Heartbeat::parse(url, interval);
    top.value("heartbeat-url", "an http:// or https:// URL", parse)
}

/// Returns the error for a service of Litestream's process that the file enables but sqlrep lacks.
fn find_unsupported(top: &mut Section) -> Result<Option<String>, BackupError> {
    let mut socket = top.section("socket")?;
    let has_socket = socket.flag("enabled")? == Some(true);
    socket.text("path")?;
    socket.text("permissions")?;
    socket.end()?;
    let what = match top.text("mcp-addr")? {
        Some(_) => Some("mcp-addr isn't supported: sqlrep has no MCP server"),
        None => has_socket.then_some("socket isn't supported: sqlrep has no control socket"),
    };
    Ok(what.map(str::to_owned))
}

/// Makes a path absolute and resolves `.` and `..`, without accessing the file, which may not
/// exist.
fn normalize(path: &Path) -> PathBuf {
    let absolute = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let mut normal = PathBuf::new();
    for component in absolute.components() {
        if component == Component::ParentDir {
            normal.pop();
        } else {
            normal.push(component);
        }
    }
    normal
}

#[cfg(test)]
mod tests;
