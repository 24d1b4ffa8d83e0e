//! Page store errors, classified by how the caller must react.

use crate::{PageNumber, PageSize};
use sqlrep_disk::{DiskError, Operation};
use sqlrep_env::Retry;

/// An error from the page store.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StoreError {
    /// A file operation failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// A file is corrupt.
    #[error("{file} is damaged at offset {offset}: {what}")]
    Corrupt {
        /// Path of the file, relative to the data directory.
        file: String,
        /// Byte offset of the corruption.
        offset: u64,
        /// A description of the corruption.
        what: String,
    },
    /// A page of the base file doesn't match its recorded hash.
    #[error(
        "page {page} in {file} is damaged: its hash differs from {}",
        sums_of(file)
    )]
    DamagedPage {
        /// Path of the file, relative to the data directory.
        file: String,
        /// The damaged page.
        page: PageNumber,
    },
    /// A file has a format version that this release doesn't support.
    #[error("{file} has unsupported format {found}; this release reads format {known}")]
    Format {
        /// Path of the file, relative to the data directory.
        file: String,
        /// The format version of the file.
        found: u8,
        /// The format version that this release supports.
        known: u8,
    },
    /// The database's page size differs from the requested one.
    #[error(
        "page size mismatch: the database uses {} bytes, but {} were requested",
        found.bytes(),
        wanted.bytes()
    )]
    PageSize {
        /// The page size of the database.
        found: PageSize,
        /// The requested page size.
        wanted: PageSize,
    },
    /// The pin was revoked because its old page versions exceeded the memory and spill limits.
    #[error(
        "the read was aborted because its snapshot is too old; run it again, or raise \
         --spill-limit"
    )]
    PinEnded,
    /// The metadata of an applied state doesn't fit in the position record.
    #[error("the replicated metadata is too large: {bytes} bytes, the limit is {limit_bytes}")]
    SideTooLarge {
        /// Size of the metadata.
        bytes: usize,
        /// Maximum size of the metadata.
        limit_bytes: usize,
    },
    /// A received database doesn't match its announced size or checksum.
    #[error("the received database is incomplete or damaged: {what}")]
    Received {
        /// A description of the mismatch.
        what: String,
    },
}

/// Returns the name of the file that has the hashes of the base file at `path`.
fn sums_of(path: &str) -> String {
    let name = path.rsplit('/').next().unwrap_or(path);
    format!("{}.sums", name.strip_suffix(".db").unwrap_or("main"))
}

impl StoreError {
    /// Returns whether the failed call can be retried.
    #[must_use]
    pub fn retry(&self) -> Retry {
        match self {
            Self::Disk(error) => error.retry(),
            Self::PinEnded | Self::Received { .. } => Retry::Safe,
            Self::Corrupt { .. }
            | Self::DamagedPage { .. }
            | Self::Format { .. }
            | Self::PageSize { .. }
            | Self::SideTooLarge { .. } => Retry::Useless,
        }
    }

    /// Returns whether the error indicates corruption, after which the database must not be used
    /// (safety rule 7: page hashes).
    #[must_use]
    pub fn is_damage(&self) -> bool {
        matches!(self, Self::Corrupt { .. } | Self::DamagedPage { .. })
    }

    /// Returns whether a read failed with an I/O error. The data may still be intact and readable
    /// after a restart.
    #[must_use]
    pub fn is_unreadable(&self) -> bool {
        matches!(
            self,
            Self::Disk(DiskError::Io {
                operation: Operation::Read,
                ..
            })
        )
    }

    /// Returns whether written data may have been lost, so that the process must stop.
    #[must_use]
    pub fn is_final(&self) -> bool {
        matches!(self, Self::Disk(error) if error.is_final())
    }
}
