//! The maintenance of one named database's backup. Unlike a [`Compactor`](crate::Compactor), it
//! keeps no state and has no timer: each visit says when the next one is needed, if ever.
//!
//! Requests are billed, so a visit lists the backup once. A listing takes a request for every
//! thousand files, so a backup with many files is visited less often. That costs no restore point.

use super::Buffers;
use crate::compactor::{is_outdated, is_snapshot_overdue};
use crate::error::BackupError;
use crate::headers::listed_header;
use crate::levels::{
    Levels, Listing, delete_expired_of, delete_files, is_due, merge_all, unmerged,
};
use crate::monitor::{Damage, Monitor};
use crate::old_keys::has_old_key_in;
use crate::plan::Plan;
use crate::store::listing::list_files;
use crate::store::{FileId, Level, Store, StoredFile};
use crate::writer::Writer;
use crate::{clock_steps, losses};
use sqlrep_ltx::Txid;
use std::sync::Arc;
use std::time::Duration;

/// Number of files from which a backup is visited only at the interval of level 2.
const MANY_FILES: usize = 100;

/// Work for which the database itself has to be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Need {
    /// None.
    Nothing,
    /// The periodic snapshot, or one that replaces the files of an old key.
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
    /// The time before which new uploads don't justify another visit.
    pub rest_until_ms: Option<i64>,
}

impl Levels {
    /// Returns the time of the first visit after an upload at `now_ms`.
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
    buffers: &Buffers,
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
            rest_until_ms: None,
        });
    }
    let (added, mut next_ms) = compact(store, &files, levels, buffers, now_ms).await?;
    if newest > reach(Level::SNAPSHOTS) {
        next_ms = next_ms.min(next_multiple(levels.snapshot, now_ms));
    }
    let has_old_key = has_old_key_in(&**store, &files).await?;
    let expiry =
        delete_expired_of(&**store, Listing::Known(&files), &added, levels, now_ms).await?;
    next_ms = next_ms.min(expiry.next_ms);
    let rest = levels.merge.get(1).filter(|_| files.len() >= MANY_FILES);
    Ok(Upkeep {
        need: match has_old_key
            || is_snapshot_overdue(last(Level::SNAPSHOTS), newest, levels, now_ms)
        {
            true => Need::Snapshot,
            false => Need::Nothing,
        },
        newest,
        next_ms: (next_ms < i64::MAX).then_some(next_ms),
        rest_until_ms: rest.map(|every| next_multiple(*every.min(&levels.snapshot), now_ms)),
    })
}

/// Merges the listed `files` into the levels that are due. Returns the new level 1 files, and the
/// time at which there is more to merge.
async fn compact(
    store: &Arc<dyn Store>,
    files: &[StoredFile],
    levels: &Levels,
    buffers: &Buffers,
    now_ms: i64,
) -> Result<(Vec<FileId>, i64), BackupError> {
    let (mut added, mut next_ms) = (Vec::<FileId>::new(), i64::MAX);
    for (level, every) in (1..).map(Level).zip(&levels.merge) {
        // Level 1 has the restore points. Above it, the copy of a single file would serve nothing.
        let is_first = level == Level(1);
        let needed = if is_first { 1 } else { 2 };
        let mut waiting = unmerged(Listing::Known(files), level).await?;
        let last = files
            .iter()
            .filter(|file| file.id.level == level)
            .max_by_key(|file| file.id.max);
        if waiting.len() >= needed && last.is_none_or(|last| is_outdated(last, *every, now_ms)) {
            let groups =
                Vec::from_iter(waiting.chunk_by(|one, next| {
                    !(is_first && is_due(*every, one.unix_ms, next.unix_ms))
                }));
            for group in groups {
                let _memory = buffers
                    .reserve(group.iter().map(|file| file.bytes).sum())
                    .await;
                added.extend(merge_all(store, level, group.to_vec()).await?.1);
            }
            waiting.clear();
        }
        let unlisted = added.iter().filter(|file| file.level.0 + 1 == level.0);
        if waiting.len() + unlisted.count() >= needed {
            next_ms = next_ms.min(next_multiple(*every, now_ms));
        }
    }
    added.retain(|file| file.level == Level(1));
    Ok((added, next_ms))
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

/// Deletes everything that a named database's backup has stored.
///
/// # Errors
///
/// Fails if a request to the destination fails.
pub async fn delete_all(store: &dyn Store) -> Result<(), BackupError> {
    let files = Vec::from_iter(list_files(store).await?.iter().map(|file| file.id));
    delete_files(store, &files).await?;
    // Until now, the notes have kept a restore from returning a wrong state.
    for note in [clock_steps::NOTE, losses::NOTE] {
        // Few backups have them, and a bucket with versions would record each deletion.
        if store.note(note).await?.is_some() {
            store.set_note(note, None).await?;
        }
    }
    store.remove_directories().await
}
