//! Parses Litestream's configuration file.
//!
//! Environment variables are written as `$NAME` or `${NAME}`. They are expanded in values after the
//! file is parsed, so a password may contain any character. Unsupported settings that don't affect
//! a restore are rejected only for replication.

use super::settings::Settings;
use super::yaml::{self, Node};
use super::{Destination, Variables, expand_home, url};
use crate::error::{BackupError, settings};
use crate::levels::Levels;
use crate::redact::redact_url;
use sqlrep_env::{expand_variables, parse_duration};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Top-level settings that are accepted but have no effect.
const IGNORED: [&str; 6] = [
    "logging",
    "l0-retention-check-interval",
    "shutdown-sync-timeout",
    "shutdown-sync-interval",
    "validation",
    "verify-compaction",
];

/// Settings that sqlrep doesn't support, each with a hint for the error message.
const UNSUPPORTED: [(&str, &str); 8] = [
    ("addr", "sqlrep replicate has no metrics endpoint"),
    ("mcp-addr", "sqlrep has no MCP server"),
    ("socket", "sqlrep has no control socket"),
    ("heartbeat-url", "sqlrep doesn't send heartbeat requests"),
    (
        "heartbeat-interval",
        "sqlrep doesn't send heartbeat requests",
    ),
    ("dir", "list each database by its path"),
    ("pattern", "list each database by its path"),
    (
        "restore-if-db-not-exists",
        "run `sqlrep restore -if-db-not-exists -if-replica-exists` first",
    ),
];

/// Per-database settings that are accepted but have no effect.
const IGNORED_PER_DATABASE: [&str; 8] = [
    "meta-path",
    "busy-timeout",
    "max-sync-wal-bytes",
    "truncate-page-n",
    "min-checkpoint-page-count",
    "checkpoint-interval",
    "recursive",
    "watch",
];

/// Per-replica settings that are accepted but have no effect.
const IGNORED_PER_REPLICA: [&str; 3] = ["name", "max-sync-ltx-files", "validation-interval"];

/// A configured database and its backup settings.
#[derive(Clone, Debug)]
pub struct Database {
    /// Path of the database file.
    pub path: PathBuf,
    /// The backup destination.
    pub place: Destination,
    /// Interval over which changes are batched, or `None` if it isn't configured.
    pub sync_interval: Option<Duration>,
    /// The compaction schedule and retention policy.
    pub levels: Levels,
}

/// The contents of a configuration file.
#[derive(Clone, Debug, Default)]
pub struct Config {
    /// The databases, in the order of the file.
    pub databases: Vec<Database>,
    /// A command to run while the databases are replicated.
    pub exec: Option<String>,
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
        let file = match yaml::parse(text)? {
            None => Vec::new(),
            Some(Node::Map(file)) => file,
            Some(_) => {
                return Err(settings(
                    "invalid configuration: expected a mapping of names to values",
                ));
            }
        };
        let mut parser = ConfigParser {
            variables,
            config: Self::default(),
            defaults: Settings::default(),
            levels: Levels::default(),
        };
        let mut databases = Vec::new();
        for (name, node) in file {
            if name == "dbs" {
                databases = list(&name, node)?;
            } else {
                parser.top_level_setting(&name, node)?;
            }
        }
        for database in databases {
            parser.database(map("dbs", database)?)?;
        }
        Ok(parser.config)
    }

    /// Returns the configured database at `path`.
    #[must_use]
    pub fn database(&self, path: &Path) -> Option<&Database> {
        self.databases.iter().find(|database| database.path == path)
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

struct ConfigParser<'a> {
    variables: Variables<'a>,
    config: Config,
    /// Global defaults for every destination.
    defaults: Settings,
    levels: Levels,
}

