//! The client on whose behalf a task runs statements.
//!
//! The options of a request are public structs that can't gain a field, so the caller is a property
//! of the connection's task instead.

use std::cell::RefCell;
use std::net::SocketAddr;
use std::sync::Arc;
use subtle::ConstantTimeEq;

tokio::task_local! {
    static CURRENT: RefCell<Arc<Caller>>;
}

/// The client of a connection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Caller {
    /// The protocol and the client's address.
    pub client: String,
    /// The user whose password was verified.
    pub user: Option<String>,
    /// The secret with which the client can cancel its own statements.
    pub cancel_key: Option<String>,
}

impl Caller {
    /// Runs the task of a connection.
    pub(crate) fn scope<F: Future>(
        protocol: &str,
        address: SocketAddr,
        task: F,
    ) -> impl Future<Output = F::Output> + use<F> {
        let address = SocketAddr::new(address.ip().to_canonical(), address.port());
        let caller = Self {
            client: format!("{protocol} from {address}"),
            ..Self::default()
        };
        CURRENT.scope(RefCell::new(Arc::new(caller)), task)
    }

    /// Returns the caller of the current task, or `None` if the task doesn't serve a connection.
    #[must_use]
    pub fn current() -> Option<Arc<Self>> {
        CURRENT.try_with(|caller| caller.borrow().clone()).ok()
    }

    /// Returns whether `key` is this caller's cancel key, in a time that doesn't depend on where
    /// they differ.
    #[must_use]
    pub fn has_cancel_key(&self, key: &str) -> bool {
        let own = self.cancel_key.as_deref();
        own.is_some_and(|own| own.as_bytes().ct_eq(key.as_bytes()).into())
    }

    /// Sets the user of the connection's next statements.
    pub fn set_user(user: Option<&str>) {
        Self::set(|it| it.user.as_deref(), |it| &mut it.user, user);
    }

    /// Sets the cancel key of the connection's next statements.
    pub fn set_cancel_key(key: Option<&str>) {
        Self::set(|it| it.cancel_key.as_deref(), |it| &mut it.cancel_key, key);
    }

    fn set(
        get: fn(&Self) -> Option<&str>,
        field: fn(&mut Self) -> &mut Option<String>,
        value: Option<&str>,
    ) {
        // A task without a connection has no caller to change.
        let _is_connection = CURRENT.try_with(|caller| {
            let mut caller = caller.borrow_mut();
            if get(&caller) != value {
                *field(Arc::make_mut(&mut caller)) = value.map(str::to_owned);
            }
        });
    }
}
