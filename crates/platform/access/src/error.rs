//! Errors from loading certificates, keys, secrets and users.

use sqlrep_env::Retry;
use std::io;
use std::path::PathBuf;

/// The error type of this crate. Its messages never contain secrets from a file.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum AccessError {
    /// A file could not be read.
    #[error("failed to read {}: {source}", path.display())]
    File {
        /// Path of the file.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// A file's content is invalid.
    #[error("{}: {what}", path.display())]
    Content {
        /// Path of the file.
        path: PathBuf,
        /// Description of the problem and how to fix it.
        what: String,
    },
    /// The files are valid individually, but no TLS configuration can be built from them.
    #[error("{0}")]
    Tls(String),
}

impl AccessError {
    /// Returns whether a retry may succeed.
    #[must_use]
    pub const fn retry(&self) -> Retry {
        match self {
            Self::File { .. } => Retry::Safe,
            Self::Content { .. } | Self::Tls(_) => Retry::Useless,
        }
    }
}
