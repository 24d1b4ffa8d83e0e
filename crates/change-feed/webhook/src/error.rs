//! The error type of this crate.

use sqlrep_access::AccessError;
use sqlrep_env::Retry;

/// An error in the webhook's configuration. Its message never contains the endpoint's credentials.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum WebhookError {
    /// The endpoint or the content of the configuration file is invalid.
    #[error("{0}")]
    Invalid(String),
    /// The configuration file, a certificate or a key could not be loaded.
    #[error(transparent)]
    File(#[from] AccessError),
}

impl WebhookError {
    /// Returns whether a retry may succeed.
    #[must_use]
    pub const fn retry(&self) -> Retry {
        match self {
            Self::Invalid(_) => Retry::Useless,
            Self::File(error) => error.retry(),
        }
    }
}
