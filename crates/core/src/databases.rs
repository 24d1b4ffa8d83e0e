//! The types with which a member replicates named databases next to its default one.
//!
//! Each database is a [`StateMachine`](crate::StateMachine) with its own writer. All of them share
//! the log, the idempotency keys, the checkpoints and the snapshots of the default one.

use crate::{AppliedState, EntryId, LogIndex, MachineError, Retry, WriteError};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sqlrep_env::UnixMillis;
use std::sync::Arc;

pub use sqlrep_env::DatabaseId;

/// A database as it was found under a name. A renaming, deletion or restoration ends the binding,
/// so that a node with an outdated catalog can't reach a database under a name that it has lost.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Binding {
    /// The database.
    pub id: DatabaseId,
    /// The entry that gave the database its current name and status.
    pub since: LogIndex,
}

/// A row of the catalog.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatabaseRow {
    /// The database's ID and current binding.
    pub binding: Binding,
    /// A name that no other live database has. It is opaque to this crate.
    pub name: String,
    /// The time of the deletion in Unix milliseconds, or `None` for a live database.
    pub deleted_ms: Option<u64>,
    /// The size in bytes beyond which the database can't grow, or 0 for no limit.
    pub bytes_max: u64,
}

/// What a new database starts with.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Contents {
    /// No pages.
    #[default]
    Empty,
    /// The pages of another database, of at most [`FORK_BYTES_MAX`].
    CopyOf(Binding),
    /// A file that the mode has validated.
    File(Bytes),
}

/// A change of the catalog.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CatalogChange {
    /// Creates a database.
    Create {
        /// Its name.
        name: String,
        /// The ID that it had in the cluster from whose backup it is restored.
        id: Option<DatabaseId>,
        /// Its contents.
        contents: Contents,
        /// See [`DatabaseRow::bytes_max`].
        bytes_max: u64,
        /// If present, the database starts as deleted, so that it can be filled out of sight.
        deleted_ms: Option<u64>,
        /// The number of databases, including deleted ones, at which this change fails.
        count_max: u32,
    },
    /// Makes a live or deleted database live under `name`.
    Name {
        /// The database.
        database: Binding,
        /// Its new name.
        name: String,
    },
    /// Frees the name of a database, but keeps its contents.
    Delete {
        /// The database.
        database: Binding,
        /// The current time in Unix milliseconds.
        now_ms: u64,
    },
    /// Removes a live or deleted database and its contents.
    Purge {
        /// The database.
        database: Binding,
    },
    /// Changes the size limit of a database, which keeps its binding.
    Limit {
        /// The database.
        database: Binding,
        /// See [`DatabaseRow::bytes_max`].
        bytes_max: u64,
    },
    /// Deletes a live database and gives its name to another one, so that the name is never free.
    Replace {
        /// The database that gets the name.
        database: Binding,
        /// The database that has the name.
        replaced: Binding,
        /// The current time in Unix milliseconds.
        now_ms: u64,
    },
    /// Adds, changes or removes users. Its result is the binding of the default database.
    Users(Vec<UserChange>),
}

/// The replacement of a user's record. `None` stands for a user who doesn't exist.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserChange {
    /// The user's name.
    pub name: String,
    /// The record that the user must have.
    pub from: Option<Bytes>,
    /// The new record.
    pub to: Option<Bytes>,
}

/// Maximum size of a database that one entry copies. All other databases wait meanwhile.
pub const FORK_BYTES_MAX: u64 = 4 << 20;

impl CatalogChange {
    /// Returns the databases whose bindings this change ends.
    pub(crate) fn targets(&self) -> Vec<Binding> {
        match self {
            Self::Create { .. } | Self::Limit { .. } | Self::Users(_) => Vec::new(),
            Self::Name { database, .. }
            | Self::Delete { database, .. }
            | Self::Purge { database } => vec![*database],
            Self::Replace {
                database, replaced, ..
            } => vec![*database, *replaced],
        }
    }

    /// Returns the existing databases that this change affects or copies.
    pub(crate) fn existing(&self) -> Vec<Binding> {
        match self {
            Self::Create {
                contents: Contents::CopyOf(database),
                ..
            }
            | Self::Limit { database, .. } => vec![*database],
            _ => self.targets(),
        }
    }
}

