//! The crate's error type.

use sqlrep_disk::DiskError;
use sqlrep_env::Retry;

/// An error in parsing, decoding or storing changes.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ChangesError {
    /// The text of a position is malformed.
    #[error("invalid position {text:?}: expected the ID of an event, or a log index")]
    InvalidPosition {
        /// The rejected text.
        text: String,
    },
    /// Encoded changes are corrupt, or were written by a later release.
    #[error("failed to decode changes: {what}")]
    Malformed {
        /// What is wrong with the bytes.
        what: String,
    },
    /// A file of the change log could not be accessed.
    #[error("failed to access the change log: {0}")]
    Disk(#[from] DiskError),
}

impl ChangesError {
    /// Returns whether retrying the operation is safe.
    #[must_use]
    pub fn retry(&self) -> Retry {
        match self {
            Self::InvalidPosition { .. } | Self::Malformed { .. } => Retry::Useless,
            Self::Disk(error) => error.retry(),
        }
    }
}
