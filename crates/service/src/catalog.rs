//! The further databases of a cluster, which are selected by name.
//!
//! This module is internal to sqlrep.

use crate::{
    AdminError, Backup, BackupOptions, ByteStream, Database, FileError, LoadOptions, Loaded,
};
use async_trait::async_trait;
use sqlrep_core::{CatalogError, DatabaseId, ReadError, Retry};
use std::sync::Arc;

/// The name of the database that every cluster has.
pub const DEFAULT_DATABASE: &str = "default";

/// Maximum length of a name in bytes.
const NAME_BYTES_MAX: usize = 255;

/// A client of libSQL drops the last segment of a URL without a trailing slash, so that its
/// protocol version takes the place of the name.
const PROTOCOL_VERSIONS: [&str; 3] = ["v1", "v2", "v3"];

/// An error from finding or changing a database.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DatabaseError {
    /// The cluster has only its default database.
    #[error("this cluster has a single database")]
    Disabled,
    /// The name can't be given to a database.
    #[error("invalid database name: {0}")]
    InvalidName(&'static str),
    /// No database has the name.
    #[error("no such database")]
    NotFound,
    /// The operation isn't possible for the default database.
    #[error("the default database can't be renamed or deleted")]
    Default,
    /// The catalog wasn't changed, or the outcome is unknown.
    #[error(transparent)]
    Change(#[from] CatalogError),
    /// The catalog or the database couldn't be read.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// Copying a large database failed, and no database was created.
    #[error("failed to copy the database: {0}")]
    Copy(FileError),
}

impl DatabaseError {
    /// Returns whether the call may be repeated.
    #[must_use]
    pub const fn retry(&self) -> Retry {
        match self {
            Self::Disabled | Self::InvalidName(_) | Self::NotFound | Self::Default => {
                Retry::Useless
            }
            Self::Change(error) => error.retry(),
            Self::Read(error) => error.retry(),
            Self::Copy(_) => Retry::Safe,
        }
    }
}

/// Checks that a new database can have this name. Names are compared byte by byte.
///
/// # Errors
///
/// Returns [`DatabaseError::InvalidName`], or that the name of the default database is taken.
pub fn check_name(name: &str) -> Result<(), DatabaseError> {
    Err(DatabaseError::InvalidName(match name {
        DEFAULT_DATABASE => return Err(CatalogError::Exists.into()),
        "" => "it is empty",
        _ if name.len() > NAME_BYTES_MAX => "it has more than 255 bytes",
        _ if name.contains(char::is_control) => "it contains a control character",
        "." | ".." => "clients remove it from the path of a URL",
        _ if PROTOCOL_VERSIONS.contains(&name) => {
            "v1, v2 and v3 are reserved for libSQL's protocol"
        }
        _ => return Ok(()),
    }))
}

/// A row of the list of databases.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DatabaseInfo {
    /// The ID, which survives a renaming and is never reused.
    pub id: DatabaseId,
    /// The name, which several deleted databases can share.
    pub name: String,
    /// The size in bytes.
    pub bytes: u64,
    /// The time of the deletion in Unix milliseconds, or `None` for a live database.
    pub deleted_ms: Option<u64>,
}

/// One database. Once a call has reached it, the handle never reaches another one, even if the
/// database loses its name. Calls then fail.
#[async_trait]
pub trait NamedDatabase: Database {
    /// See [`Admin::backup`](crate::Admin::backup).
    async fn backup(&self, options: BackupOptions) -> Result<Backup, FileError>;

    /// See [`Admin::load`](crate::Admin::load).
    async fn load(
        &self,
        file: Box<dyn ByteStream>,
        options: LoadOptions,
    ) -> Result<Loaded, FileError>;
}

/// Finds and changes the databases of a cluster. Every call sees the changes that had completed
/// before it began, on any node.
#[async_trait]
pub trait Catalog: Send + Sync {
    /// Allows further databases, provided that all members support them. This can't be undone.
    async fn enable(&self) -> Result<(), AdminError>;

    /// Returns the live databases by name, beginning with the default one, and then the deleted
    /// ones.
    async fn list(&self) -> Result<Vec<DatabaseInfo>, DatabaseError>;

    /// Returns the live database with this name. An unknown name never means the default database.
    async fn open(&self, name: &str) -> Result<Arc<dyn NamedDatabase>, DatabaseError>;

    /// Creates an empty database.
    async fn create(&self, name: &str) -> Result<DatabaseId, DatabaseError>;

    /// Creates a copy of `source`, which stays writable meanwhile.
    async fn fork(&self, source: &str, name: &str) -> Result<DatabaseId, DatabaseError>;

    /// Renames a database, and ends its open transactions.
    async fn rename(&self, from: &str, to: &str) -> Result<(), DatabaseError>;

    /// Deletes a database, whose contents are kept for 24 hours.
    async fn delete(&self, name: &str) -> Result<DatabaseId, DatabaseError>;

    /// Brings back a deleted database under `name`.
    async fn undelete(&self, id: DatabaseId, name: &str) -> Result<(), DatabaseError>;

    /// Removes the contents of a deleted database now.
    async fn purge(&self, id: DatabaseId) -> Result<(), DatabaseError>;
}
