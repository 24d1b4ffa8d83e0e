//! Records that the newest files of a cluster's backup were lost.
//!
//! A cluster's snapshots skip transaction numbers, so the one that repairs such a loss would also
//! hide it, and a restore to a lost point would return an earlier state.

use crate::error::BackupError;
use crate::plan::newest;
use crate::store::Store;
use sqlrep_ltx::Txid;
use std::collections::BTreeSet;

const NOTE: &str = "sqlrep-lost";

/// Maximum number of losses in the note. The oldest are dropped first.
const LOSSES_MAX: usize = 1024;

/// Returns the last transaction of each recorded loss.
pub(crate) async fn read(store: &dyn Store) -> Result<BTreeSet<u64>, BackupError> {
    let Some(note) = store.note(NOTE).await? else {
        return Ok(BTreeSet::new());
    };
    serde_json::from_slice(&note).map_err(|_| BackupError::Unknown {
        what: format!(
            "{NOTE} of {} is damaged, so a gap in the backup may go unnoticed; restore with \
             --txid, or delete that file",
            store.name()
        ),
    })
}

/// Records a loss if the backup no longer reaches the transaction `stored`. It must be called
/// before the repair.
///
/// # Errors
///
/// Fails if a request to the destination fails.
pub async fn record_if_lost(store: &dyn Store, stored: Txid) -> Result<(), BackupError> {
    if newest(store)
        .await?
        .map(|file| file.max)
        .unwrap_or_default()
        >= stored
    {
        return Ok(());
    }
    let mut losses = match read(store).await {
        // The repair must continue, and the damaged note already makes such restores fail.
        Err(BackupError::Unknown { .. }) => return Ok(()),
        losses => losses?,
    };
    losses.insert(stored.0);
    if losses.len() > LOSSES_MAX {
        losses.pop_first();
    }
    let text = serde_json::json!(losses).to_string();
    store.set_note(NOTE, Some(text.into())).await
}
