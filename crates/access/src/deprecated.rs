//! Former names of public items, kept so that existing code still compiles.

use crate::{AuthCache, Credentials, Users, hash_password};
use sqlrep_env::Entropy;

/// Former name of [`AuthCache`].
#[deprecated(note = "renamed to `AuthCache`")]
pub type Admitted = AuthCache;

/// Former name of [`hash_password`].
#[deprecated(note = "renamed to `hash_password`")]
#[must_use]
pub fn hashed(password: &str, entropy: &dyn Entropy) -> String {
    hash_password(password, entropy)
}

impl Credentials {
    /// Former name of [`Credentials::from_basic_header`].
    #[deprecated(note = "renamed to `from_basic_header`")]
    #[must_use]
    pub fn of_header(value: &[u8]) -> Option<Self> {
        Self::from_basic_header(value)
    }

    /// Former name of [`Credentials::from_pair`].
    #[deprecated(note = "renamed to `from_pair`")]
    #[must_use]
    pub fn of_pair(text: &str) -> Option<Self> {
        Self::from_pair(text)
    }

    /// Former name of [`Credentials::from_bearer_header`].
    #[deprecated(note = "renamed to `from_bearer_header`")]
    #[must_use]
    pub fn of_bearer(value: &[u8]) -> Option<Self> {
        Self::from_bearer_header(value)
    }

    /// Former name of [`Credentials::from_token`].
    #[deprecated(note = "renamed to `from_token`")]
    #[must_use]
    pub fn of_token(token: &str) -> Option<Self> {
        Self::from_token(token)
    }
}

impl Users {
    /// Former name of [`Users::join_credentials`].
    #[deprecated(note = "renamed to `join_credentials`")]
    #[must_use]
    pub fn pass(&self, name: &str) -> Option<Credentials> {
        self.join_credentials(name)
    }
}
