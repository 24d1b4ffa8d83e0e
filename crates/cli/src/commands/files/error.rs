//! The errors of a file transfer.

use crate::client::ClientError;
use sqlrep_backup::BackupError;
use std::io;
use std::path::Path;

/// The reason why a file transfer failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FileError {
    #[error("{file}: {source}")]
    File { file: String, source: io::Error },
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error(transparent)]
    Backup(#[from] BackupError),
}

pub(super) fn file_error(path: &Path) -> impl Fn(io::Error) -> FileError {
    let file = path.display().to_string();
    move |source| FileError::File {
        file: file.clone(),
        source,
    }
}
