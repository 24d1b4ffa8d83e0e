//! Ends a request whose replicated user was removed or changed while it waited for a leader.
//!
//! The request is dropped as if its client had disconnected, so that none of its further statements
//! runs. An earlier statement or attempt may have committed, so its outcome is unknown.

use crate::response::ApiError;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use sqlrep_access::{Credentials, Users};
use sqlrep_core::access_check::{self, AccessCheck};
use sqlrep_env::Lock;
use sqlrep_service::users::UserStore;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

/// Watches the user of one request, or of one WebSocket.
pub(crate) struct Revocation {
    users: Arc<Users>,
    store: Arc<dyn UserStore>,
    /// The name and the record of the user, if that is a replicated one.
    user: Lock<Option<(String, Bytes)>>,
    revoked: Notify,
}

impl Revocation {
    pub(super) fn new(users: Arc<Users>, store: Arc<dyn UserStore>) -> Arc<Self> {
        Arc::new(Self {
            users,
            store,
            user: Lock::default(),
            revoked: Notify::new(),
        })
    }

    /// Records the user whose request is about to be authorized. The password needs no check here,
    /// because a false name can only end the client's own request.
    pub(crate) fn set_user(&self, credentials: impl FnOnce() -> Option<Credentials>) {
        let credentials = (self.store.digest() != 0).then(credentials).flatten();
        let name = credentials.as_ref().map(Credentials::user);
        let name = name.filter(|name| !self.users.file_has_name(name));
        // On a WebSocket, an earlier request of a removed user may still be waiting.
        if let Some(user) = name.and_then(|name| Some((name.to_owned(), self.store.find(name)?))) {
            *self.user.lock() = Some(user);
        }
    }

    /// Runs `work` until it ends or its user is found to have changed.
    pub(crate) async fn guard<F: Future + Unpin>(
        watched: Option<&Arc<Self>>,
        work: F,
    ) -> Result<F::Output, ApiError> {
        let Some(watched) = watched else {
            return Ok(work.await);
        };
        tokio::select! {
            biased;
            () = watched.revoked.notified() => Err(ApiError::Revoked),
            done = access_check::scope(Some(watched.clone()), work) => Ok(done),
        }
    }
}

impl AccessCheck for Revocation {
    fn is_valid(&self, wait_max: Duration) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            let Some((name, record)) = self.user.lock().clone() else {
                return true;
            };
            // The request then reports that it has found no leader.
            let Ok(newest) = self.store.read(wait_max).await else {
                return false;
            };
            let is_valid = newest.get(&name) == Some(&record);
            if !is_valid {
                self.revoked.notify_one();
                // Lets `guard` drop the request. Only the task of a session continues.
                tokio::task::yield_now().await;
            }
            is_valid
        })
    }
}
