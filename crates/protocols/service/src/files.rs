//! Types for backing up and loading a whole database as a file.

use async_trait::async_trait;
use bytes::Bytes;
use sqlrep_core::{LogIndex, Retry};
use std::time::Duration;

/// A file that is transferred as a stream of chunks.
#[async_trait]
pub trait ByteStream: Send {
    /// Returns the next chunk, or `None` at the end of the file.
    ///
    /// # Errors
    ///
    /// Returns the reason why the stream failed. The chunks received so far are an incomplete file
    /// and must be discarded.
    async fn next(&mut self) -> Result<Option<Bytes>, String>;
}

/// File format of a backup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum BackupFormat {
    /// A SQLite file.
    #[default]
    Sqlite,
    /// SQL text.
    Sql,
}

/// Options for a backup.
#[derive(Clone, Debug)]
pub struct BackupOptions {
    /// File format.
    pub format: BackupFormat,
    /// Tables to include in an SQL dump. An empty list includes all tables.
    pub tables: Vec<String>,
    /// Whether to vacuum the copy, which removes free pages and defragments it. Only for
    /// [`BackupFormat::Sqlite`].
    pub vacuum: bool,
    /// Whether to compress the file with gzip.
    pub compress: bool,
    /// Whether to back up this node's local state without contacting the leader. Otherwise the
    /// backup contains every write that was acknowledged before the call.
    pub local: bool,
    /// Maximum time to wait for this node to apply those writes.
    pub wait_max: Duration,
}

/// A backup of one committed state of the database.
pub struct Backup {
    /// Index of the last log entry that the backup includes.
    pub index: LogIndex,
    /// Size of the file in bytes, if it is known in advance.
    pub bytes: Option<u64>,
    /// Contents of the file.
    pub pieces: Box<dyn ByteStream>,
}

/// Options for loading a database.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LoadOptions {
    /// Accept only a SQLite file, and reject SQL text.
    pub only_file: bool,
    /// Load only if the database has never been written to.
    pub only_if_empty: bool,
    /// The client that has sent the file.
    pub caller: crate::monitor::Caller,
}

/// The result of a successful load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Loaded {
    /// Index of the log entry at which the loaded data became visible.
    pub index: LogIndex,
    /// Number of statements executed. `None` for a SQLite file, which replaces the database.
    pub statements: Option<u64>,
}

/// An error from backing up or loading a database.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FileError {
    /// The file or the options are invalid. The message gives the location and the reason.
    #[error("{0}")]
    Input(String),
    /// A statement in the SQL text failed, and the load was rolled back. The message gives the line
    /// and the reason.
    #[error("{0}")]
    Statement(String),
    /// Another load is in progress on this node.
    #[error("another database is being loaded; retry when that load has finished")]
    Busy,
    /// There is no leader, or this node is out of service.
    #[error("leader not found")]
    NoLeader,
    /// The database was modified while SQL text was being loaded into it.
    #[error(
        "the database was written to while the SQL text was being loaded, so the load was rolled \
         back; retry when there are no other writes"
    )]
    Conflict,
    /// The operation failed without changing the database.
    #[error("{0}")]
    Failed(String),
    /// The load may or may not have taken effect.
    #[error("the outcome of the database load is unknown: {0}")]
    Unknown(String),
}

impl FileError {
    /// Returns whether the call can be retried.
    #[must_use]
    pub const fn retry(&self) -> Retry {
        match self {
            Self::Input(_) | Self::Statement(_) => Retry::Useless,
            Self::Busy | Self::NoLeader | Self::Conflict | Self::Failed(_) => Retry::Safe,
            Self::Unknown(_) => Retry::Ambiguous,
        }
    }
}
