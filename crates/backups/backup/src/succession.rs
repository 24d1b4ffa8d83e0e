//! The rules by which a restored database, the *successor*, may continue the backup that it came
//! from. They are the same for every backup method:
//!
//! 1. The restored state must still be the newest one.
//! 2. The successor leaves the destination alone until it has changes of its own. Until then, the
//!    owner can return from a restart.
//! 3. A successor that has changes while the owner runs is a *fork*, such as a restore drill. It
//!    never takes the destination, not even after the owner has stopped.

use crate::error::BackupError;
use crate::stamp::Stamp;
use crate::store::Store;
use serde_json::{Value, json};
use sqlrep_ltx::Txid;
use std::fmt;
use std::sync::Arc;

/// The reason why a database may not continue another owner's backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Rejection {
    /// The cluster has no data, possibly because its restore is still in progress.
    Empty,
    /// The database wasn't restored from the backup.
    Unrelated,
    /// The restored state isn't the newest one.
    Stale,
    /// The database had changes while the owner was running.
    Forked,
}

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Empty => {
                "this cluster has no data yet, which is expected while it is being restored"
            }
            Self::Unrelated => "this database wasn't restored from it",
            Self::Stale => "the state from which this database was restored isn't its newest state",
            Self::Forked => "this database was changed while that owner was still running",
        })
    }
}

/// The state of a backup from which a database was restored.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RestoreRecord {
    /// Identifies the state, in a form that depends on the backup method.
    pub state: String,
    /// The checksum of the restored database, if it is known.
    pub checksum: Option<u64>,
    /// Whether the database had changes while the owner was running.
    pub is_fork: bool,
}

impl RestoreRecord {
    /// Describes a restore that has just finished.
    #[must_use]
    pub const fn new(state: String, checksum: Option<u64>) -> Self {
        Self {
            state,
            checksum,
            is_fork: false,
        }
    }

    /// Extends the state by the named databases, given the newest file of their manifest.
    #[must_use]
    pub fn with_manifest(mut self, manifest: Option<(Txid, Stamp)>) -> Self {
        if let Some((txid, stamp)) = manifest {
            self.state = format!("{} {txid}", self.state);
            self.checksum = self.checksum.map(|checksum| checksum ^ stamp.checksum);
        }
        self
    }

    /// Checks whether the database may continue a backup whose newest state is `state`. An equal
    /// `checksum` is enough, because an owner may store the same data again.
    pub fn check(&self, state: &str, checksum: Option<u64>) -> Result<(), Rejection> {
        if self.is_fork {
            return Err(Rejection::Forked);
        }
        let is_newest = self.state == state || (checksum.is_some() && checksum == self.checksum);
        is_newest.then_some(()).ok_or(Rejection::Stale)
    }

    pub(crate) fn encode(&self) -> String {
        let checksum = self.checksum.map(|checksum| format!("{checksum:016x}"));
        json!({ "checksum": checksum, "fork": self.is_fork, "state": self.state }).to_string()
    }

    /// Parses a record. A malformed record matches no state.
    pub(crate) fn parse(text: &[u8]) -> Self {
        let note: Value = serde_json::from_slice(text).unwrap_or_default();
        let checksum = note["checksum"].as_str();
        Self {
            state: note["state"].as_str().unwrap_or_default().to_owned(),
            checksum: checksum.and_then(|text| u64::from_str_radix(text, 16).ok()),
            is_fork: note["fork"] == true,
        }
    }
}

/// The file with a cluster's [`RestoreRecord`]. It is stored at the destination, so that it applies
/// to every leader and survives restarts.
#[derive(Debug)]
pub struct RestoreFile {
    store: Arc<dyn Store>,
    name: String,
}

impl RestoreFile {
    /// Refers to the record of `cluster` at a continuous backup.
    #[must_use]
    pub fn new(store: Arc<dyn Store>, cluster: u64) -> Self {
        Self::with_prefix(store, "sqlrep-", cluster)
    }

    /// Refers to the record of `cluster` at a backup whose metadata files start with `prefix`.
    #[must_use]
    pub fn with_prefix(store: Arc<dyn Store>, prefix: &str, cluster: u64) -> Self {
        let name = format!("{prefix}restored-{cluster:016x}.json");
        Self { store, name }
    }

    /// Returns the record, if there is one.
    pub async fn read(&self) -> Result<Option<RestoreRecord>, BackupError> {
        let text = self.store.note(&self.name).await?;
        Ok(text.map(|text| RestoreRecord::parse(&text)))
    }

    /// Stores `record` unless there is a record already, which may describe a fork.
    pub async fn create(&self, record: &RestoreRecord) -> Result<(), BackupError> {
        match self.read().await? {
            Some(_) => Ok(()),
            None => self.write(record).await,
        }
    }

    /// Stores `record`.
    pub async fn write(&self, record: &RestoreRecord) -> Result<(), BackupError> {
        self.store
            .set_note(&self.name, Some(record.encode().into()))
            .await
    }

    /// Deletes the record once the cluster owns the destination. A failure is only logged, because
    /// the record names a state that is no longer the newest one.
    pub async fn remove(&self) {
        if let Err(error) = self.store.set_note(&self.name, None).await {
            tracing::warn!(%error, "failed to delete the record of the restore after use");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_has_the_documented_format_and_permits_only_its_state() {
        let text = r#"{"checksum":"00000000000000ab","fork":false,"state":"one"}"#;
        let record = RestoreRecord::parse(text.as_bytes());
        assert_eq!(record.encode(), text);
        assert_eq!(record.check("one", None), Ok(()));
        assert_eq!(record.check("two", Some(0xab)), Ok(()));
        assert_eq!(record.check("two", Some(1)), Err(Rejection::Stale));
        let fork = RestoreRecord::parse(text.replace("false", "true").as_bytes());
        assert_eq!(fork.check("one", Some(0xab)), Err(Rejection::Forked));
        assert_eq!(
            RestoreRecord::parse(b"[").check("one", None),
            Err(Rejection::Stale)
        );
    }
}