/// The reason why the catalog was not changed. Only [`Write`](Self::Write) can be ambiguous.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum CatalogError {
    /// A live database has the name.
    #[error("a database with this name exists already")]
    Exists,
    /// The binding of the database or of the source has ended.
    #[error("the database was renamed or deleted")]
    Unbound,
    /// The catalog is full.
    #[error("the cluster has its maximum of {0} databases, including deleted ones")]
    TooMany(u32),
    /// The source exceeds [`FORK_BYTES_MAX`].
    #[error("the database is too large to be copied by one log entry")]
    SourceTooLarge,
    /// The change could not be replicated.
    #[error(transparent)]
    Write(#[from] WriteError),
    /// A user doesn't have the expected record.
    #[error("the user was changed at the same time; check the result, and try again")]
    UserChanged,
}

impl CatalogError {
    /// Returns whether the same change may be sent again.
    #[must_use]
    pub const fn retry(&self) -> Retry {
        match self {
            Self::Write(error) => error.retry(),
            _ => Retry::Useless,
        }
    }
}

/// The size and checksum of a database's applied state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DatabaseSummary {
    /// The size in bytes.
    pub bytes: u64,
    /// The checksum of this database alone.
    pub checksum: u64,
}

/// The storage of the named databases of a state machine `M`.
///
/// Contract:
/// 1. For an entry of a named database, the apply worker calls `prepare` and `finish` on that
///    database's machine, and then `finish` on the default one. No other machine sees the entry.
/// 2. The checkpoints, snapshots, verification and checksums of the default machine cover all
///    databases. They use only states after which every machine
///    [is settled](crate::StateMachine::is_settled).
/// 3. A settled machine can be dropped and opened again without any effect on later entries.
/// 4. Unless its epochs execute requests, a machine may prepare and finish its next entries on
///    another thread before the default one has finished the earlier entries of other databases. A
///    cut that it thereby passes is only a call of `cut`. No anchor reflects a later entry.
pub trait Databases<M>: Send + Sync {
    /// Returns the machine of a database, which is empty until it has finished an entry. While that
    /// machine is in use, every call returns it, unless a snapshot is installed. The call may
    /// block.
    ///
    /// # Errors
    ///
    /// Errors are local to this node.
    fn open(&self, id: DatabaseId) -> Result<Arc<M>, MachineError>;

    /// Gives the new database `target` the contents of `source`, as of the entry `at`, which also
    /// has a time.
    ///
    /// # Errors
    ///
    /// Errors are local to this node, and leave `target` empty.
    fn fork(
        &self,
        source: DatabaseId,
        target: DatabaseId,
        at: (EntryId, UnixMillis),
    ) -> Result<(), MachineError>;

    /// Like [`fork`](Self::fork), with the contents of `file`.
    ///
    /// # Errors
    ///
    /// Errors are local to this node, and leave `target` empty.
    fn fill(
        &self,
        file: &Bytes,
        target: DatabaseId,
        at: (EntryId, UnixMillis),
    ) -> Result<(), MachineError>;

    /// Finishes an entry of the default database before earlier entries of other databases. The
    /// result is no anchor, so `end` needs no keys.
    ///
    /// # Errors
    ///
    /// Errors are local to this node.
    fn finish_early(&self, end: AppliedState) -> Result<(), MachineError>;

    /// Takes the place of the default machine's `finish` for the entries up to one that it has
    /// begun early.
    fn pass(&self, at: EntryId);

    /// Returns whether there is memory for the results of further early entries.
    fn has_room_ahead(&self) -> bool;

    /// Returns false while a fork or a load has to wait for a checkpoint, which is then due.
    fn has_room_for_copy(&self) -> bool;

    /// Returns whether the unsettled machines hold more memory than they may.
    fn is_crowded(&self) -> bool;

    /// Sets the size limit of each database for all later entries, with 0 for no limit.
    fn limit(&self, bytes_max: Box<dyn Fn(DatabaseId) -> u64 + Send + Sync>);

    /// Removes the contents of a database with the entry that is finished next.
    fn remove(&self, id: DatabaseId);

    /// Describes any database, including the default one, without opening it.
    fn summary(&self, id: DatabaseId) -> DatabaseSummary;
}
