//! The errors of a comparison.

/// The cause of a failed page read.
pub type ReadError = Box<dyn std::error::Error + Send + Sync>;

/// The reason why two versions of a database could not be compared.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RowDiffError {
    /// The changes exceed the size limit.
    #[error("the changes of the transaction exceed the limit of {bytes_max} bytes")]
    TooLarge {
        /// The limit.
        bytes_max: usize,
    },
    /// One of the versions is not a valid database.
    #[error("the database is corrupt: {what}")]
    Corrupt {
        /// A description of the defect.
        what: String,
    },
    /// A page could not be read.
    #[error("failed to read page {page}: {source}")]
    Read {
        /// The page's number.
        page: u32,
        /// The error from [`Pages::read`](crate::Pages::read).
        source: ReadError,
    },
    /// The connection that parses table definitions failed, for example for lack of memory.
    #[error("failed to parse a table definition: {0}")]
    Sqlite(#[from] rusqlite::Error),
}

impl RowDiffError {
    /// Returns whether a retry, or another node, may succeed. A retry is always safe.
    #[must_use]
    pub const fn is_retryable(&self) -> bool {
        matches!(self, Self::Read { .. } | Self::Sqlite(_))
    }
}

pub(crate) type Result<T, E = RowDiffError> = std::result::Result<T, E>;

#[cold]
pub(crate) fn corrupt(what: impl Into<String>) -> RowDiffError {
    RowDiffError::Corrupt { what: what.into() }
}

/// Turns corruption into `None`, for reads on which the rows of the result don't depend.
pub(crate) fn unless_corrupt<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(RowDiffError::Corrupt { .. }) => Ok(None),
        other => other.map(Some),
    }
}
