//! Litestream's configuration file.
//!
//! Variables stand in it as `$NAME` or `${NAME}`. They are filled into values once the file is read, so that a password may hold any
//! character. What restoring doesn't need is checked only for replicating.

use super::settings::Settings;
use super::yaml::{self, Node};
use super::{Place, Variables, at_home, url};
use crate::error::{BackupError, settings};
use crate::levels::Levels;
use crate::redact::redact_url;
use sqlrep_env::{expand_variables, parse_duration};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Settings of the whole file that change nothing here.
const IDLE: [&str; 6] = [
    "logging",
    "l0-retention-check-interval",
    "shutdown-sync-timeout",
    "shutdown-sync-interval",
    "validation",
    "verify-compaction",
];

/// What sqlrep doesn't do, with the reason.
const REFUSED: [(&str, &str); 8] = [
    ("addr", "there are no metrics of replicas"),
    ("mcp-addr", "there is no MCP server"),
    ("socket", "there is no control socket"),
    ("heartbeat-url", "there are no heartbeats"),
    ("heartbeat-interval", "there are no heartbeats"),
    ("dir", "name each database by its path"),
    ("pattern", "name each database by its path"),
    (
        "restore-if-db-not-exists",
        "run `sqlrep restore -if-db-not-exists -if-replica-exists` before",
    ),
];

/// Settings of a database that change nothing here.
const IDLE_OF_DATABASE: [&str; 8] = [
    "meta-path",
    "busy-timeout",
    "max-sync-wal-bytes",
    "truncate-page-n",
    "min-checkpoint-page-count",
    "checkpoint-interval",
    "recursive",
    "watch",
];

/// Settings of a replica that say how often it is written, or change nothing here.
const IDLE_OF_REPLICA: [&str; 3] = ["name", "max-sync-ltx-files", "validation-interval"];

/// A database with its replica.
#[derive(Clone, Debug)]
pub struct Database {
    /// Its file.
    pub path: PathBuf,
    /// Where its replica is.
    pub place: Place,
    /// How long changes may wait for others; none if it isn't said.
    pub sync_interval: Option<Duration>,
    /// When files are merged and removed.
    pub levels: Levels,
}

/// What a file says.
#[derive(Clone, Debug, Default)]
pub struct Config {
    /// The databases, in the file's order.
    pub databases: Vec<Database>,
    /// A program to run while they are replicated.
    pub exec: Option<String>,
    /// Why it can't be replicated by this file.
    refused: Option<String>,
}

impl Config {
    /// Reads the text of a file. `variables` tells environment variables.
    ///
    /// # Errors
    ///
    /// It is no configuration, or has a setting that nobody knows.
    pub fn parse(text: &str, variables: Variables<'_>) -> Result<Self, BackupError> {
        let file = match yaml::parse(text)? {
            None => Vec::new(),
            Some(Node::Map(file)) => file,
            Some(_) => return Err(settings("the configuration is a list of names with values")),
        };
        let mut reading = Reading {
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
                reading.top(&name, node)?;
            }
        }
        for database in databases {
            reading.database(map("dbs", database)?)?;
        }
        Ok(reading.config)
    }

    /// The database at `path`.
    #[must_use]
    pub fn database(&self, path: &Path) -> Option<&Database> {
        self.databases.iter().find(|database| database.path == path)
    }

    /// Whether all that the file wants for replicating is done here.
    ///
    /// # Errors
    ///
    /// The first setting that isn't.
    pub fn check(&self) -> Result<(), BackupError> {
        match &self.refused {
            Some(what) => Err(settings(what.clone())),
            None => Ok(()),
        }
    }
}

struct Reading<'a> {
    variables: Variables<'a>,
    config: Config,
    /// For every replica.
    defaults: Settings,
    levels: Levels,
}

