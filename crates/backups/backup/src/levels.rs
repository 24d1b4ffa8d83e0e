//! Compaction and retention: merges files into higher levels, and deletes the files that no restore
//! inside the retention window needs.

use crate::clock_steps::ClockStep;
use crate::error::BackupError;
use crate::headers::listed_header;
use crate::monitor::verify;
use crate::store::listing::remove_contained;
use crate::store::{FileId, Level, Store, StoredFile};
use crate::writer;
use futures_util::future::try_join_all;
use sqlrep_ltx::Txid;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of files in one merge. Each input buffers a few chunks in memory.
const FILES_MAX: usize = 64;

/// Maximum number of files of one backup that are deleted at once.
const DELETIONS_MAX: usize = 8;

/// Delay before a snapshot is examined again that is old by its listed time, but not by its header.
const DOUBTFUL_AGE_DELAY_MS: i64 = 3_600_000;

/// The compaction schedule and retention policy of a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Levels {
    /// Compaction interval of each level, starting with level 1.
    pub merge: Vec<Duration>,
    /// Interval between two snapshots of the whole database.
    pub snapshot: Duration,
    /// The retention window: how far back a state can be restored.
    pub keep: Duration,
    /// Retention period of level 0 files that have been compacted.
    pub keep_changes: Duration,
    /// Whether expired files are deleted.
    pub delete: bool,
}

impl Default for Levels {
    fn default() -> Self {
        let minutes = |minutes: u64| Duration::from_secs(minutes * 60);
        Self {
            merge: vec![Duration::from_secs(30), minutes(5), minutes(60)],
            snapshot: minutes(24 * 60),
            keep: minutes(24 * 60),
            keep_changes: minutes(5),
            delete: true,
        }
    }
}

/// Returns whether a multiple of `every` lies after `last_ms` and at or before `now_ms`. Times are
/// in milliseconds since 1970, so all writers follow the same schedule.
#[must_use]
pub fn is_due(every: Duration, last_ms: i64, now_ms: i64) -> bool {
    let every = i64::try_from(every.as_millis()).unwrap_or(i64::MAX).max(1);
    now_ms.div_euclid(every) > last_ms.div_euclid(every)
}

/// Compacts the level below `level` into `level`. Only files that are newer than the last file in
/// `level` are merged. Returns the number of files merged.
///
/// # Errors
///
/// Fails if a file is damaged or missing, or if a request to the destination fails.
pub async fn compact(store: &Arc<dyn Store>, level: Level) -> Result<usize, BackupError> {
    let files = unmerged(Listing::Live(&**store), level).await?;
    Ok(merge_all(store, level, files).await?.0)
}

/// Where maintenance gets the files of a level from.
#[derive(Clone, Copy)]
pub(crate) enum Listing<'a> {
    /// A request for each level that is needed.
    Live(&'a dyn Store),
    /// An earlier listing of all levels.
    Known(&'a [StoredFile]),
}

impl Listing<'_> {
    async fn list(self, level: Level) -> Result<Vec<StoredFile>, BackupError> {
        match self {
            Self::Live(store) => store.list(level).await,
            Self::Known(files) => Ok(files
                .iter()
                .filter(|file| file.id.level == level)
                .copied()
                .collect()),
        }
    }
}

/// Returns the files that a compaction into `level` has to merge.
pub(crate) async fn unmerged(
    listing: Listing<'_>,
    level: Level,
) -> Result<Vec<StoredFile>, BackupError> {
    let own = listing.list(level).await?;
    let last = own.iter().map(|file| file.id.max).max().unwrap_or_default();
    let mut files = listing.list(Level(level.0 - 1)).await?;
    files.retain(|file| file.id.max > last);
    // Skip an initial copy of the whole database if a snapshot already contains it, so that it
    // isn't copied into every level.
    files.sort_unstable_by_key(|file| file.id.max);
    if let Some(first) = files.first().filter(|first| first.id.min == Txid(1)) {
        let snapshots = listing.list(Level::SNAPSHOTS).await?;
        if snapshots.iter().any(|file| file.id.max == first.id.max) {
            files.remove(0);
        }
    }
    Ok(remove_contained(files))
}

/// Merges `files` into `level`. Returns the number of files merged, and the new files.
pub(crate) async fn merge_all(
    store: &Arc<dyn Store>,
    level: Level,
    mut files: Vec<StoredFile>,
) -> Result<(usize, Vec<FileId>), BackupError> {
    let (mut merged, mut added) = (0, Vec::new());
    while merged < files.len() {
        // Never merge across a gap: the files after it continue from a newer snapshot.
        let mut runs = files[merged..].chunk_by(|one, next| next.id.min <= one.id.max.next());
        let run = runs.next().unwrap_or_default();
        let batch = run[..run.len().min(FILES_MAX)].to_vec();
        match merge(store, level, batch.clone()).await {
            Ok(file) => {
                merged += batch.len();
                added.extend(file);
            }
            Err(error @ (BackupError::Damaged { .. } | BackupError::Key { .. })) => {
                let damaged = find_superseded_damage(store, &batch).await?.ok_or(error)?;
                files.retain(|file| file.id != damaged);
            }
            Err(error) => return Err(error),
        }
    }
    Ok((merged, added))
}

