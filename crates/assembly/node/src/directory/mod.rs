//! Operations on the data directory of a node that isn't running.

mod checks;
mod identity;
pub(crate) mod leave;

pub(crate) use checks::{check_options, platform};
pub(crate) use identity::{Identity, IdentityWriter};
pub(crate) use leave::REQUEST_FILE;
pub(crate) use sqlrep_host::duties::{DirectoryLock, check_no_data, replace};

use crate::NodeError;
use sqlrep_disk::{Disk, RealDisk};
use std::path::Path;

/// Returns whether the node in `directory` has joined or formed a cluster.
///
/// # Errors
///
/// Fails if the directory or its `identity` file can't be read.
pub fn has_cluster(directory: &Path) -> Result<bool, NodeError> {
    let identity = Identity::load(&RealDisk::read_only(directory)?)?;
    Ok(identity.is_some_and(|identity| identity.cluster.0 != 0))
}

/// Returns whether a node has been started in `directory`.
#[must_use]
pub fn is_used(directory: &Path) -> bool {
    directory.join("identity").exists()
}

/// Deletes the node's identity, logs and database, and leaves all other files in place. If the
/// deletion is interrupted, the next start completes it.
///
/// # Errors
///
/// Fails if the directory is in use or a file can't be deleted.
pub fn discard(directory: &Path) -> Result<(), NodeError> {
    let disk = RealDisk::open(directory)?;
    let _lock = disk.lock()?;
    leave::empty(&disk)
}
