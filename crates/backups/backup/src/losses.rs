//! Records that the newest files of a cluster's backup were lost.
//!
//! A cluster's files skip or span transaction numbers, so the next one after such a loss would hide
//! it, and a restore to a lost point would return an earlier state.
//!
//! The note is a JSON array with the first and the last known transaction of each loss, such as
//! `[23,25]`. It is written before the loss is repaired.

use crate::error::BackupError;
use crate::store::listing::{list_files, newest};
use crate::store::{FileId, Level, Store};
use sqlrep_ltx::Txid;
use std::collections::BTreeSet;

pub(crate) const NOTE: &str = "sqlrep-lost";

/// Maximum number of transactions in the note. The oldest are dropped first.
const LOSSES_MAX: usize = 1024;

/// Returns the first and the last known transaction of each recorded loss.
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

/// Records a loss if the backup no longer reaches the transaction `stored`.
///
/// # Errors
///
/// Fails if a request to the destination fails.
pub async fn record_if_lost(store: &dyn Store, stored: Txid) -> Result<(), BackupError> {
    if stored > Txid(0) {
        let kept = newest(store).await?.map_or(Txid(0), |file| file.max);
        if kept < stored {
            record(store, kept, stored).await?;
        }
    }
    Ok(())
}

/// Deletes a damaged file, which is a loss unless another file has its last changes.
///
/// # Errors
///
/// Fails if a request to the destination fails.
pub async fn delete_damaged(store: &dyn Store, file: FileId) -> Result<(), BackupError> {
    let others = list_files(store).await?.into_iter().map(|other| other.id);
    let is_later = |other: &FileId| match other.level {
        Level::SNAPSHOTS => other.max > file.max,
        _ => other.min > file.max,
    };
    let others = others.filter(|other| *other != file && !is_later(other));
    let kept = others.map(|other| other.max).max().unwrap_or_default();
    if kept < file.max {
        record(store, kept, file.max).await?;
    }
    store.delete(file).await
}

/// Records that the files after the transaction `kept` are lost, at least up to `last`. It must be
/// called before the backup is continued.
///
/// # Errors
///
/// Fails if a request to the destination fails.
pub async fn record(store: &dyn Store, kept: Txid, last: Txid) -> Result<(), BackupError> {
    let mut losses = match read(store).await {
        // The repair must continue, and the damaged note already makes such restores fail.
        Err(BackupError::Unknown { .. }) => return Ok(()),
        losses => losses?,
    };
    // The last one keeps the gap visible if only the first files are put back.
    let known = losses.len();
    losses.extend([kept.next().0, last.max(kept.next()).0]);
    if losses.len() == known {
        return Ok(());
    }
    while losses.len() > LOSSES_MAX {
        losses.pop_first();
    }
    let text = serde_json::json!(losses).to_string();
    store.set_note(NOTE, Some(text.into())).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::DirectoryStore;

    #[tokio::test]
    async fn a_full_note_drops_its_oldest_losses() {
        let directory = tempfile::tempdir().unwrap();
        let store = DirectoryStore::new(directory.path().to_owned());
        let full = serde_json::json!(Vec::from_iter(1..=LOSSES_MAX)).to_string();
        store.set_note(NOTE, Some(full.into())).await.unwrap();
        record(&store, Txid(5000), Txid(6000)).await.unwrap();
        let expected = (3..=LOSSES_MAX as u64).chain([5001, 6000]).collect();
        assert_eq!(read(&store).await.unwrap(), expected);
    }
}