/// Finds a damaged file among `files` that a snapshot has made unnecessary. Compaction skips such
/// a file; otherwise it would block its level forever. So would a file of a retired key.
async fn find_superseded_damage(
    store: &Arc<dyn Store>,
    files: &[StoredFile],
) -> Result<Option<FileId>, BackupError> {
    let snapshots = store.list(Level::SNAPSHOTS).await?;
    let Some(newest) = snapshots.last() else {
        return Ok(None);
    };
    for file in files.iter().filter(|file| file.id.max <= newest.id.max) {
        match verify(store, *file).await {
            Err(BackupError::Damaged { .. }) => return Ok(Some(file.id)),
            // If the snapshot can't be read either, the key is wrong.
            Err(BackupError::Key { .. }) => {
                return listed_header(&**store, newest).await.map(|_| Some(file.id));
            }
            verified => verified?,
        }
    }
    Ok(None)
}

async fn merge(
    store: &Arc<dyn Store>,
    level: Level,
    files: Vec<StoredFile>,
) -> Result<Option<FileId>, BackupError> {
    let (Some(first), Some(newest)) = (files.first(), files.last()) else {
        return Ok(None);
    };
    let id = FileId {
        level,
        min: first.id.min,
        max: newest.id.max,
    };
    let unix_ms = listed_header(&**store, newest).await?.unix_ms;
    let from = store.clone();
    let merge = move |to| writer::merge(to, &from, &files);
    // If the file already exists, it contains the same transactions.
    writer::put(&**store, id, unix_ms, false, merge)
        .await
        .map(|_| Some(id))
}

/// Deletes the files that no restore inside the retention window needs, and returns their number.
///
/// # Errors
///
/// Fails if a request to the destination fails.
pub async fn expire(store: &dyn Store, levels: &Levels, now_ms: i64) -> Result<usize, BackupError> {
    Ok(delete_expired(store, levels, now_ms).await?.files.len())
}

/// The result of a search for expired files.
pub(crate) struct Expiry {
    /// The deleted files.
    pub(crate) files: BTreeSet<FileId>,
    /// The time of the next search if no file is added, in milliseconds since 1970.
    pub(crate) next_ms: i64,
}

pub(crate) async fn delete_expired(
    store: &dyn Store,
    levels: &Levels,
    now_ms: i64,
) -> Result<Expiry, BackupError> {
    delete_expired_of(store, Listing::Live(store), &[], levels, now_ms).await
}

/// Like [`delete_expired`]. `added` has the level 1 files that `listing` lacks.
pub(crate) async fn delete_expired_of(
    store: &dyn Store,
    listing: Listing<'_>,
    added: &[FileId],
    levels: &Levels,
    now_ms: i64,
) -> Result<Expiry, BackupError> {
    if !levels.delete {
        let (files, next_ms) = (BTreeSet::new(), i64::MAX);
        return Ok(Expiry { files, next_ms });
    }
    let snapshots = listing.list(Level::SNAPSHOTS).await?;
    let expired = expired_snapshots(store, &snapshots, levels.keep, now_ms).await?;
    let mut merged = added.to_vec();
    merged.extend(listing.list(Level(1)).await?.iter().map(|file| file.id));
    let changes = listing.list(Level::CHANGES).await?;
    let mut old = old_changes(&changes, merged, &snapshots, levels, now_ms);
    if let Some(last) = expired.last() {
        old.extend(expired.iter().map(|file| file.id));
        // A restore in progress may still read the files that follow the last expired snapshot.
        for level in (1..Level::SNAPSHOTS.0).map(Level) {
            let files = listing.list(level).await?;
            let before = files.iter().filter(|file| file.id.max < last.id.max);
            old.extend(before.map(|file| file.id));
        }
    }
    delete_files(store, &old).await?;
    let next_ms = match expired {
        [] => next_expiry(&changes, &snapshots, levels, now_ms),
        // The new base may make more level 0 files unnecessary.
        _ => now_ms,
    };
    let files = old.into_iter().collect();
    Ok(Expiry { files, next_ms })
}

