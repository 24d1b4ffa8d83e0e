//! Maps a Raft log index to the corresponding transaction in a cluster's backup.
//!
//! A transaction number is the log index plus an offset. The offset changes only when a cluster
//! starts a new history, which always begins with a snapshot. The snapshots' stamps therefore give
//! the offset for every index.

use crate::error::BackupError;
use crate::plan::{Goal, listed_header};
use crate::stamp::{Stamp, newest_stamp};
use crate::store::{Level, Store};
use sqlrep_ltx::Txid;

impl Goal {
    /// Returns the goal for the newest state at or before Raft log index `index`. The index refers
    /// to the log of the cluster that wrote the newest file.
    ///
    /// # Errors
    ///
    /// Fails if the backup wasn't written by a cluster, doesn't reach `index`, or can't be read.
    pub async fn at_log_index(store: &dyn Store, index: u64) -> Result<Self, BackupError> {
        let unknown = |why: &str| BackupError::Unknown {
            what: format!("{}: {why}", store.name()),
        };
        let Some((newest, last)) = newest_stamp(store).await? else {
            return Err(unknown(
                "this backup was not written by a cluster; use --txid instead",
            ));
        };
        if index == 0 {
            return Err(unknown("invalid log index 0: the first log entry is 1"));
        }
        if index > last.index {
            return Err(unknown(&format!(
                "the backup doesn't reach that log index; the newest log entry is {}",
                last.index
            )));
        }
        let (mut offset, mut limit) = (newest.0.saturating_sub(last.index), newest.0);
        for snapshot in store.list(Level::SNAPSHOTS).await?.iter().rev() {
            let stamp = match listed_header(store, snapshot).await {
                Ok(header) => Stamp::of(&header),
                // If the restore needs this snapshot, it reports the damage.
                Err(BackupError::Damaged { .. }) => continue,
                Err(error) => return Err(error),
            };
            let Some(stamp) = stamp.filter(|stamp| stamp.cluster == last.cluster) else {
                break;
            };
            offset = snapshot.id.max.0.saturating_sub(stamp.index);
            if stamp.index <= index {
                break;
            }
            limit = snapshot.id.max.0.saturating_sub(1);
        }
        Ok(Self::Until(Txid(offset.saturating_add(index).min(limit))))
    }
}
