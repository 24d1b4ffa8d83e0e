//! Finds out whether a backup still needs a key that is being replaced.

use crate::error::BackupError;
use crate::{Plan, Store, StoredFile, list_files};

/// Returns the key that encrypts, if it is meant to replace other keys of the store.
#[must_use]
pub fn target(store: &dyn Store) -> Option<String> {
    let state = store.keyring()?.state();
    (state.all.len() > 1 && !state.is_waiting()).then_some(state.encrypting)
}

/// Returns whether a backup needs a snapshot, with a new TXID, to get away from an old key.
///
/// # Errors
///
/// Fails if a request to the destination fails.
pub async fn has_old_key(store: &dyn Store) -> Result<bool, BackupError> {
    has_old_key_in(store, &list_files(store).await?).await
}

/// Examines the base, and the newest files, from which a writer continues. If there are files
/// between them, the database has changed, and gets a periodic snapshot anyway.
pub(crate) async fn has_old_key_in(
    store: &dyn Store,
    files: &[StoredFile],
) -> Result<bool, BackupError> {
    let (Some(keyring), Some(target)) = (store.keyring(), target(store)) else {
        return Ok(false);
    };
    let plan = Plan::longest(files);
    for file in files {
        if (plan.files.first() == Some(file) || file.id.max == plan.txid)
            && keyring.key_of(*file).await?.as_ref() != Some(&target)
        {
            return Ok(true);
        }
    }
    Ok(false)
}
