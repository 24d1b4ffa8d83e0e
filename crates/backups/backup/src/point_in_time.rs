//! What the times in a backup say about a restore to a point in time.

use crate::clock_steps::{ClockStep, SKEW_MAX_MS, format_time};
use crate::error::BackupError;
use crate::headers::listed_header;
use crate::plan::Plan;
use crate::store::Store;
use crate::store::listing::list_files;
use crate::time_search::files_before;

impl Plan {
    /// Returns whether a backup has no readable file from before `unix_ms`.
    pub async fn has_nothing_before(store: &dyn Store, unix_ms: i64) -> Result<bool, BackupError> {
        let files = list_files(store).await?;
        Ok(files_before(store, &files, unix_ms).await?.is_empty())
    }

    /// Returns the time of the state that this plan restores, in milliseconds since 1970.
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
