//! The error type of this crate.

use sqlrep_env::Retry;

/// The reason why metrics can't be exported.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OtlpError {
    /// The collector's address is invalid.
    #[error(
        "invalid collector address {address:?}: expected HOST:PORT, http://HOST:PORT or \
         https://HOST:PORT"
    )]
    Address {
        /// The address as it was given.
        address: String,
    },
    /// The collector is unreachable, or rejected the metrics.
    #[error("failed to export metrics to the OpenTelemetry collector: {0}")]
    Rejected(String),
}

impl OtlpError {
    /// Returns whether a later attempt can succeed.
    #[must_use]
    pub const fn retry(&self) -> Retry {
        match self {
            Self::Address { .. } => Retry::Useless,
            Self::Rejected(_) => Retry::Safe,
        }
    }
}
