//! Finds the manifest and the named databases below the root of a destination.

use crate::error::BackupError;
use crate::owner::Provenance;
use crate::stamp::Stamp;
use crate::store::listing::list_uploads;
use crate::store::{MANIFEST_PATH, Store};
use sqlrep_env::DatabaseId;
use sqlrep_ltx::Txid;
use std::sync::Arc;

/// Returns the path of a named database's backup, relative to the destination.
#[must_use]
pub fn database_path(id: DatabaseId) -> String {
    format!("dbs/{id}")
}

pub(super) fn below(root: &dyn Store, path: &str) -> Result<Arc<dyn Store>, BackupError> {
    root.below(path).ok_or_else(|| BackupError::Unknown {
        what: format!(
            "{} can't hold the backups of several databases",
            root.name()
        ),
    })
}

/// Returns the backup of a named database at the destination `root`.
///
/// # Errors
///
/// Fails if the store is an application's own, which holds only one backup.
pub fn database_store(root: &dyn Store, id: DatabaseId) -> Result<Arc<dyn Store>, BackupError> {
    below(root, &database_path(id))
}

/// Returns the backup of the manifest at the destination `root`, if there is one.
///
/// # Errors
///
/// Fails if a request to the destination fails.
pub async fn find_manifest(root: &dyn Store) -> Result<Option<Arc<dyn Store>>, BackupError> {
    match root.below(MANIFEST_PATH) {
        Some(store) if !list_uploads(&*store).await?.is_empty() => Ok(Some(store)),
        _ => Ok(None),
    }
}

/// Returns the newest transaction of the manifest and its stamp, whose checksum is the
/// [`digest`](super::digest) of the live databases.
///
/// # Errors
///
/// Fails if a request to the destination fails.
pub async fn manifest_stamp(root: &dyn Store) -> Result<Option<(Txid, Stamp)>, BackupError> {
    match find_manifest(root).await? {
        Some(store) => Ok(Provenance::read(&store).await?.stamp),
        None => Ok(None),
    }
}
