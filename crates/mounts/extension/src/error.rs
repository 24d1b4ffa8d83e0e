//! The crate's error type.

use std::{fmt, io};

use sqlrep_pages_wire::{Failure, FailureKind};

/// The reason why an operation failed. Except for [`Unknown`](Self::Unknown), the operation had no
/// effect, so a retry is safe.
#[derive(Debug)]
#[non_exhaustive]
pub enum Error {
    /// Another transaction has the writer.
    Busy,
    /// The transaction can't write, because the state that it has read is no longer the newest.
    Outdated,
    /// The socket is read-only.
    ReadOnly(String),
    /// The transaction exceeds a size limit.
    TooLarge(String),
    /// The node can't be reached or can't serve requests at present.
    Unavailable(String),
    /// The node no longer has the state that the transaction reads.
    SnapshotLost(String),
    /// The node or the extension rejected the operation.
    Rejected(String),
    /// The commit may have taken effect.
    Unknown(String),
    /// An operation on a temporary file failed.
    Scratch(io::Error),
}

pub(crate) type Result<T> = std::result::Result<T, Error>;

impl From<Failure> for Error {
    fn from(Failure { kind, message }: Failure) -> Self {
        match kind {
            FailureKind::Unavailable => Self::Unavailable(message),
            FailureKind::SnapshotLost => Self::SnapshotLost(message),
            FailureKind::ReadOnly => Self::ReadOnly(message),
            FailureKind::TooLarge => Self::TooLarge(message),
            FailureKind::Unknown => Self::Unknown(message),
            FailureKind::Conflict | FailureKind::Rejected | FailureKind::Incompatible => {
                Self::Rejected(message)
            }
        }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Busy => f.write_str("another transaction holds the cluster's writer"),
            Self::Outdated => {
                f.write_str("another transaction committed after this one began to read")
            }
            Self::ReadOnly(message)
            | Self::TooLarge(message)
            | Self::Unavailable(message)
            | Self::SnapshotLost(message)
            | Self::Rejected(message) => f.write_str(message),
            Self::Unknown(cause) => write!(f, "the outcome of the commit is unknown: {cause}"),
            Self::Scratch(cause) => write!(f, "failed to use a temporary file: {cause}"),
        }
    }
}

impl std::error::Error for Error {}
