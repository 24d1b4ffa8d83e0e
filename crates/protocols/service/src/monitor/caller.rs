//! The client on whose behalf a statement runs, as operators see it in the activity and the log.

use std::net::SocketAddr;
use std::sync::Arc;
use subtle::ConstantTimeEq;

/// The client of a request. The default is the node's own process. Clones share their strings.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Caller {
    client: Option<Arc<str>>,
    user: Option<Arc<str>>,
    cancel_key: Option<Arc<str>>,
}

impl Caller {
    /// Returns the client that has connected from `address` with `protocol`.
    #[must_use]
    pub fn connected(protocol: &str, address: SocketAddr) -> Self {
        let address = SocketAddr::new(address.ip().to_canonical(), address.port());
        Self {
            client: Some(format!("{protocol} from {address}").into()),
            ..Self::default()
        }
    }

    /// Sets the user whose password was verified.
    #[must_use]
    pub fn with_user(mut self, user: Option<&str>) -> Self {
        self.user = user.map(Arc::from);
        self
    }

    /// Sets the secret with which the client can cancel its own statements.
    #[must_use]
    pub fn with_cancel_key(mut self, key: Option<&str>) -> Self {
        self.cancel_key = key.map(Arc::from);
        self
    }

    /// Returns the protocol and the client's address, unless the caller is this process.
    #[must_use]
    pub fn client(&self) -> Option<&str> {
        self.client.as_deref()
    }

    /// Returns the user whose password was verified.
    #[must_use]
    pub fn user(&self) -> Option<&str> {
        self.user.as_deref()
    }

    /// Returns whether `key` is this caller's cancel key, in a time that doesn't depend on where
    /// they differ.
    #[must_use]
    pub fn has_cancel_key(&self, key: &str) -> bool {
        let own = self.cancel_key.as_deref();
        own.is_some_and(|own| own.as_bytes().ct_eq(key.as_bytes()).into())
    }
}
