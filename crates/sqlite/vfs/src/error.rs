//! Connection errors, and the reasons for rejecting a commit.

use sqlrep_env::Retry;
use sqlrep_store::{StoreError, Version};
use std::fmt;
use std::path::PathBuf;

/// An error while opening or configuring a connection.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum VfsError {
    /// The linked SQLite library is unsuitable.
    #[error("the linked SQLite {version} can't be used: {reason}")]
    Engine {
        /// The result of `sqlite3_libversion`.
        version: String,
        /// The problem with the build, and how to fix it.
        reason: String,
    },
    /// SQLite failed to register the VFS.
    #[error("failed to register the VFS of a new connection (SQLite code {code})")]
    Register {
        /// SQLite's result code.
        code: i32,
    },
    /// SQLite failed while the connection was being opened or configured.
    #[error("failed to {operation}: {source}")]
    Sqlite {
        /// The operation that failed.
        operation: &'static str,
        /// SQLite's error.
        source: rusqlite::Error,
    },
    /// The store failed while the connection was being opened or configured.
    #[error("failed to {operation}: {source}")]
    Store {
        /// The operation that failed.
        operation: &'static str,
        /// The store's error.
        source: StoreError,
    },
    /// A loadable extension could not be opened or initialized.
    #[error("failed to load the extension {}: {reason}", path.display())]
    Extension {
        /// The shared library.
        path: PathBuf,
        /// The cause.
        reason: String,
    },
}

impl VfsError {
    /// Returns whether the call can be retried.
    #[must_use]
    pub fn retry(&self) -> Retry {
        match self {
            Self::Engine { .. } | Self::Extension { .. } => Retry::Useless,
            Self::Register { .. } | Self::Sqlite { .. } => Retry::Safe,
            Self::Store { source, .. } => source.retry(),
        }
    }
}

/// The reason why the VFS rejected a commit. SQLite has rolled the transaction back, none of its
/// changes will become visible, and the connection remains usable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Rejection {
    /// The transaction changed more pages than
    /// [`set_transaction_pages_max`](crate::Connection::set_transaction_pages_max) allows. SQLite
    /// reports `SQLITE_FULL`.
    TooLarge {
        /// Number of distinct pages that the transaction changed.
        pages: u64,
        /// The limit.
        pages_max: u32,
    },
    /// Another writer published a version during the transaction. SQLite reports `SQLITE_IOERR`.
    Overtaken {
        /// The version on which the transaction started.
        began_on: Version,
        /// The store's latest version.
        newest: Version,
    },
    /// The store failed to publish the version.
    /// [`take_store_error`](crate::Connection::take_store_error) returns the cause. SQLite reports
    /// `SQLITE_IOERR`.
    StoreFailed,
    /// The transaction would grow the database beyond its size limit. SQLite reports
    /// `SQLITE_FULL`.
    DatabaseFull {
        /// The limit in bytes.
        bytes_max: u64,
    },
}

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TooLarge { pages, pages_max } => write!(
                f,
                "the transaction changes {pages} pages, more than the limit of {pages_max}; split it"
            ),
            Self::Overtaken { began_on, newest } => write!(
                f,
                "the transaction started on version {}, but another writer published version {}",
                began_on.0, newest.0
            ),
            // This message is part of replies, so it must never change.
            Self::DatabaseFull { bytes_max } => write!(
                f,
                "database or disk is full: the size limit of this database is {bytes_max} bytes"
            ),
            Self::StoreFailed => f.write_str("the page store failed to publish the transaction"),
        }
    }
}
