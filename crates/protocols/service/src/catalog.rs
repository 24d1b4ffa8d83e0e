//! The named databases of a cluster, which are selected by name.

mod handle;

pub use handle::{DatabaseAdmin, Handle, Handles};

use crate::{AdminError, Database, FileError};
use async_trait::async_trait;
use sqlrep_core::{CatalogError, DatabaseId, DatabaseRow, ReadError, Retry};
use std::io::Read;
use std::sync::Arc;
use std::time::Duration;

/// The name of the database that every cluster has.
pub const DEFAULT_DATABASE: &str = DatabaseId::DEFAULT_NAME;

/// What the number that the log, manifests and HTTP call a database's size limit stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Allowance {
    /// The database can grow to this many bytes, or without a limit if that is 0.
    Bytes(u64),
    /// The database only reserves its name for an import.
    Reservation,
}

impl Allowance {
    /// Nothing fits into this limit, and users have no reason to choose it.
    const RESERVED: u64 = 7;

    /// Interprets a stored or transmitted limit.
    #[must_use]
    pub const fn decode(bytes_max: u64) -> Self {
        match bytes_max {
            Self::RESERVED => Self::Reservation,
            bytes => Self::Bytes(bytes),
        }
    }

    /// Returns the limit to store or transmit.
    #[must_use]
    pub const fn encode(self) -> u64 {
        match self {
            Self::Bytes(bytes) => bytes,
            Self::Reservation => Self::RESERVED,
        }
    }
}

/// Returns whether a row only reserves its name.
#[must_use]
pub fn is_reservation(row: &DatabaseRow) -> bool {
    Allowance::decode(row.bytes_max) == Allowance::Reservation
}

/// Returns the reservation that has the name.
#[must_use]
pub fn reservation(catalog: &sqlrep_core::Catalog, name: &str) -> Option<DatabaseId> {
    let row = catalog.find(name)?;
    is_reservation(row).then_some(row.binding.id)
}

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
    #[error("this cluster has a single database; run `sqlrep settings databases=true` first")]
    Disabled,
    /// The name can't be given to a database.
    #[error("invalid database name: {0}")]
    InvalidName(&'static str),
    /// No database has the name.
    #[error("no such database")]
    NotFound,
    /// The name is [reserved](Allowance::Reservation).
    #[error(
        "the name is reserved until a file in a mounted directory is imported or removed; if no \
         machine has that file, run `sqlrep db delete`"
    )]
    Reserved,
    /// The size limit would be read as a reservation.
    #[error(
        "invalid size limit: {} marks a name that is reserved for an import",
        Allowance::RESERVED
    )]
    InvalidLimit,
    /// The operation isn't possible for the default database.
    #[error("the default database can't be renamed, deleted or limited")]
    Default,
    /// The implementation has no change feed.
    #[error("this database has no change feed")]
    NoFeed,
    /// The catalog wasn't changed, or the outcome is unknown.
    #[error(transparent)]
    Change(#[from] CatalogError),
    /// The catalog or the database couldn't be read.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// Copying a database failed, and no database was created.
    #[error("failed to copy the database: {0}")]
    Copy(FileError),
}

impl DatabaseError {
    /// Returns whether the call may be repeated.
    #[must_use]
    pub const fn retry(&self) -> Retry {
        match self {
            Self::Disabled
            | Self::InvalidName(_)
            | Self::InvalidLimit
            | Self::NotFound
            | Self::NoFeed
            | Self::Default => Retry::Useless,
            Self::Change(error) => error.retry(),
            Self::Read(error) => error.retry(),
            Self::Copy(FileError::Input(_)) => Retry::Useless,
            Self::Reserved | Self::Copy(_) => Retry::Safe,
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
        _ if name.contains(['/', '\\']) => "it contains a slash or a backslash",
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
    /// The ID, which survives a renaming and a restore, and is never given to another database.
    pub id: DatabaseId,
    /// The name, which several deleted databases can share.
    pub name: String,
    /// The size in bytes.
    pub bytes: u64,
    /// The size in bytes beyond which the database can't grow, or 0 for no limit.
    pub bytes_max: u64,
    /// The checksum of the pages.
    pub checksum: u64,
    /// The time of the deletion in Unix milliseconds, or `None` for a live database.
    pub deleted_ms: Option<u64>,
}

/// The contents and the limit of a new database. The default is an empty database without a limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NewDatabase<'a> {
    /// The database to copy, which stays writable meanwhile.
    pub source: Option<&'a str>,
    /// If present, the copy is that of the continuous backup's last state before this time, in Unix
    /// milliseconds.
    pub before_ms: Option<i64>,
    /// The size limit, if it isn't that of the source.
    pub bytes_max: Option<u64>,
}

/// The result of an [import](Catalog::import).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Imported {
    /// The database.
    pub id: DatabaseId,
    /// The checksum of the contents that it got.
    pub checksum: u64,
}

