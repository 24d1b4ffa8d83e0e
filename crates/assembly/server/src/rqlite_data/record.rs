//! The file `rqlite-import`, which records that a node has taken rqlite's data over.

use crate::error::ServerError;
use serde::{Deserialize, Serialize};
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::Path;

pub(super) const RECORD: &str = "rqlite-import";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Phase {
    /// This node forms the cluster and loads its database.
    Loading,
    /// This node gets the database from the cluster.
    Joining,
    Done,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) phase: Phase,
    /// The digest of the data that the cluster started with, or `chosen`.
    pub(super) origin: String,
    /// Raft addresses of other nodes that take part.
    pub(super) join: Vec<String>,
    /// The digest of this node's own `db.sqlite`.
    pub(super) digest: String,
    /// The sizes and times of the database's files when the digest was computed.
    pub(super) stamp: String,
}

impl Record {
    pub(super) fn load(directory: &Path) -> Result<Option<Self>, ServerError> {
        let path = directory.join(RECORD);
        // The node reports an inaccessible directory, with advice.
        if !path.exists() {
            return Ok(None);
        }
        let record = fs::read(&path).and_then(|text| {
            serde_json::from_slice(&text)
                .map_err(|error| io::Error::new(ErrorKind::InvalidData, error))
        });
        record
            .map(Some)
            .map_err(|error| failure("read", &path, &error))
    }

    /// Replaces the file atomically and durably.
    pub(super) fn save(&self, directory: &Path) -> Result<(), ServerError> {
        let path = directory.join(RECORD);
        let save = || {
            let temporary = path.with_extension("new");
            let mut file = File::create(&temporary)?;
            writeln!(file, "{}", serde_json::to_string(self)?)?;
            file.sync_all()?;
            fs::rename(temporary, &path)?;
            File::open(directory)?.sync_all()
        };
        save().map_err(|error| failure("write", &path, &error))
    }
}

fn failure(operation: &str, path: &Path, error: &io::Error) -> ServerError {
    ServerError::RqliteData(format!("failed to {operation} {}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks that the format is stable.
    #[test]
    fn encoding_is_stable() {
        let directory = tempfile::tempdir().unwrap();
        let (directory, path) = (directory.path(), directory.path().join(RECORD));
        assert_eq!(Record::load(directory).unwrap(), None);
        let text =
            r#"{"phase":"joining","origin":"chosen","join":["a:1"],"digest":"0f","stamp":"1"}"#;
        fs::write(&path, text).unwrap();
        let record = Record::load(directory).unwrap().unwrap();
        assert_eq!(record.phase, Phase::Joining);
        record.save(directory).unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), format!("{text}\n"));
        fs::write(&path, "{").unwrap();
        assert!(
            Record::load(directory)
                .unwrap_err()
                .to_string()
                .contains(RECORD)
        );
    }
}
