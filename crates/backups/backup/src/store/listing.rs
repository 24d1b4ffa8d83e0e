//! Lists the files of a backup.

use super::{FileId, Level, Store, StoredFile};
use crate::error::BackupError;
use sqlrep_ltx::Txid;
use std::cmp::Reverse;

/// Lists all files of a backup, ordered by level.
///
/// # Errors
///
/// Fails if a request to the destination fails.
pub async fn list_files(store: &dyn Store) -> Result<Vec<StoredFile>, BackupError> {
    if let Some(files) = store.list_all().await? {
        return Ok(files);
    }
    let lists = Level::all().map(|level| store.list(level));
    let lists = futures_util::future::try_join_all(lists).await?;
    Ok(lists.concat())
}

/// Lists level 0 and the snapshots. Every new transaction appears in one of them.
pub async fn list_uploads(store: &dyn Store) -> Result<Vec<StoredFile>, BackupError> {
    let lists = tokio::try_join!(store.list(Level::CHANGES), store.list(Level::SNAPSHOTS))?;
    Ok([lists.0, lists.1].concat())
}

/// Returns the file that ends with the newest transaction, or `None` if the backup is empty. The
/// lowest level is preferred, because the header of a level 0 file records its origin.
pub(crate) async fn newest(store: &dyn Store) -> Result<Option<FileId>, BackupError> {
    let files = list_files(store).await?;
    let ids = files.into_iter().map(|file| file.id);
    Ok(ids.max_by_key(|id| (id.max, Reverse(id.level))))
}

pub(crate) fn is_snapshot(file: FileId) -> bool {
    file.level == Level::SNAPSHOTS && file.min == Txid(1)
}

/// Removes each file whose transaction range is contained in that of another file. The result is
/// sorted by both first and last transaction. Ranges can overlap when two nodes of a cluster have
/// uploaded files.
pub(crate) fn remove_contained(mut files: Vec<StoredFile>) -> Vec<StoredFile> {
    files.sort_unstable_by_key(|file| (file.id.max, Reverse(file.id.min)));
    let mut first = Txid(u64::MAX);
    let mut kept: Vec<StoredFile> = files.into_iter().rev().collect();
    kept.retain(|file| {
        let extends_range = file.id.min < first;
        first = first.min(file.id.min);
        extends_range
    });
    kept.reverse();
    kept
}
