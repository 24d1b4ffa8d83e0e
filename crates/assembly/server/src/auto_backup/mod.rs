//! Scheduled full backups, and restoring from such a backup. Both are configured by JSON files in
//! rqlite's format. The backup is a single file in a bucket or a directory.
//!
//! Only the leader uploads, and only if the database has changed since its last upload.

mod attempt;
mod content;
mod overlap;
mod ownership;
mod upload;

use crate::error::ServerError;
use serde::Deserialize;
use serde_json::{Map, Value};
use sqlrep_access::read_text;
use sqlrep_backup::{BackupError, BackupKey, Destination, FullBackup, Owner};
use sqlrep_env::{Lock, expand_variables};
use sqlrep_http_api::duration;
use sqlrep_node::Node;
use sqlrep_service::{Task, TaskOutcome};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tempfile::NamedTempFile;

/// Maximum size of a configuration file.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Timeout for the download, if the configuration file doesn't set one.
const DEFAULT_RESTORE_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct BackupFile {
    #[serde(default)]
    version: u32,
    #[serde(rename = "type")]
    kind: String,
    interval: Value,
    #[serde(default)]
    no_compress: bool,
    #[serde(default)]
    timestamp: bool,
    #[serde(default)]
    vacuum: bool,
    sub: Map<String, Value>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RestoreFile {
    #[serde(default)]
    version: u32,
    #[serde(rename = "type")]
    kind: String,
    timeout: Option<Value>,
    #[serde(default)]
    continue_on_failure: bool,
    sub: Map<String, Value>,
}

/// The destination, format and schedule of automatic full backups.
#[derive(Clone, Debug)]
pub struct AutoBackup {
    interval: Duration,
    compress: bool,
    timestamp: bool,
    vacuum: bool,
    destination: FullBackup,
    /// Owners whose upload the operator allows this cluster to replace.
    takeover: Vec<Owner>,
    /// The last comparison with another owner's upload. The lock also serializes claims.
    compared: Arc<tokio::sync::Mutex<Option<attempt::Compared>>>,
    /// This node's last upload.
    uploaded: Arc<tokio::sync::Mutex<Option<attempt::Uploaded>>>,
}

/// The full backup from which a new cluster is initialized.
#[derive(Clone, Debug)]
pub struct AutoRestore {
    pub(crate) timeout: Duration,
    pub(crate) continue_on_failure: bool,
    pub(crate) source: FullBackup,
    /// The fingerprint of the last download.
    fetched: Arc<Lock<Option<String>>>,
}

fn read_json<T: for<'de> Deserialize<'de>>(path: &Path) -> Result<T, String> {
    let text = read_text(path, FILE_BYTES_MAX).map_err(|error| error.to_string())?;
    let text = expand_variables(&text, |name| std::env::var(name).ok());
    // serde's errors can't reveal a secret: they quote only values of an unexpected type, and
    // secrets are in `sub`, which accepts any type.
    serde_json::from_str(&text).map_err(|error| format!("{}: {error}", path.display()))
}

/// Parses a positive duration, which is text in Go's syntax or a number of nanoseconds.
fn parse_time(name: &str, value: &Value) -> Result<Duration, String> {
    let time = match value {
        Value::String(text) => duration(text),
        number => number.as_u64().map(Duration::from_nanos),
    };
    let time = time.filter(|time| !time.is_zero());
    time.ok_or_else(|| format!("invalid {name} {value}: expected a positive duration such as 5m"))
}

/// Converts rqlite's `sub` object to the location of the backup file. For S3 and GCS, the file name
/// is the last component of the configured path.
fn parse_location(
    version: u32,
    kind: &str,
    mut sub: Map<String, Value>,
) -> Result<FullBackup, String> {
    if version > 1 {
        return Err(format!("unsupported version {version}: expected 1"));
    }
    let mut take = |name: &str| match sub.remove(name) {
        Some(Value::String(text)) => Some(text),
        Some(Value::Null) | None => None,
        Some(other) => Some(other.to_string()),
    };
    let file = match kind {
        "s3" => "path",
        "gcs" | "file" => "name",
        _ => return Err(format!("invalid type {kind:?}: expected s3, gcs or file")),
    };
    let file = take(file).ok_or_else(|| format!("\"sub\" has no {file}"))?;
    let (directory, name) = match kind {
        "file" => (take("dir").ok_or("\"sub\" has no dir")?, &*file),
        _ => match file.rsplit_once('/') {
            Some((directory, name)) => (directory.to_owned(), name),
            None => (String::new(), &*file),
        },
    };
    let credentials = take("credentials_path");
    // `project_id` is ignored. Google's own clients require it, but the service account key already
    // identifies the project.
    take("project_id");
    let mut settings = vec![("type", kind.to_owned()), ("path", directory)];
    let keys = [
        ("access_key_id", "access-key-id"),
        ("secret_access_key", "secret-access-key"),
        ("endpoint", "endpoint"),
        ("region", "region"),
        ("bucket", "bucket"),
        ("force_path_style", "force-path-style"),
    ];
    settings.extend(
        keys.into_iter()
            .filter_map(|(theirs, ours)| Some((ours, take(theirs)?))),
    );
    if let Some((name, _)) = sub.iter().next() {
        return Err(format!(
            "unknown key {name:?} in \"sub\" for the type {kind}"
        ));
    }
    let variables = |name: &str| match name {
        "GOOGLE_APPLICATION_CREDENTIALS" => {
            credentials.clone().or_else(|| std::env::var(name).ok())
        }
        _ => std::env::var(name).ok(),
    };
    let place = Destination::from_settings(&settings, &variables);
    let single = place.and_then(|place| FullBackup::new(place, name));
    single.map_err(|error| error.to_string())
}

impl AutoBackup {
    /// Reads rqlite's JSON configuration file. `$NAME` and `${NAME}` in the file are replaced with
    /// environment variables.
    ///
    /// # Errors
    ///
    /// Fails if the file can't be read or is invalid.
    pub fn read(path: &Path) -> Result<Self, ServerError> {
        let file: BackupFile = read_json(path).map_err(ServerError::Options)?;
        let invalid = |cause| ServerError::Options(format!("{}: {cause}", path.display()));
        Ok(Self {
            interval: parse_time("interval", &file.interval).map_err(invalid)?,
            compress: !file.no_compress,
            timestamp: file.timestamp,
            vacuum: file.vacuum,
            destination: parse_location(file.version, &file.kind, file.sub).map_err(invalid)?,
            takeover: Vec::new(),
            compared: Arc::default(),
            uploaded: Arc::default(),
        })
    }

    /// Encrypts the uploads with `key`.
    #[must_use]
    pub fn with_key(mut self, key: Option<&BackupKey>) -> Self {
        self.destination = self.destination.with_key(key);
        self
    }

    /// Allows this cluster to replace the uploads of these owners.
    pub(crate) fn with_takeover(self, takeover: Vec<Owner>) -> Self {
        // Options may be cloned for several servers, which must not share any state.
        let (compared, uploaded) = Default::default();
        Self {
            takeover,
            compared,
            uploaded,
            ..self
        }
    }

    /// Returns whether uploads replace the file that `restore` reads.
    fn replaces(&self, restore: &AutoRestore) -> Result<bool, BackupError> {
        Ok(!self.timestamp && self.destination.location()? == restore.source.location()?)
    }
}

impl AutoRestore {
    /// Reads rqlite's JSON configuration file. `$NAME` and `${NAME}` in the file are replaced with
    /// environment variables.
    ///
    /// # Errors
    ///
    /// Fails if the file can't be read or is invalid.
    pub fn read(path: &Path) -> Result<Self, ServerError> {
        let file: RestoreFile = read_json(path).map_err(ServerError::Options)?;
        let invalid = |cause| ServerError::Options(format!("{}: {cause}", path.display()));
        let timeout = file
            .timeout
            .as_ref()
            .map(|value| parse_time("timeout", value));
        Ok(Self {
            timeout: timeout
                .transpose()
                .map_err(invalid)?
                .unwrap_or(DEFAULT_RESTORE_TIMEOUT),
            continue_on_failure: file.continue_on_failure,
            fetched: Arc::default(),
            source: parse_location(file.version, &file.kind, file.sub).map_err(invalid)?,
        })
    }

    /// Decrypts the backup with `key`.
    #[must_use]
    pub fn with_key(mut self, key: Option<&BackupKey>) -> Self {
        self.source = self.source.with_key(key);
        self
    }

    /// Downloads the backup. Returns `None` if that fails and `continue_on_failure` is set.
    pub(crate) async fn fetch(
        &self,
        node: &Node,
        scratch: &Path,
    ) -> Result<Option<NamedTempFile>, String> {
        let fetched = tokio::time::timeout(self.timeout, self.source.fetch_in(scratch)).await;
        // A backup that can't be decrypted exists, so the cluster must not start without it.
        let exists = matches!(
            fetched,
            Ok(Err(BackupError::Key { .. } | BackupError::Damaged { .. }))
        );
        let late = |_| format!("the download timed out after {:?}", self.timeout);
        let fetched = fetched
            .map_err(late)
            .and_then(|file| file.map_err(|error: BackupError| error.to_string()));
        let outcome = match &fetched {
            Ok(_) => TaskOutcome::Succeeded,
            Err(why) => TaskOutcome::Failed(why.clone()),
        };
        node.report_task(Task::Restore, outcome);
        match fetched {
            Ok(file) => {
                let fingerprint = content::fingerprint(file.path()).await;
                let fingerprint = fingerprint.map_err(|error| error.to_string())?;
                *self.fetched.lock() = Some(fingerprint);
                Ok(Some(file))
            }
            Err(why) if self.continue_on_failure && !exists => {
                tracing::warn!(%why, "failed to download the backup; starting with an empty database");
                Ok(None)
            }
            Err(why) => Err(why),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read<T>(text: &str, read: fn(&Path) -> Result<T, ServerError>) -> Result<T, String> {
        let file = NamedTempFile::new().unwrap();
        std::fs::write(file.path(), text).unwrap();
        read(file.path()).map_err(|error| error.to_string())
    }

    #[test]
    fn rqlite_configuration_files_are_parsed() {
        let s3 = r#"{"version": 1, "type": "s3", "interval": "5m", "timestamp": true,
            "no_compress": true, "vacuum": true,
            "sub": {"access_key_id": "k", "secret_access_key": "s3cret",
                    "endpoint": "http://localhost:1", "region": "r",
                    "bucket": "b", "path": "deep/db.sqlite3", "force_path_style": true}}"#;
        let backup = read(s3, AutoBackup::read).unwrap();
        assert_eq!(backup.interval, Duration::from_secs(300));
        assert!(backup.timestamp && backup.vacuum && !backup.compress);
        let terse = s3
            .replace("\"version\": 1,", "")
            .replace("\"5m\"", "2000000000");
        let interval = read(&terse, AutoBackup::read).unwrap().interval;
        assert_eq!(interval, Duration::from_secs(2));
        let shown = format!("{backup:?}");
        assert!(
            shown.contains("s3://b/deep") && !shown.contains("s3cret"),
            "{shown}"
        );
        let restore = r#"{"version": 1, "type": "file", "continue_on_failure": true,
            "sub": {"dir": "/d", "name": "n"}}"#;
        let restore = read(restore, AutoRestore::read).unwrap();
        assert_eq!(
            (restore.timeout, restore.continue_on_failure),
            (DEFAULT_RESTORE_TIMEOUT, true)
        );
        for (wrong, fragment) in [
            (
                s3.replace("\"version\": 1", "\"version\": 2"),
                "unsupported version 2",
            ),
            (s3.replace("5m", "often"), "invalid interval \"often\""),
            (s3.replace("\"s3\"", "\"ftp\""), "invalid type \"ftp\""),
            (s3.replace("\"region\"", "\"reigon\""), "\"reigon\""),
            (s3.replace("\"path\"", "\"name\""), "no path"),
        ] {
            let error = read(&wrong, AutoBackup::read).unwrap_err();
            assert!(
                error.contains(fragment) && !error.contains("s3cret"),
                "{error}"
            );
        }
    }
}
