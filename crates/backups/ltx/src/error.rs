//! Errors from encoding, decoding or merging LTX files.

use crate::Txid;
use sqlrep_env::Retry;
use std::io;

/// An error in an LTX file or in the I/O on it. Each format violation has a distinct message.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LtxError {
    /// Reading or writing failed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The file is truncated.
    #[error("the file is truncated in its {part}")]
    Short {
        /// The section in which the file ends.
        part: &'static str,
    },
    /// The file doesn't start with the LTX magic number.
    #[error("not an LTX file: expected the magic number LTX1")]
    Magic,
    /// The file violates the format.
    #[error("{what}")]
    Invalid {
        /// A description of the violation, including the offending values.
        what: String,
    },
    /// A page can't be compressed or decompressed.
    #[error("invalid compressed data for page {page}: {why}")]
    Packed {
        /// The page's number.
        page: u32,
        /// The error message of the LZ4 codec.
        why: String,
    },
    /// The file's contents don't match its checksum.
    #[error("checksum mismatch: computed {found:016x}, expected {expected:016x}")]
    Checksum {
        /// The checksum computed from the contents.
        found: u64,
        /// The checksum stored in the trailer.
        expected: u64,
    },
    /// The files to merge are not consecutive.
    #[error("the files are not consecutive: transaction {before} is followed by {min} to {max}")]
    Gap {
        /// Last transaction of the earlier file.
        before: Txid,
        /// First transaction of the next file.
        min: Txid,
        /// Last transaction of the next file.
        max: Txid,
    },
    /// An input file of a merge is invalid or unreadable.
    #[error("merge input {position}: {source}")]
    Input {
        /// Zero-based index of the input.
        position: usize,
        /// The underlying error.
        source: Box<LtxError>,
    },
}

impl LtxError {
    /// Returns whether the operation can be retried. Only I/O errors can be transient.
    #[must_use]
    pub fn retry(&self) -> Retry {
        match self {
            Self::Io(_) => Retry::Safe,
            Self::Input { source, .. } => source.retry(),
            _ => Retry::Useless,
        }
    }
}

/// Creates an error for a format violation.
pub(crate) fn invalid(what: impl Into<String>) -> LtxError {
    LtxError::Invalid { what: what.into() }
}