/// One database of a node's catalog. Once a call has reached it, no call reaches another one, even
/// if the database loses its name. Calls then fail.
#[async_trait]
pub trait NamedDatabase: Database + DatabaseAdmin {
    /// Compacts the database like `VACUUM`, but preserves the rowids of all tables.
    async fn vacuum(&self) -> Result<(), FileError>;
}

/// Finds and changes the databases of a cluster. Every call sees the changes that had completed
/// before it began, on any node.
#[async_trait]
pub trait Catalog: Send + Sync {
    /// Returns whether the cluster setting `databases` is on. Only a negative answer needs the
    /// leader.
    async fn is_enabled(&self) -> Result<bool, DatabaseError>;

    /// Like [`is_enabled`](Self::is_enabled), as far as this node has applied the log.
    fn is_enabled_here(&self) -> bool;

    /// Returns the names under which dqlite's clients reach the default database.
    fn default_aliases(&self) -> Vec<String>;

    /// Makes `alias` the first of the [`default_aliases`](Self::default_aliases), unless there is
    /// one already or `databases` is on. This node has applied the outcome when the call returns.
    async fn claim_default(&self, alias: &str, wait_max: Duration) -> Result<(), AdminError>;

    /// Returns the live databases by name, beginning with the default one, and then the deleted
    /// ones in the order of their deletion.
    async fn list(&self) -> Result<Vec<DatabaseInfo>, DatabaseError>;

    /// Follows the catalog as far as this node has applied the log.
    fn watch(&self) -> tokio::sync::watch::Receiver<sqlrep_core::Catalog>;

    /// Describes the live database with this name.
    async fn describe(&self, name: &str) -> Result<DatabaseInfo, DatabaseError>;

    /// Like [`describe`](Self::describe), as far as this node has applied the log.
    fn describe_here(&self, name: &str) -> Option<DatabaseInfo>;

    /// Returns the live database with this name. An unknown name never means the default database.
    async fn open(&self, name: &str) -> Result<Arc<dyn NamedDatabase>, DatabaseError>;

    /// Creates a database.
    async fn create_with(
        &self,
        name: &str,
        new: NewDatabase<'_>,
    ) -> Result<DatabaseId, DatabaseError>;

    /// Creates an empty database.
    async fn create(&self, name: &str) -> Result<DatabaseId, DatabaseError> {
        self.create_with(name, NewDatabase::default()).await
    }

    /// Creates a copy of `source`.
    async fn fork(&self, source: &str, name: &str) -> Result<DatabaseId, DatabaseError> {
        let new = NewDatabase {
            source: Some(source),
            ..NewDatabase::default()
        };
        self.create_with(name, new).await
    }

    /// Creates a database that nothing but an [import](Self::import) can use. Returns the
    /// reservation that has the name afterwards, or `None` if an ordinary database has it.
    async fn reserve(&self, name: &str) -> Result<Option<DatabaseId>, DatabaseError>;

    /// Gives a SQLite file's contents to a new or empty database, or to a reservation that has the
    /// contents of the `earlier` import. It also succeeds if the database has them already, so it
    /// can be repeated.
    async fn import(
        &self,
        name: &str,
        file: Box<dyn Read + Send>,
        earlier: Option<Imported>,
    ) -> Result<Imported, DatabaseError>;

    /// Makes an ordinary database of `id`, if it is the reservation of the name.
    async fn end_reservation(&self, name: &str, id: DatabaseId) -> Result<(), DatabaseError>;

    /// Sets the size limit of a database, or removes it with 0.
    async fn limit(&self, name: &str, bytes_max: u64) -> Result<(), DatabaseError>;

    /// Renames a database, and ends its open transactions.
    async fn rename(&self, from: &str, to: &str) -> Result<(), DatabaseError>;

    /// Like [`rename`](Self::rename), but deletes a database that has the new name, atomically.
    async fn replace(&self, from: &str, to: &str) -> Result<(), DatabaseError>;

    /// Deletes a database, whose contents are kept for 24 hours.
    async fn delete(&self, name: &str) -> Result<DatabaseId, DatabaseError>;

    /// Like [`delete`](Self::delete), but only if the name belongs to `id` on this node and in the
    /// log.
    async fn delete_if(&self, name: &str, id: DatabaseId) -> Result<(), DatabaseError>;

    /// Brings back a deleted database under `name`.
    async fn undelete(&self, id: DatabaseId, name: &str) -> Result<(), DatabaseError>;

    /// Removes the contents of a deleted database now.
    async fn purge(&self, id: DatabaseId) -> Result<(), DatabaseError>;
}