/// Deletes files, one level after the other.
pub(crate) async fn delete_files(store: &dyn Store, files: &[FileId]) -> Result<(), BackupError> {
    let levels = Vec::from_iter(files.chunk_by(|one, next| one.level == next.level));
    for level in levels {
        for batch in level.chunks(DELETIONS_MAX) {
            try_join_all(batch.iter().map(|file| store.delete(*file))).await?;
        }
    }
    Ok(())
}

/// Returns the next time at which a snapshot leaves the retention window, or all level 0 files but
/// the newest have expired. Those files are deleted together, because each search costs requests.
fn next_expiry(
    changes: &[StoredFile],
    snapshots: &[StoredFile],
    levels: &Levels,
    now_ms: i64,
) -> i64 {
    let end = |file: &StoredFile, keep: Duration| {
        let keep_ms = i64::try_from(keep.as_millis()).unwrap_or(i64::MAX);
        file.unix_ms.saturating_add(keep_ms).saturating_add(1)
    };
    let change = changes.iter().nth_back(1);
    let change = change.map(|file| end(file, levels.keep_changes));
    let snapshots = snapshots.iter().map(|file| end(file, levels.keep));
    let is_doubtful = snapshots.clone().skip(1).any(|end_ms| end_ms <= now_ms);
    let retry = is_doubtful.then(|| now_ms.saturating_add(DOUBTFUL_AGE_DELAY_MS));
    let times = snapshots.chain(change).chain(retry);
    times.filter(|at| *at > now_ms).min().unwrap_or(i64::MAX)
}

/// Returns the snapshots that precede the base of the retention window. The base is the newest
/// snapshot from before the window: every state up to the next snapshot is restored from it.
async fn expired_snapshots<'a>(
    store: &dyn Store,
    snapshots: &'a [StoredFile],
    keep: Duration,
    now_ms: i64,
) -> Result<&'a [StoredFile], BackupError> {
    for (position, base) in snapshots.iter().enumerate().skip(1).rev() {
        if !is_older(base.unix_ms, keep, now_ms) {
            continue;
        }
        // Restores use the time in the header, which may differ from the listed time.
        match listed_header(store, base).await {
            Ok(header) if is_older(header.unix_ms, keep, now_ms) => {
                // A snapshot from a clock that was behind is younger than its time says.
                let is_recent = |step: &ClockStep| {
                    step.last < base.id.max
                        && step.from_ms <= now_ms
                        && !is_older(step.from_ms, keep, now_ms)
                };
                if !ClockStep::read(store).await?.iter().any(is_recent) {
                    return Ok(&snapshots[..position]);
                }
            }
            Ok(_) | Err(BackupError::Damaged { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(&[])
}

/// Returns the expired level 0 files that other files have superseded. The newest file is kept
/// regardless of its age, because the next writer continues from it.
fn old_changes(
    changes: &[StoredFile],
    mut merged: Vec<FileId>,
    snapshots: &[StoredFile],
    levels: &Levels,
    now_ms: i64,
) -> Vec<FileId> {
    merged.sort_unstable_by_key(|file| file.max);
    // No restore inside the retention window needs a file from before this snapshot.
    let base = snapshots.first();
    let base = base.filter(|base| is_older(base.unix_ms, levels.keep, now_ms));
    let is_replaced = |file: &&StoredFile| {
        let max = file.id.max;
        let next = merged.partition_point(|merged| merged.max < max);
        merged.get(next).is_some_and(|next| next.min <= max)
            || !merged.is_empty() && snapshots.iter().any(|snapshot| snapshot.id.max == max)
            || base.is_some_and(|base| max < base.id.max)
    };
    let kept = changes.len().saturating_sub(1);
    // A file with a future time expires together with the next file that is old enough.
    let is_old = |file: &StoredFile| is_older(file.unix_ms, levels.keep_changes, now_ms);
    let recent = changes[..kept]
        .iter()
        .position(|file| !is_old(file) && file.unix_ms <= now_ms);
    let last = changes[..recent.unwrap_or(kept)].iter().rposition(is_old);
    let (old, remaining) = changes.split_at(last.map_or(0, |last| last + 1));
    // A transaction inside a merged range is restored from all earlier files of that range.
    let needed = remaining.first().and_then(|first| {
        let mut ranges = merged.iter().map(|file| file.min..file.max);
        ranges.find(|range| range.contains(&first.id.max))
    });
    let is_needed = |max| needed.as_ref().is_some_and(|range| range.contains(&max));
    let old = old.iter().filter(|file| !is_needed(file.id.max));
    old.filter(is_replaced).map(|file| file.id).collect()
}

fn is_older(unix_ms: i64, keep: Duration, now_ms: i64) -> bool {
    let age = now_ms.saturating_sub(unix_ms);
    u128::try_from(age).is_ok_and(|age| age > keep.as_millis())
}
