//! Notices that the files of an earlier backup were copied into a later one.
//!
//! At an empty destination, a cluster's TXIDs are its log indexes. The earlier backup may use the
//! same or higher numbers for other states, which would hide the later ones or mix with them.
//!
//! A false alarm would block a recovery, so whatever a successor could have written is accepted.

use crate::clock_steps::format_time;
use crate::error::BackupError;
use crate::monitor::Damage;
use crate::plan::{Goal, Plan, listed_header};
use crate::stamp::Stamp;
use crate::store::{Level, Store, StoredFile};
use futures_util::future::join_all;
use sqlrep_env::Retry;
use sqlrep_ltx::Txid;
use std::collections::BTreeSet;

/// Number of snapshots that are read at each place where the other backup is likely to be.
const SAMPLE: usize = 5;

/// A snapshot that a cluster has stored.
#[derive(Clone, Copy)]
struct Snapshot {
    txid: Txid,
    stamp: Stamp,
    unix_ms: i64,
}

impl Snapshot {
    /// Returns `None` for a file that is damaged, needs another key, or isn't a cluster's.
    async fn read(store: &dyn Store, file: &StoredFile) -> Result<Option<Self>, BackupError> {
        let header = match listed_header(store, file).await {
            Err(BackupError::Damaged { .. } | BackupError::Key { .. }) => return Ok(None),
            header => header?,
        };
        // The first number of a manifest is unrelated to the log.
        let stamp = Stamp::of(&header).filter(|stamp| stamp.index <= header.max.0);
        Ok(stamp.map(|stamp| Self {
            txid: header.max,
            stamp,
            unix_ms: header.unix_ms,
        }))
    }

    /// Returns the newest transaction that the destination had when this history began.
    fn offset(&self) -> Txid {
        Txid(self.txid.0 - self.stamp.index)
    }
}

/// Reads the newest snapshot up to the transaction `last`, and some of those before it.
async fn sample(
    store: &dyn Store,
    files: &[StoredFile],
    last: Txid,
) -> Result<Vec<Snapshot>, BackupError> {
    let mut files = files.to_vec();
    files.retain(|file| file.id.level == Level::SNAPSHOTS && file.id.max <= last);
    files.sort_unstable_by_key(|file| file.id.max);
    let base = match files.pop() {
        Some(base) if !files.is_empty() => Snapshot::read(store, &base).await?,
        _ => None,
    };
    let Some(base) = base else {
        return Ok(Vec::new());
    };
    let same_index = files.partition_point(|file| file.id.max.0 < base.stamp.index);
    let starts = [0, same_index, files.len().saturating_sub(SAMPLE)];
    let ranges = starts.map(|start| start..files.len().min(start + SAMPLE));
    let positions = BTreeSet::from_iter(ranges.into_iter().flatten());
    let reads = positions
        .into_iter()
        .map(|at| Snapshot::read(store, &files[at]));
    let mut snapshots = vec![base];
    for read in join_all(reads).await {
        match read {
            Ok(snapshot) => snapshots.extend(snapshot),
            // A restore must not depend on a snapshot that has just expired or is archived.
            Err(error) => tracing::warn!(%error, "failed to check an older snapshot"),
        }
    }
    Ok(snapshots)
}

/// Returns the first snapshot of the later backup, if `snapshots` are from two.
fn find_restart(snapshots: &[Snapshot], files: &[StoredFile]) -> Option<Snapshot> {
    let is_unrelated = |earlier: &Snapshot, later: &Snapshot| {
        let is_own = |snapshot: &Snapshot| snapshot.stamp.cluster == later.stamp.cluster;
        // The times may be wrong, and `earlier` may follow the rollback of a data directory.
        let continues = || {
            earlier.offset() >= later.txid
                && snapshots.iter().all(is_own)
                && files.iter().any(|file| file.id.max == earlier.offset())
                && files
                    .iter()
                    .all(|file| file.id.min != earlier.offset().next())
        };
        match earlier.offset() {
            Txid(0) => !is_own(earlier),
            _ => is_own(earlier) && earlier.stamp.index <= later.stamp.index && !continues(),
        }
    };
    let is_restart = |later: &&Snapshot| {
        let mut earlier = snapshots.iter().filter(|it| it.unix_ms < later.unix_ms);
        later.offset() == Txid(0) && earlier.any(|earlier| is_unrelated(earlier, later))
    };
    let restarts = snapshots.iter().filter(is_restart);
    restarts.min_by_key(|snapshot| snapshot.unix_ms).copied()
}

/// Fails if `plan` has files of an earlier backup, unless it has no others and `goal` is that old.
pub(crate) async fn check(
    store: &dyn Store,
    files: &[StoredFile],
    plan: &Plan,
    goal: Goal,
) -> Result<(), BackupError> {
    let Some(restart) = find_restart(&sample(store, files, plan.txid).await?, files) else {
        return Ok(());
    };
    // Compaction drops stamps, so only their times tell the files apart.
    let mut earlier = 0;
    for file in &plan.files {
        earlier += usize::from(listed_header(store, file).await?.unix_ms < restart.unix_ms);
    }
    let allows_earlier = matches!(goal, Goal::Before(unix_ms) if unix_ms <= restart.unix_ms);
    if earlier == 0 || (allows_earlier && earlier == plan.files.len()) {
        return Ok(());
    }
    Err(BackupError::Unknown {
        what: format!(
            "{} has the files of two backups, of which the later one begins with transaction {} at \
             {}; remove the files that were copied there, or let the cluster repair it",
            store.name(),
            restart.txid,
            format_time(restart.unix_ms)
        ),
    })
}

/// Checks the newest state of a backup without gaps. A new snapshot supersedes both backups.
pub(crate) async fn find_damage(
    store: &dyn Store,
    files: &[StoredFile],
) -> Result<Option<Damage>, BackupError> {
    let plan = Plan::newest(store, files)?;
    match check(store, files, &plan, Goal::Newest).await {
        Ok(()) => Ok(None),
        Err(error) if error.retry() == Retry::Safe => Err(error),
        Err(error) => Ok(Some(Damage::new(None, plan.txid, &error))),
    }
}