impl ConfigParser<'_> {
    fn top_level_setting(&mut self, name: &str, node: Node) -> Result<(), BackupError> {
        if self.level(name, &node)? || IGNORED.contains(&name) || self.record_unsupported(name) {
            return Ok(());
        }
        let value = self.text(name, node)?;
        if name == "exec" {
            self.config.exec = Some(value);
        } else {
            self.defaults.put_common(name, value)?;
        }
        Ok(())
    }

    /// Applies a top-level compaction or retention setting. Returns false if `name` is not such a
    /// setting.
    fn level(&mut self, name: &str, node: &Node) -> Result<bool, BackupError> {
        let mut levels = self.levels.clone();
        let known = self.put_level(&mut levels, name, node)?;
        self.levels = levels;
        Ok(known)
    }

    fn put_level(&self, levels: &mut Levels, name: &str, node: &Node) -> Result<bool, BackupError> {
        match (name, node) {
            ("levels", Node::List(nodes)) => {
                let interval = |node| self.time("levels", "interval", node);
                let intervals: Option<Vec<Duration>> =
                    nodes.iter().map(interval).collect::<Result<_, _>>()?;
                levels.merge =
                    intervals.ok_or_else(|| settings("levels: each level needs an interval"))?;
                if levels.merge.len() > 8 {
                    return Err(settings("levels: at most 8 levels are supported"));
                }
            }
            ("snapshot", node) => {
                levels.snapshot = self
                    .time(name, "interval", node)?
                    .unwrap_or(levels.snapshot);
                let keep = self.time(name, "retention", node)?;
                levels.keep = keep.map_or(levels.keep, forever_if_zero);
            }
            ("l0-retention", Node::Text(text)) => {
                levels.keep_changes = forever_if_zero(self.duration(name, text)?);
            }
            ("retention", Node::Map(nodes)) => {
                for (name, node) in nodes {
                    match node {
                        Node::Text(text) if name == "enabled" => {
                            let enabled = boolean(&self.expand(text));
                            levels.delete = enabled.ok_or_else(|| {
                                settings("retention: enabled must be true or false")
                            })?;
                        }
                        _ => return Err(unknown(&format!("retention: {name}"))),
                    }
                }
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Parses the duration under the key `name` in a map.
    fn time(&self, outer: &str, name: &str, node: &Node) -> Result<Option<Duration>, BackupError> {
        let Node::Map(nodes) = node else {
            return Err(settings(format!(
                "{outer} must be a mapping of names to values"
            )));
        };
        match nodes.iter().find(|(known, _)| known == name) {
            Some((_, Node::Text(text))) => Ok(Some(self.duration(outer, text)?)),
            Some(_) => Err(settings(format!("{outer}: {name} must be a single value"))),
            None => Ok(None),
        }
    }

    fn duration(&self, name: &str, text: &str) -> Result<Duration, BackupError> {
        parse_duration(&self.expand(text)).map_err(|_| {
            settings(format!(
                "invalid duration for {name}: expected a value such as 30s, 5m or 24h"
            ))
        })
    }

    /// Returns whether `name` is an unsupported setting, and records it for [`Config::check`].
    fn record_unsupported(&mut self, name: &str) -> bool {
        let unsupported = UNSUPPORTED
            .iter()
            .find(|(unsupported, _)| *unsupported == name);
        if let Some((name, why)) = unsupported {
            self.config
                .unsupported
                .get_or_insert(format!("{name} isn't supported: {why}"));
        }
        unsupported.is_some()
    }

    fn database(&mut self, nodes: Vec<(String, Node)>) -> Result<(), BackupError> {
        let (mut path, mut replicas, mut levels) = (None, Vec::new(), self.levels.clone());
        for (name, node) in nodes {
            if self.put_level(&mut levels, &name, &node)?
                || IGNORED_PER_DATABASE.contains(&&*name)
                || self.record_unsupported(&name)
            {
                continue;
            }
            match name.as_str() {
                "path" => path = Some(expand_home(&self.text(&name, node)?, self.variables)),
                "replica" => replicas.push(node),
                "replicas" => replicas.extend(list(&name, node)?),
                // The WAL polling interval is unused, because changes are detected through file
                // system notifications.
                "monitor-interval" => {}
                _ => return Err(unknown(&format!("dbs: {name}"))),
            }
        }
        let Some(path) = path else {
            // An entry with `dir` instead of `path` was already recorded as unsupported.
            return if self.config.unsupported.is_some() {
                Ok(())
            } else {
                Err(settings("dbs: a database has no path"))
            };
        };
        let shown = redact_url(&path.to_string_lossy());
        let named = |what: &str| settings(format!("{shown}: {what}"));
        if Destination::is_url(&shown) {
            return Err(named("the path of a database can't be a URL"));
        }
        let replica = match <[Node; 1]>::try_from(replicas) {
            Ok([replica]) => map("replica", replica)?,
            Err(replicas) if replicas.is_empty() => return Err(named("no replica is configured")),
            Err(_) => {
                return Err(named(
                    "several replicas are configured, but only one is supported",
                ));
            }
        };
        let mut replica = self.replica(replica)?;
        let sync_interval = match replica.take("sync-interval") {
            Some(text) => Some(
                parse_duration(&text)
                    .map_err(|_| named("invalid sync-interval: expected a duration such as 1s"))?,
            ),
            None => None,
        };
        replica.ignore(&IGNORED_PER_REPLICA);
        let place = Destination::of(replica, self.variables)?;
        self.config.databases.push(Database {
            path,
            place,
            sync_interval,
            levels,
        });
        Ok(())
    }

    fn replica(&self, nodes: Vec<(String, Node)>) -> Result<Settings, BackupError> {
        let mut own = Settings::default();
        for (name, node) in nodes {
            own.put(&name, self.text(&name, node)?);
        }
        if let Some(url) = own.take("url") {
            if own.take("path").is_some() {
                return Err(settings(
                    "a replica must have either a url or a path, not both",
                ));
            }
            own.fill(url::parse_settings(&url)?);
        }
        own.inherit_defaults(&self.defaults);
        Ok(own)
    }

    fn text(&self, name: &str, node: Node) -> Result<String, BackupError> {
        match node {
            Node::Text(text) => Ok(self.expand(&text)),
            _ if UNSUPPORTED
                .iter()
                .any(|(unsupported, _)| *unsupported == name)
                || name == "age" =>
            {
                Ok("set".to_owned())
            }
            _ => Err(settings(format!("{name} must be a single value"))),
        }
    }

    /// Expands environment variables. An unset variable expands to the empty string.
    fn expand(&self, text: &str) -> String {
        expand_variables(text, |name| match name {
            "PID" => Some(std::process::id().to_string()),
            name => (self.variables)(name),
        })
    }
}

/// Maps a retention of zero, which disables deletion, to an unlimited duration.
fn forever_if_zero(keep: Duration) -> Duration {
    if keep.is_zero() { Duration::MAX } else { keep }
}

/// Parses a YAML 1.1 boolean, as Litestream does. An empty value means the default, true.
fn boolean(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "yes" | "y" | "on" | "" | "~" | "null" => Some(true),
        "false" | "no" | "n" | "off" => Some(false),
        _ => None,
    }
}

fn unknown(name: &str) -> BackupError {
    settings(format!("unknown setting {name}"))
}

fn list(name: &str, node: Node) -> Result<Vec<Node>, BackupError> {
    match node {
        Node::List(nodes) => Ok(nodes),
        _ => Err(settings(format!("{name} must be a list"))),
    }
}

fn map(name: &str, node: Node) -> Result<Vec<(String, Node)>, BackupError> {
    match node {
        Node::Map(nodes) => Ok(nodes),
        _ => Err(settings(format!(
            "{name} must be a mapping of names to values"
        ))),
    }
}
