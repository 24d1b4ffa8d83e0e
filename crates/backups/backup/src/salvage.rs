//! Restores what is left of an incomplete backup.

use crate::clock_steps::format_time;
use crate::error::BackupError;
use crate::plan::Plan;
use crate::restore::{Restored, restore};
use crate::store::listing::list_files;
use crate::store::{Store, StoredFile};
use sqlrep_env::Retry;
use std::path::Path;
use std::sync::Arc;

/// The end of an error about incomplete databases.
pub const ADVICE: &str = "if there is no complete copy of the backup, add --restore-incomplete \
    to accept the loss: each database then gets its last intact state, or is omitted";

/// Returns whether files are lost or damaged. An outage or a wrong key is no reason to lose data.
#[must_use]
pub fn is_loss(error: &BackupError) -> bool {
    matches!(
        error,
        BackupError::Missing { .. } | BackupError::Damaged { .. }
    ) && error.retry() != Retry::Safe
}

/// Passes ever shorter plans to `read` until one has no damaged file.
pub(crate) async fn read_last_intact<T, F: Future<Output = Result<T, BackupError>>>(
    store: &dyn Store,
    read: impl Fn(Plan) -> F,
) -> Result<Option<T>, BackupError> {
    let mut files = list_files(store).await?;
    loop {
        let plan = Plan::longest(&files);
        if plan.files.is_empty() {
            return Ok(None);
        }
        let error = match read(plan).await {
            Err(error) if is_loss(&error) => error,
            result => return result.map(Some),
        };
        let is_cause = |listed: &StoredFile| {
            let name = format!("{} of {}", listed.id, store.name());
            matches!(&error, BackupError::Damaged { file, .. } if *file == name)
        };
        let damaged = files.iter().position(is_cause);
        files.remove(damaged.ok_or(error)?);
    }
}

/// Restores the last intact state of the database `name`, whose newest state has failed with
/// `cause`, and logs the loss. Returns `None` if no state is left.
///
/// # Errors
///
/// Fails as [`restore`], except for missing and damaged files.
pub async fn restore_last_intact(
    store: &Arc<dyn Store>,
    to: &Path,
    name: &str,
    cause: &BackupError,
) -> Result<Option<Restored>, BackupError> {
    let read = |plan| restore(store.clone(), plan, to.to_owned());
    let restored = read_last_intact(&**store, read).await?;
    match restored.as_ref().map(|it| format_time(it.unix_ms)) {
        Some(time) => tracing::warn!(%cause, "the database {name:?} is restored as of {time}"),
        None => tracing::warn!(%cause, "the database {name:?} is lost: it has no intact state"),
    }
    Ok(restored)
}
