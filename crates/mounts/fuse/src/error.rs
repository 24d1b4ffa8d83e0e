//! The errors of starting and stopping a mount.

use std::io;
use std::path::{Path, PathBuf};

/// The reason why a mount failed. No variant means that data was lost, so a retry is safe.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum MountError {
    /// The marker can't be used.
    #[error(
        "failed to use the marker {}: {cause}; it must be the path that a running node has as its \
         --mount",
        path.display()
    )]
    Marker {
        /// The path of the marker.
        path: PathBuf,
        /// The reason.
        cause: sqlrep_extension::Error,
    },
    /// The application's path, or a file next to it, can't be used.
    #[error("failed to use {}: {cause}", path.display())]
    Path {
        /// The file.
        path: PathBuf,
        /// The reason.
        cause: String,
    },
    /// The database at the application's path stays where it is.
    #[error("failed to move {} into the cluster: {cause}", path.display())]
    MoveIn {
        /// The database.
        path: PathBuf,
        /// The reason.
        cause: String,
    },
    /// The system doesn't let this process use FUSE.
    #[error(
        "failed to mount with FUSE: {0}; /dev/fuse must be readable and writable, a user other \
         than root needs the package fuse3 and a name in /etc/passwd, and a container needs \
         --device /dev/fuse and --cap-add SYS_ADMIN"
    )]
    Fuse(io::Error),
}

impl MountError {
    pub(crate) fn path(path: &Path, cause: impl ToString) -> Self {
        Self::Path {
            path: path.to_owned(),
            cause: cause.to_string(),
        }
    }
}
