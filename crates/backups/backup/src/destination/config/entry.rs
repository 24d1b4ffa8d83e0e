//! Parses one entry of `dbs`: a database or a directory of databases, with its replica.

use super::Database;
use super::directory::DatabaseDirectory;
use super::schedule::Schedule;
use super::section::Section;
use crate::destination::settings::{Settings, is_common};
use crate::destination::yaml::Node;
use crate::destination::{Destination, url};
use crate::encryption::BackupKey;
use crate::environment::{Variables, expand_home};
use crate::error::{BackupError, settings};
use crate::redact::redact_url;
use crate::sqlite::Tuning;
use sqlrep_env::parse_size;
use std::path::Path;

/// One entry of the list `dbs`.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ConfigEntry {
    /// The database. For a directory of databases, its path is the directory, and its destination
    /// is the parent of the databases' destinations.
    pub database: Database,
    /// Which files of the directory are databases, or `None` if the entry is a single database.
    pub directory: Option<DatabaseDirectory>,
    /// Further settings for replication.
    pub tuning: Tuning,
    /// Whether a missing database is restored before it is replicated.
    pub restore_if_missing: bool,
    /// The name of the replica in log messages.
    pub name: Option<String>,
}

impl ConfigEntry {
    /// Creates the entry for a single database with default settings.
    #[must_use]
    pub fn new(database: Database) -> Self {
        Self {
            database,
            directory: None,
            tuning: Tuning::default(),
            restore_if_missing: false,
            name: None,
        }
    }

    /// Returns the entry for the database at the path `relative` below this directory, or `None`
    /// if that path doesn't belong to this entry. The file doesn't have to exist.
    ///
    /// # Errors
    ///
    /// Fails if the path can't be part of a destination.
    pub fn member(
        &self,
        relative: &Path,
        variables: Variables<'_>,
    ) -> Result<Option<Self>, BackupError> {
        let directory = self.directory.as_ref();
        let Some(directory) = directory.filter(|directory| directory.matches(relative)) else {
            return Ok(None);
        };
        let place = directory.destination(relative, variables)?;
        let database = Database {
            path: self.database.path.join(relative),
            place: place.with_key(self.database.place.key()),
            ..self.database.clone()
        };
        Ok(Some(Self {
            database,
            directory: None,
            ..self.clone()
        }))
    }
}

/// The top-level settings that apply to every entry.
pub(super) struct Defaults<'a> {
    pub(super) variables: Variables<'a>,
    pub(super) key: Option<BackupKey>,
    pub(super) destination: Settings,
    pub(super) schedule: Schedule,
    pub(super) tuning: Tuning,
}

/// Parses an entry of `dbs`, and adds its warnings to `all_warnings`.
pub(super) fn parse(
    node: Node,
    defaults: &Defaults<'_>,
    all_warnings: &mut Vec<String>,
) -> Result<ConfigEntry, BackupError> {
    let mut section = Section::new("dbs", Some(node))?;
    let (path, is_directory) = match (section.text("path")?, section.text("dir")?) {
        (Some(path), None) => (path, false),
        (None, Some(path)) => (path, true),
        (Some(_), Some(_)) => return Err(settings("dbs: specify either path or dir, not both")),
        (None, None) => {
            return Err(settings(
                "dbs: a database has no path, or its path is an unset variable",
            ));
        }
    };
    let shown = redact_url(&path);
    let mut warnings = Vec::new();
    let entry = read(section, &path, is_directory, defaults, &mut warnings);
    let entry = entry.map_err(|error| settings(format!("{shown}: {error}")))?;
    let warnings = warnings.iter().map(|what| format!("{shown}: {what}"));
    all_warnings.extend(warnings);
    Ok(entry)
}

fn read(
    mut section: Section,
    path: &str,
    is_directory: bool,
    defaults: &Defaults<'_>,
    warnings: &mut Vec<String>,
) -> Result<ConfigEntry, BackupError> {
    if Destination::is_url(path) {
        return Err(settings("the path of a database can't be a URL"));
    }
    let replica = only_replica(&mut section)?;
    let has_replica = replica.is_some();
    let mut replica = Section::new("replica", replica)?;
    let mut schedule = defaults.schedule.clone();
    schedule.read(&mut section)?;
    schedule.read(&mut replica)?;
    let name = replica.text("name")?;
    read_recovery(&mut replica, warnings)?;
    let key = read_key(&mut replica)?.or_else(|| defaults.key.clone());
    let mut destination = destination_settings(replica)?;
    destination.inherit_defaults(&defaults.destination);

    let tuning = Tuning {
        expiry_interval: schedule.expiry_interval(warnings),
        validation_interval: schedule.validation_interval(),
        ..read_tuning(&mut section, &defaults.tuning, warnings)?
    };
    // Litestream collects changes at one interval and uploads them at another, so the longer
    // interval determines how long changes are batched.
    let monitor_interval = section.duration("monitor-interval")?;
    let sync_interval = match (schedule.sync_interval, monitor_interval) {
        (None, Some(monitor)) => Some(monitor.max(Database::SYNC_INTERVAL)),
        (sync, monitor) => sync.max(monitor),
    };
    let restore_if_missing = section.flag("restore-if-db-not-exists")? == Some(true);
    if is_directory && restore_if_missing {
        return Err(settings(
            "restore-if-db-not-exists can't be used with dir, because the names of the missing \
             databases are unknown",
        ));
    }
    let directory = DatabaseDirectory::read(&mut section, is_directory, &destination)?;
    // A misspelled key may be the reason why the replica is missing.
    section.end()?;
    if !has_replica {
        return Err(settings("no replica is configured"));
    }
    Ok(ConfigEntry {
        database: Database {
            path: expand_home(path, defaults.variables),
            place: Destination::of(destination, defaults.variables)?.with_key(key.as_ref()),
            sync_interval,
            levels: schedule.levels(warnings),
        },
        directory,
        tuning,
        restore_if_missing,
        name,
    })
}