impl Reading<'_> {
    fn top(&mut self, name: &str, node: Node) -> Result<(), BackupError> {
        if self.level(name, &node)? || IDLE.contains(&name) || self.refuses(name) {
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

    /// Settings of levels, which the whole file and a single database may have.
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
                levels.merge = intervals.ok_or_else(|| settings("levels: each has an interval"))?;
                if levels.merge.len() > 8 {
                    return Err(settings("levels: there are at most 8"));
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
                            let enabled = boolean(&self.filled(text));
                            levels.delete = enabled
                                .ok_or_else(|| settings("retention: enabled is true or false"))?;
                        }
                        _ => return Err(unknown(&format!("retention: {name}"))),
                    }
                }
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// The length of time under `name` in a map.
    fn time(&self, outer: &str, name: &str, node: &Node) -> Result<Option<Duration>, BackupError> {
        let Node::Map(nodes) = node else {
            return Err(settings(format!("{outer} is a list of names with values")));
        };
        match nodes.iter().find(|(known, _)| known == name) {
            Some((_, Node::Text(text))) => Ok(Some(self.duration(outer, text)?)),
            Some(_) => Err(settings(format!("{outer}: {name} is text"))),
            None => Ok(None),
        }
    }

    fn duration(&self, name: &str, text: &str) -> Result<Duration, BackupError> {
        parse_duration(&self.filled(text))
            .map_err(|_| settings(format!("{name} is a time such as 30s, 5m or 24h")))
    }

    /// Notes what replicating would have to do and can't.
    fn refuses(&mut self, name: &str) -> bool {
        let refused = REFUSED.iter().find(|(refused, _)| *refused == name);
        if let Some((name, why)) = refused {
            self.config
                .refused
                .get_or_insert(format!("{name} isn't supported: {why}"));
        }
        refused.is_some()
    }

    fn database(&mut self, nodes: Vec<(String, Node)>) -> Result<(), BackupError> {
        let (mut path, mut replicas, mut levels) = (None, Vec::new(), self.levels.clone());
        for (name, node) in nodes {
            if self.put_level(&mut levels, &name, &node)?
                || IDLE_OF_DATABASE.contains(&&*name)
                || self.refuses(&name)
            {
                continue;
            }
            match name.as_str() {
                "path" => path = Some(at_home(&self.text(&name, node)?, self.variables)),
                "replica" => replicas.push(node),
                "replicas" => replicas.extend(list(&name, node)?),
                // How often the log is looked at: here that is told by the file itself.
                "monitor-interval" => {}
                _ => return Err(unknown(&format!("dbs: {name}"))),
            }
        }
        let Some(path) = path else {
            // A folder of databases, which has been noted.
            return if self.config.refused.is_some() {
                Ok(())
            } else {
                Err(settings("dbs: a database has no path"))
            };
        };
        let shown = redact_url(&path.to_string_lossy());
        let named = |what: &str| settings(format!("{shown}: {what}"));
        if Place::is_url(&shown) {
            return Err(named("the path of a database can't be a URL"));
        }
        let replica = match <[Node; 1]>::try_from(replicas) {
            Ok([replica]) => map("replica", replica)?,
            Err(replicas) if replicas.is_empty() => return Err(named("it has no replica")),
            Err(_) => return Err(named("it has several replicas; one is supported")),
        };
        let mut replica = self.replica(replica)?;
        let sync_interval = match replica.take("sync-interval") {
            Some(text) => Some(
                parse_duration(&text).map_err(|_| named("sync-interval is a time such as 1s"))?,
            ),
            None => None,
        };
        replica.idle(&IDLE_OF_REPLICA);
        let place = Place::of(replica, self.variables)?;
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
                return Err(settings("a replica has a url or a path, not both"));
            }
            own.fill(url::settings_of(&url)?);
        }
        own.share(&self.defaults);
        Ok(own)
    }

    fn text(&self, name: &str, node: Node) -> Result<String, BackupError> {
        match node {
            Node::Text(text) => Ok(self.filled(&text)),
            _ if REFUSED.iter().any(|(refused, _)| *refused == name) || name == "age" => {
                Ok("set".to_owned())
            }
            _ => Err(settings(format!("{name} is text"))),
        }
    }

    /// Puts variables in; one that isn't set is empty.
    fn filled(&self, text: &str) -> String {
        expand_variables(text, |name| match name {
            "PID" => Some(std::process::id().to_string()),
            name => (self.variables)(name),
        })
    }
}

/// A retention of zero turns deletion off.
fn forever_if_zero(keep: Duration) -> Duration {
    if keep.is_zero() { Duration::MAX } else { keep }
}

/// A boolean as YAML 1.1 writes it, which Litestream reads. An empty value is the default, true.
fn boolean(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "yes" | "y" | "on" | "" | "~" | "null" => Some(true),
        "false" | "no" | "n" | "off" => Some(false),
        _ => None,
    }
}

fn unknown(name: &str) -> BackupError {
    settings(format!("nobody knows the setting {name}"))
}

fn list(name: &str, node: Node) -> Result<Vec<Node>, BackupError> {
    match node {
        Node::List(nodes) => Ok(nodes),
        _ => Err(settings(format!("{name} is a list"))),
    }
}

fn map(name: &str, node: Node) -> Result<Vec<(String, Node)>, BackupError> {
    match node {
        Node::Map(nodes) => Ok(nodes),
        _ => Err(settings(format!("{name} is a list of names with values"))),
    }
}
