//! Errors of page mode.

use sqlrep_core::{MachineError, Retry};
use sqlrep_sql::SqlFailure;
use sqlrep_state_machine::ReplicaError;
use sqlrep_store::{Checksum, PageNumber, PageSize, StoreError};

/// A local failure that prevents this node from applying the log. It is never returned as the
/// result of a SQL statement. It also never causes a page set to be rejected, because that decision
/// depends only on the log (safety rule 22: page set order).
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum PageModeError {
    /// A committed page set could not be decoded by this release.
    #[error("failed to decode a page set: {what}")]
    Malformed {
        /// The reason why the page set is invalid.
        what: String,
    },
    /// The page set is based on a different database state than this node has. Either this node or
    /// the leader has diverged.
    #[error(
        "checksum mismatch before applying a page set: this node has {ours}, the leader had \
         {recorded}"
    )]
    Base {
        /// This node's checksum.
        ours: Checksum,
        /// The checksum recorded in the page set.
        recorded: Checksum,
    },
    /// Applying the page set produced a database that differs from the leader's.
    #[error(
        "checksum mismatch after applying a page set: this node has {ours}, the leader has \
         {recorded}"
    )]
    Post {
        /// This node's checksum.
        ours: Checksum,
        /// The checksum recorded in the page set.
        recorded: Checksum,
    },
    /// The page set has a different page size than the database.
    #[error("page set has a page size of {} bytes, but the database uses {}", found.bytes(), ours.bytes())]
    PageSize {
        /// The page size of the page set.
        found: PageSize,
        /// The page size of the database.
        ours: PageSize,
    },
    /// The page set contains a delta for a page that did not exist before.
    #[error("page set refers to the previous image of page {page}, which does not exist")]
    NoPrevious {
        /// The page number.
        page: PageNumber,
    },
    /// The previous image of a page does not match the hash that this node recorded.
    #[error("the previous image of page {page} does not match its recorded hash")]
    DamagedPrevious {
        /// The page number.
        page: PageNumber,
    },
    /// The page set grows the database but does not contain all of the new pages.
    #[error("page set grows the database by {grown} pages but contains only {held} of them")]
    Growth {
        /// Number of new pages, excluding the lock page.
        grown: u32,
        /// Number of new pages that the page set contains.
        held: u32,
    },
    /// The parts of a split page set arrived out of order.
    #[error(
        "received part {found} of {parts} of a page set, but expected part {next} of the set in \
         progress"
    )]
    Parts {
        /// The number of the part that was received.
        found: u32,
        /// The total number of parts.
        parts: u32,
        /// The number of the part that was expected.
        next: u32,
    },
    /// The replicated metadata could not be decoded by this release.
    #[error("failed to decode page mode metadata: {what}")]
    Side {
        /// The reason why the metadata is invalid.
        what: String,
    },
    /// An error from the page store.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// SQLite failed for a reason unrelated to the statement.
    #[error(transparent)]
    Sql(#[from] SqlFailure),
    /// An error from the code that both modes share.
    #[error(transparent)]
    Replica(#[from] ReplicaError),
}

impl PageModeError {
    /// Returns whether the operation can be retried. Only errors from lower layers can be
    /// transient.
    #[must_use]
    pub fn retry(&self) -> Retry {
        match self {
            Self::Store(error) => error.retry(),
            Self::Sql(error) => error.retry(),
            Self::Replica(error) => error.retry(),
            _ => Retry::Useless,
        }
    }

    /// Returns whether a write or sync failed, in which case the process must stop.
    #[must_use]
    pub fn is_final(&self) -> bool {
        match self {
            Self::Store(error) => error.is_final(),
            Self::Sql(error) => error.is_final(),
            Self::Replica(error) => error.is_final(),
            _ => false,
        }
    }
}

impl From<PageModeError> for MachineError {
    fn from(error: PageModeError) -> Self {
        let (retry, is_final) = (error.retry(), error.is_final());
        Self::new(error, retry).with_final(is_final)
    }
}

/// Returns the error for a page set that cannot be decoded.
pub(crate) fn malformed(what: impl Into<String>) -> PageModeError {
    PageModeError::Malformed { what: what.into() }
}
