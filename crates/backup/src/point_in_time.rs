//! Selects the files for a restore to a point in time.

use crate::clock_steps::{ClockStep, SKEW_MAX_MS, format_time};
use crate::error::BackupError;
use crate::plan::{Plan, is_snapshot, list_files, listed_header};
use crate::store::{Level, Store, StoredFile};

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

async fn describe(store: &dyn Store, file: StoredFile) -> Result<String, BackupError> {
    let time = format_time(listed_header(store, &file).await?.unix_ms);
    Ok(format!("--txid {} ({time})", file.id.max))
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

impl Plan {
    /// Returns whether a backup has no readable file from before `unix_ms`.
    #[doc(hidden)]
    pub async fn has_nothing_before(store: &dyn Store, unix_ms: i64) -> Result<bool, BackupError> {
        let files = list_files(store).await?;
        Ok(files_before(store, &files, unix_ms).await?.is_empty())
    }

    /// Returns the time of the state that this plan restores, in milliseconds since 1970.
    #[doc(hidden)]
    pub async fn unix_ms(&self, store: &dyn Store) -> Result<i64, BackupError> {
        let last = self.files.last().ok_or_else(|| BackupError::Empty {
            place: store.name(),
        })?;
        Ok(listed_header(store, last).await?.unix_ms)
    }

    /// Returns a warning if a wrong clock may have affected this plan, which was selected by time.
    ///
    /// # Errors
    ///
    /// Fails if a request to the destination fails.
    #[doc(hidden)]
    pub async fn clock_warning(
        &self,
        store: &dyn Store,
        now_ms: u64,
    ) -> Result<Option<String>, BackupError> {
        const EFFECT: &str = "so the selected state may not be the one from the requested time";
        let files = list_files(store).await?;
        let later = files.iter().filter(|file| file.id.max > self.txid);
        if let Some(next) = later.min_by_key(|file| file.id.max) {
            // An object store lists the time of the upload by its own clock.
            let stored_ms = next.unix_ms.min(now_ms.cast_signed());
            match listed_header(store, next).await {
                Ok(header) if header.unix_ms.saturating_sub(stored_ms) > SKEW_MAX_MS => {
                    let (txid, time) = (header.max, format_time(header.unix_ms));
                    return Ok(Some(format!(
                        "transaction {txid} was dated {time} by a clock that was ahead, {EFFECT}"
                    )));
                }
                // The plan doesn't need this file.
                Ok(_) | Err(BackupError::Damaged { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        // Nothing records for how long the clock was wrong before or after a step.
        let step = ClockStep::read(store).await?.pop();
        let step = step.filter(|step| files.iter().any(|file| file.id.max <= step.last));
        Ok(step.map(|step| format!("{step}, {EFFECT}")))
    }
}
