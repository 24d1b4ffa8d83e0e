//! Maps a Raft log index to the corresponding transaction in a cluster's backup.
//!
//! A transaction number is the log index plus an offset. The offset changes only when a cluster
//! starts a new history, which always begins with a snapshot. The snapshots' stamps therefore give
//! the offset for every index.

use crate::error::BackupError;
use crate::headers::listed_header;
use crate::owner::Owner;
use crate::plan::Goal;
use crate::stamp::{Stamp, newest_stamp};
use crate::store::listing::newest;
use crate::store::{Level, Store};
use sqlrep_ltx::Txid;

impl Goal {
    /// Returns the goal for the newest state at or before Raft log index `index`. The index refers
    /// to the log of the cluster that wrote the newest file.
    ///
    /// # Errors
    ///
    /// Fails if the backup wasn't written by a cluster, has no state of that cluster at or before
    /// `index`, or can't be read.
    pub async fn at_log_index(store: &dyn Store, index: u64) -> Result<Self, BackupError> {
        let unknown = |why: &str| BackupError::Unknown {
            what: format!("{}: {why}", store.name()),
        };
        let Some((newest_txid, last)) = newest_stamp(store).await? else {
            return Err(unknown(
                "this backup was not written by a cluster; use --txid instead",
            ));
        };
        if index == 0 {
            return Err(unknown("invalid log index 0: the first log entry is 1"));
        }
        // `index` may be higher than the newest file's, because entries that change no pages are
        // backed up without a file.
        let (mut limit, mut earliest, mut damage) = (newest_txid.0, None, None);
        for snapshot in store.list(Level::SNAPSHOTS).await?.iter().rev() {
            let stamp = match listed_header(store, snapshot).await {
                Ok(header) => Stamp::of(&header),
                // If the restore needs this snapshot, it reports the damage.
                Err(error @ BackupError::Damaged { .. }) => {
                    damage = Some(error);
                    continue;
                }
                Err(error) => return Err(error),
            };
            // Earlier files belong to a previous owner, whose log indexes are unrelated.
            let Some(stamp) = stamp.filter(|stamp| stamp.cluster == last.cluster) else {
                break;
            };
            if stamp.index <= index {
                let txid = snapshot.id.max.0.saturating_add(index - stamp.index);
                return Ok(Self::Until(Txid(txid.min(limit))));
            }
            (limit, earliest) = (snapshot.id.max.0.saturating_sub(1), Some(stamp.index));
        }
        let owner = Owner::Cluster(last.cluster).describe();
        Err(match (damage, earliest) {
            (Some(damage), _) => damage,
            (None, Some(earliest)) => unknown(&format!(
                "the backup contains nothing of {owner} from before log entry {earliest}; for a \
                 state that a previous owner stored, use --txid or --timestamp"
            )),
            (None, None) => BackupError::Missing {
                place: store.name(),
                from: Txid(1),
                to: newest_txid,
            },
        })
    }
}

/// Returns a warning if the state at `txid`, which was selected for log index `index`, precedes
/// that index. The backup doesn't record whether the entries in between changed the database.
///
/// # Errors
///
/// Fails if the backup can't be read.
pub async fn log_index_warning(
    store: &dyn Store,
    index: u64,
    txid: Txid,
) -> Result<Option<String>, BackupError> {
    let snapshots = store.list(Level::SNAPSHOTS).await?;
    let mut reached = None;
    if let Some(base) = snapshots.iter().rfind(|file| file.id.max <= txid) {
        let stamp = Stamp::of(&listed_header(store, base).await?);
        reached = stamp.map(|stamp| stamp.index.saturating_add(txid.0 - base.id.max.0));
    }
    let state = match reached {
        Some(reached) if reached >= index => return Ok(None),
        Some(reached) => format!("the state at log entry {reached}, not {index}"),
        None => format!("the state at transaction {txid}, which may precede log entry {index}"),
    };
    let reason = match newest(store).await?.is_some_and(|file| file.max > txid) {
        true => "the backup stores any changes in between only together with later ones",
        false => "the backup ends there, so later entries changed nothing or weren't backed up",
    };
    Ok(Some(format!("selected {state}: {reason}")))
}
