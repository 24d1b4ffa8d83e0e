//! Errors of a mirror.

use sqlrep_env::Retry;
use std::io;
use std::path::PathBuf;

/// The error returned by a [`Source`](crate::Source) that cannot be read.
pub type SourceError = Box<dyn std::error::Error + Send + Sync>;

/// An error from opening or updating a mirror. After an error, readers still see an earlier state.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum MirrorError {
    /// The file cannot be used as a mirror of this cluster.
    #[error("cannot use {} as a mirror: it {what}; the file was not modified. Remove it or choose \
         another path", path.display())]
    Foreign {
        /// The path of the file.
        path: PathBuf,
        /// The reason why the file cannot be used.
        what: String,
    },
    /// Another process is maintaining the mirror.
    #[error("mirror {} is in use by another node; give each node its own mirror file", path.display())]
    Taken {
        /// The path of the mirror.
        path: PathBuf,
    },
    /// The mirror file was moved, removed or replaced while it was open.
    #[error("{} was removed or replaced", path.display())]
    Replaced {
        /// The path of the mirror.
        path: PathBuf,
    },
    /// An I/O error on the mirror or one of its auxiliary files.
    #[error("{}: {source}", path.display())]
    File {
        /// The path of the affected file.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// SQLite returned an error.
    #[error("SQLite failed to access the mirror: {source}")]
    Sqlite {
        /// SQLite's error.
        #[from]
        source: rusqlite::Error,
    },
    /// A page of the source database could not be read.
    #[error("failed to read a database page for the mirror: {source}")]
    Source {
        /// The source's error.
        source: SourceError,
    },
}

impl MirrorError {
    /// Returns whether the operation can be retried. Updates are atomic, so a retry is always safe,
    /// but it is useless until a foreign file has been removed.
    #[must_use]
    pub fn retry(&self) -> Retry {
        match self {
            Self::Foreign { .. } => Retry::Useless,
            _ => Retry::Safe,
        }
    }
}
