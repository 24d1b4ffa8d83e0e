//! Identifies the owner of a destination, and records which cluster may succeed that owner.
//!
//! The owner is the writer of the newest file, so ownership changes atomically with the first
//! snapshot of a successor. A [`Grant`] is stored at the destination rather than on a node, so that
//! it is valid for every leader of the successor and survives restarts.

use crate::error::{BackupError, settings};
use crate::headers::header;
use crate::plan::{Goal, Plan};
use crate::stamp::Stamp;
use crate::store::{Level, Store};
use crate::succession::RestoreRecord;
use serde_json::{Value, json};
use sqlrep_env::Retry;
use sqlrep_ltx::Txid;
use std::cmp::Reverse;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

/// The writer of a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Owner {
    /// The cluster with this id.
    Cluster(u64),
    /// Litestream or `sqlrep replicate`.
    External,
    /// The backup doesn't record its writer.
    Unknown,
}

impl Owner {
    /// Returns a phrase that names the owner in a message.
    #[must_use]
    pub fn describe(self) -> String {
        match self {
            Self::Cluster(_) => format!("cluster {self}"),
            Self::External => "Litestream or `sqlrep replicate`".to_owned(),
            Self::Unknown => "an unknown writer".to_owned(),
        }
    }
}

/// Formats the owner in the form that [`FromStr`] accepts.
impl fmt::Display for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Cluster(id) => write!(f, "{id:016x}"),
            Self::External => f.write_str("external"),
            Self::Unknown => f.write_str("unknown"),
        }
    }
}

impl FromStr for Owner {
    type Err = BackupError;

    fn from_str(text: &str) -> Result<Self, BackupError> {
        let is_id = text.len() == 16 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        match (text, u64::from_str_radix(text, 16)) {
            ("external", _) => Ok(Self::External),
            ("unknown", _) => Ok(Self::Unknown),
            (_, Ok(id)) if is_id => Ok(Self::Cluster(id)),
            _ => Err(settings(format!(
                "invalid owner {text:?}: expected a cluster id of 16 hexadecimal digits, \
                 \"external\" or \"unknown\""
            ))),
        }
    }
}

/// The origin of the newest data at a destination.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Provenance {
    /// The writer of the backup, or `None` if the destination holds no backup.
    pub owner: Option<Owner>,
    /// The last transaction and the stamp of the newest readable file, if a cluster wrote that
    /// file.
    pub stamp: Option<(Txid, Stamp)>,
}

impl Provenance {
    /// Inspects a destination. Files with a damaged header are skipped.
    ///
    /// # Errors
    ///
    /// A request to the destination fails.
    pub async fn read(store: &Arc<dyn Store>) -> Result<Self, BackupError> {
        // Compaction drops stamps, so files in the other levels don't identify their writer.
        let (changes, snapshots) =
            tokio::try_join!(store.list(Level::CHANGES), store.list(Level::SNAPSHOTS))?;
        let mut files = [changes, snapshots].concat();
        files.sort_unstable_by_key(|file| (Reverse(file.id.max), file.id.level));
        for file in files.iter().filter(|file| file.bytes > 0) {
            let header = match header(&**store, file.id).await {
                Ok(header) => header,
                Err(BackupError::Damaged { .. }) => continue,
                Err(error) => return Err(error),
            };
            let stamp = Stamp::of(&header);
            return Ok(Self {
                owner: Some(stamp.map_or(Owner::External, |stamp| Owner::Cluster(stamp.cluster))),
                stamp: stamp.map(|stamp| (file.id.max, stamp)),
            });
        }
        let owner = match Plan::find(store, Goal::Newest).await {
            Err(BackupError::Empty { .. }) => None,
            Err(error) if error.retry() == Retry::Safe => return Err(error),
            _ => Some(last_lease_holder(&**store).await?),
        };
        Ok(Self { owner, stamp: None })
    }

    /// Describes a restore of transaction `txid` from this backup.
    #[must_use]
    pub fn restore_of(&self, txid: Txid) -> RestoreRecord {
        let owner = self.owner.unwrap_or(Owner::Unknown);
        let stamp = self.stamp.filter(|(stamped, _)| *stamped == txid);
        RestoreRecord::new(
            format!("{owner} {txid}"),
            stamp.map(|(_, stamp)| stamp.checksum),
        )
    }
}

/// A cluster never deletes its lease file, so the lease identifies the cluster when no file does.
async fn last_lease_holder(store: &dyn Store) -> Result<Owner, BackupError> {
    let holder = read_field(store, "lock.json", "owner").await?;
    let cluster = holder.and_then(|holder| holder.strip_prefix("cluster ")?.parse().ok());
    Ok(cluster.unwrap_or(Owner::Unknown))
}

/// Returns a string field of a JSON metadata file, or `None` if the file is missing or malformed.
async fn read_field(
    store: &dyn Store,
    note: &str,
    field: &str,
) -> Result<Option<String>, BackupError> {
    let text = store.note(note).await?;
    let note = text.and_then(|text| serde_json::from_slice::<Value>(&text).ok());
    Ok(note.and_then(|note| Some(note.get(field)?.as_str()?.to_owned())))
}

/// Permission for one cluster to take over a destination from one particular owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Grant {
    /// The id of the cluster that may take over.
    pub successor: u64,
    /// The owner that the cluster may replace.
    pub predecessor: Owner,
}

impl Grant {
    /// Records the grant at the destination.
    ///
    /// # Errors
    ///
    /// The request fails.
    pub async fn store(self, store: &dyn Store) -> Result<(), BackupError> {
        let note = json!({ "predecessor": self.predecessor.to_string() }).to_string();
        store.set_note(&self.note(), Some(note.into())).await
    }

    /// Returns whether the destination records this grant.
    ///
    /// # Errors
    ///
    /// The request fails.
    pub async fn is_stored(self, store: &dyn Store) -> Result<bool, BackupError> {
        let predecessor = read_field(store, &self.note(), "predecessor").await?;
        Ok(predecessor == Some(self.predecessor.to_string()))
    }

    /// Removes the grant once it has been used.
    ///
    /// # Errors
    ///
    /// The request fails.
    pub async fn remove(self, store: &dyn Store) -> Result<(), BackupError> {
        store.set_note(&self.note(), None).await
    }

    fn note(self) -> String {
        format!("sqlrep-successor-{:016x}.json", self.successor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn owners_round_trip_and_other_text_is_rejected() {
        for owner in [Owner::Cluster(0xab), Owner::External, Owner::Unknown] {
            assert_eq!(owner.to_string().parse::<Owner>().unwrap(), owner);
        }
        for text in ["", "true", "ab", "+00000000000000a"] {
            let error = text.parse::<Owner>().unwrap_err().to_string();
            assert!(error.contains("invalid owner"), "{error}");
        }
    }
}
