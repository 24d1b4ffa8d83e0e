//! The maintenance of one further database's backup. Unlike a [`Compactor`](crate::Compactor), it
//! keeps no state and has no timer: each visit says when the next one is needed, if ever.

use crate::compactor::{is_outdated, is_snapshot_overdue};
use crate::error::BackupError;
use crate::levels::{Levels, compact, delete_expired};
use crate::monitor::{Damage, Monitor};
use crate::plan::{Plan, list_files, listed_header};
use crate::store::{Level, Store, StoredFile};
use crate::writer::Writer;
use sqlrep_ltx::Txid;
use std::sync::Arc;
use std::time::Duration;

/// Work for which the database itself has to be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Need {
    /// None.
    Nothing,
    /// The periodic snapshot.
    Snapshot,
    /// A snapshot without which the backup can't be restored, for this reason.
    Repair(String),
}

/// The result of a visit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Upkeep {
    /// What the caller has to do.
    pub need: Need,
    /// The highest transaction that was listed.
    pub newest: Txid,
    /// The time of the next visit if nothing is uploaded, in milliseconds since 1970.
    pub next_ms: Option<i64>,
}

impl Levels {
    /// Returns the time of the first visit after an upload at `now_ms`.
    #[doc(hidden)]
    #[must_use]
    pub fn next_visit_ms(&self, now_ms: i64) -> i64 {
        let first = self.merge.first().copied().unwrap_or(self.snapshot);
        next_multiple(first.min(self.snapshot), now_ms)
    }
}

fn next_multiple(every: Duration, now_ms: i64) -> i64 {
    let every = i64::try_from(every.as_millis()).unwrap_or(i64::MAX).max(1);
    (now_ms.div_euclid(every) + 1).saturating_mul(every)
}

/// Checks, compacts and expires a backup that should reach the transaction `stored`.
///
/// # Errors
///
/// Fails if a request to the destination fails, or if a file that has to be merged is damaged.
pub async fn maintain(
    store: &Arc<dyn Store>,
    levels: &Levels,
    stored: Txid,
    now_ms: i64,
) -> Result<Upkeep, BackupError> {
    let (files, damage) = inspect(store, stored, 1).await?;
    let last = |level| {
        let files = files.iter().filter(|file| file.id.level == level);
        files.max_by_key(|file| file.id.max)
    };
    let reach = |level| last(level).map(|file| file.id.max).unwrap_or_default();
    let newest = Level::all().map(reach).max().unwrap_or_default();
    if let Some(damage) = damage {
        return Ok(Upkeep {
            need: Need::Repair(damage.to_string()),
            newest,
            next_ms: Some(levels.next_visit_ms(now_ms)),
        });
    }
    let (mut next_ms, mut source) = (i64::MAX, reach(Level::CHANGES));
    for (level, every) in (1..).map(Level).zip(&levels.merge) {
        let is_behind = source > reach(level);
        if is_behind && last(level).is_none_or(|last| is_outdated(last, *every, now_ms)) {
            compact(store, level).await?;
            continue;
        }
        if is_behind {
            next_ms = next_ms.min(next_multiple(*every, now_ms));
        }
        source = reach(level);
    }
    if newest > reach(Level::SNAPSHOTS) {
        next_ms = next_ms.min(next_multiple(levels.snapshot, now_ms));
    }
    next_ms = next_ms.min(delete_expired(&**store, levels, now_ms).await?.next_ms);
    Ok(Upkeep {
        need: match is_snapshot_overdue(last(Level::SNAPSHOTS), newest, levels, now_ms) {
            true => Need::Snapshot,
            false => Need::Nothing,
        },
        newest,
        next_ms: (next_ms < i64::MAX).then_some(next_ms),
    })
}

/// Checks that a backup has a base and no gap, and reaches the transaction `stored`. Also verifies
/// the newest `depth` files that a restore needs.
///
/// # Errors
///
/// Fails if the destination can't be read.
pub async fn find_damage(
    store: &Arc<dyn Store>,
    stored: Txid,
    depth: usize,
) -> Result<Option<Damage>, BackupError> {
    Ok(inspect(store, stored, depth).await?.1)
}

/// Lists a backup, and checks its newest files and the header of its base. The default database's
/// backup has shown that the key is right, so a file for another key, as a key rotation leaves it,
/// counts as damage.
async fn inspect(
    store: &Arc<dyn Store>,
    stored: Txid,
    depth: usize,
) -> Result<(Vec<StoredFile>, Option<Damage>), BackupError> {
    let inspected = async {
        let (files, damage) = Monitor::new(store.clone()).inspect(stored, depth).await?;
        if damage.is_none() && !files.is_empty() {
            // The base has the oldest key.
            let plan = Plan::newest(&**store, &files)?;
            if plan.files.len() > depth {
                listed_header(&**store, &plan.files[0]).await?;
            }
        }
        Ok((files, damage))
    };
    match inspected.await {
        Err(error @ (BackupError::Key { .. } | BackupError::Damaged { .. })) => {
            let (files, damage) = as_damage(&**store, &error).await?;
            Ok((files, Some(damage)))
        }
        inspected => inspected,
    }
}

async fn as_damage(
    store: &dyn Store,
    error: &BackupError,
) -> Result<(Vec<StoredFile>, Damage), BackupError> {
    let files = list_files(store).await?;
    let newest = files.iter().map(|file| file.id.max).max();
    Ok((files, Damage::new(None, newest.unwrap_or_default(), error)))
}

/// Like [`Writer::resume`], for a backup below the default database's.
///
/// # Errors
///
/// Fails if the destination can't be read.
pub async fn resume(store: Arc<dyn Store>) -> Result<Writer, BackupError> {
    match Writer::resume(store.clone()).await {
        Err(error @ BackupError::Key { .. }) => {
            let damage = as_damage(&*store, &error).await?.1;
            let mut writer = Writer::after(store, None);
            writer.set_damage(damage);
            Ok(writer)
        }
        resumed => resumed,
    }
}

/// Deletes all files of a backup.
///
/// # Errors
///
/// Fails if a request to the destination fails.
pub async fn delete_all(store: &dyn Store) -> Result<(), BackupError> {
    for file in list_files(store).await? {
        store.delete(file.id).await?;
    }
    Ok(())
}