fn only_replica(section: &mut Section) -> Result<Option<Node>, BackupError> {
    let mut replicas = section.list("replicas")?.unwrap_or_default();
    let replica = section.take("replica");
    replicas.extend(replica.filter(|node| matches!(node, Node::Map(_)) || !node.is_empty()));
    if replicas.len() > 1 {
        return Err(settings(
            "several replicas are configured, but only one is supported",
        ));
    }
    Ok(replicas.pop())
}

/// Reads the settings of a database that limit its WAL.
fn read_tuning(
    section: &mut Section,
    defaults: &Tuning,
    warnings: &mut Vec<String>,
) -> Result<Tuning, BackupError> {
    for key in ["meta-path", "meta-dir"] {
        if section.text(key)?.is_some() {
            warnings.push(format!(
                "{key} isn't needed, because sqlrep keeps no metadata directory"
            ));
        }
    }
    let former_max = section.number("max-checkpoint-page-count")?;
    if former_max.is_some() {
        warnings.push(
            "max-checkpoint-page-count is a setting of Litestream 0.3; use truncate-page-n".into(),
        );
    }
    let pages_max = section.number("truncate-page-n")?.or(former_max);
    let pages = section.number("min-checkpoint-page-count")?;
    let interval = section.duration("checkpoint-interval")?;
    let size = |text: &str| parse_size(text).ok();
    let bytes_max = section.value("max-sync-wal-bytes", "a number of bytes", size)?;
    // For each of these limits, zero means that the limit is not set.
    Ok(Tuning {
        busy_timeout: section.duration("busy-timeout")?,
        checkpoint_pages: pages.filter(|pages| *pages > 0),
        checkpoint_interval: interval.filter(|interval| !interval.is_zero()),
        wal_pages_max: pages_max.filter(|pages| *pages > 0),
        upload_bytes_max: bytes_max.filter(|bytes| *bytes > 0),
        ..defaults.clone()
    })
}

/// Reads the replica settings that control how Litestream handles its local queue of files. They
/// can also be given at the top level.
pub(super) fn read_recovery(
    section: &mut Section,
    warnings: &mut Vec<String>,
) -> Result<(), BackupError> {
    // Each file is uploaded as soon as it is created, which satisfies every limit.
    section.number::<u64>("max-sync-ltx-files")?;
    if section.flag("auto-recover")? == Some(false) {
        warnings.push(format!(
            "{} can't be turned off: if the backup doesn't match the database, sqlrep uploads the \
             whole database",
            section.name("auto-recover")
        ));
    }
    Ok(())
}

/// Reads the section `age` of a replica or of the top level.
pub(super) fn read_key(parent: &mut Section) -> Result<Option<BackupKey>, BackupError> {
    let (name, mut age) = (parent.name("age"), parent.section("age")?);
    let mut lines = |list: &str| {
        let nodes = age.list(list)?.unwrap_or_default();
        let lines = nodes.into_iter().map(|node| match node {
            // An unset variable must not turn the encryption off.
            Node::Text(text) if !text.trim().is_empty() => Ok(text + "\n"),
            _ => Err(age.invalid(list, "a list of keys, none of which is empty")),
        });
        lines.collect::<Result<String, _>>()
    };
    let (identities, recipients) = (lines("identities")?, lines("recipients")?);
    age.end()?;
    if identities.is_empty() && recipients.is_empty() {
        return Ok(None);
    }
    let key = BackupKey::parse(&identities, &recipients);
    key.map(Some)
        .map_err(|error| settings(format!("{name}: {error}")))
}

/// Returns the remaining settings of a replica, combined with those of its URL.
fn destination_settings(mut replica: Section) -> Result<Settings, BackupError> {
    let has_url = replica.peek("url").is_some();
    let url = replica.text("url")?;
    let mut own = Settings::default();
    for key in replica.keys() {
        // An empty setting stays in place only to be reported as unknown.
        match replica.text(&key)? {
            None if is_common(&key) || key == "path" || key == "type" => {}
            value => own.put(&key, value.unwrap_or_default()),
        }
    }
    let Some(url) = url else {
        if has_url && own.own("path").is_none() && own.own("type").is_none() {
            return Err(settings("replica.url is empty, or is an unset variable"));
        }
        return Ok(own);
    };
    if own.own("path").is_some() {
        return Err(settings(
            "a replica must have either a url or a path, not both",
        ));
    }
    let from_url = url::parse_settings(url.trim())?;
    if let (Some(one), Some(other)) = (own.own("bucket"), from_url.own("bucket"))
        && one != other
    {
        return Err(settings("replica.bucket differs from the bucket in url"));
    }
    own.fill(from_url);
    Ok(own)
}
