//! Selects the files for a restore to a point in time.

use crate::clock_steps::{ClockStep, format_time};
use crate::error::BackupError;
use crate::headers::listed_header;
use crate::store::listing::is_snapshot;
use crate::store::{Level, MANIFEST_PATH, Store, StoredFile};

/// Returns the files up to the newest one whose header has a time before `unix_ms`. Fails if a
/// wrong clock has made that time ambiguous.
pub(crate) async fn files_before(
    store: &dyn Store,
    files: &[StoredFile],
    unix_ms: i64,
) -> Result<Vec<StoredFile>, BackupError> {
    let steps = ClockStep::read(store).await?;
    // Times ascend within each period between two steps.
    let mut periods = vec![Vec::new(); steps.len() + 1];
    for file in files {
        periods[steps.partition_point(|step| step.last < file.id.max)].push(*file);
    }
    let (mut selected, mut older) = (0, Vec::new());
    let newest = |files: &[StoredFile]| files.iter().max_by_key(|file| file.id.max).copied();
    for (period, files) in periods.iter().enumerate() {
        let found = search(store, files, unix_ms).await?;
        let Some(second) = newest(&found) else {
            continue;
        };
        if let Some(first) = newest(&older)
            && let Some(step) = steps[selected..period]
                .iter()
                .find(|step| step.from_ms >= unix_ms)
        {
            let (first, second) = (
                describe(store, first).await?,
                describe(store, second).await?,
            );
            let what = format!(
                "{}: that time is ambiguous, because {step}; use {second} if the clock was ahead \
                 until then, or {first} if it was behind afterwards",
                store.name()
            );
            return Err(BackupError::Unknown { what });
        }
        (selected, older) = (period, found);
    }
    older.extend(periods[..selected].concat());
    Ok(older)
}

/// Returns the option that selects the state at the end of `file`, and its time.
pub(crate) async fn describe(store: &dyn Store, file: StoredFile) -> Result<String, BackupError> {
    let unix_ms = listed_header(store, &file).await?.unix_ms;
    // `--txid` counts the transactions of a database, so only a time selects one of the manifest.
    if store.name().ends_with(MANIFEST_PATH) {
        let just_after = format_time(unix_ms.saturating_add(1));
        return Ok(format!("--timestamp {just_after}"));
    }
    Ok(format!("--txid {} ({})", file.id.max, format_time(unix_ms)))
}

/// Returns the files of one period that are older than `unix_ms`, by a search of each level. It
/// omits the changes that the newest such snapshot covers, whose key may have been retired.
async fn search(
    store: &dyn Store,
    files: &[StoredFile],
    unix_ms: i64,
) -> Result<Vec<StoredFile>, BackupError> {
    let (mut older, mut base) = (Vec::new(), None);
    let mut levels = Vec::from_iter(files.chunk_by(|one, other| one.id.level == other.id.level));
    levels.sort_by_key(|level| level[0].id.level != Level::SNAPSHOTS);
    for level in levels {
        let mut level = level.to_vec();
        level.retain(|file| Some(file.id.max) > base);
        level.sort_unstable_by_key(|file| file.id.max);
        let (mut low, mut high) = (0, level.len());
        while low < high {
            // Snapshots are written in the background, so one of them can have a future time that
            // the writer of the changes never saw. It would mislead a binary search.
            let next = match level[low].id.level {
                Level::SNAPSHOTS => high - 1,
                _ => usize::midpoint(low, high),
            };
            match listed_header(store, &level[next]).await {
                Ok(header) if header.unix_ms < unix_ms => low = next + 1,
                Ok(_) => high = next,
                // If the restore needs this file, the plan reports it.
                Err(BackupError::Damaged { .. }) => {
                    level.remove(next);
                    high -= 1;
                }
                Err(error) => return Err(error),
            }
        }
        older.extend_from_slice(&level[..low]);
        if let Some(snapshot) = older.last().filter(|file| is_snapshot(file.id)) {
            base = Some(snapshot.id.max);
        }
    }
    Ok(older)
}
