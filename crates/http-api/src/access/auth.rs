//! Authentication and authorization of requests, using rqlite's permissions.
//!
//! Nodes trust each other: the leader doesn't authorize a request again after a follower has
//! forwarded it.

use crate::router::Call;
use hyper::header::{AUTHORIZATION, HeaderValue};
use sqlrep_access::{AuthCache, Credentials, Permission, Users};
use sqlrep_hrana::Rights;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Checks requests against the node's users.
pub(crate) struct Authorizer {
    /// `None` if authentication is disabled, in which case all requests are allowed.
    users: Option<Arc<Users>>,
    /// Whether the warning about credentials sent without `--auth` has been logged.
    has_warned: AtomicBool,
}

impl Authorizer {
    pub(crate) fn new(users: Option<Arc<Users>>) -> Self {
        Self {
            users,
            has_warned: AtomicBool::new(false),
        }
    }

    /// Returns whether authentication is enabled.
    pub(crate) fn is_enabled(&self) -> bool {
        self.users.is_some()
    }

    pub(crate) async fn authorize(
        &self,
        call: &Call<'_>,
        needs: &'static [Permission],
        cache: &AuthCache,
    ) -> bool {
        let header = call.headers.get(AUTHORIZATION);
        let Some(users) = &self.users else {
            if header.is_some() && !self.has_warned.swap(true, Ordering::Relaxed) {
                tracing::warn!(
                    "a client sent credentials, but this node has no --auth: authentication is \
                     disabled and all requests are allowed"
                );
            }
            return true;
        };
        let header = header.map(HeaderValue::as_bytes).unwrap_or_default();
        cache.allows(users, header, needs).await
    }

    /// Returns a user's rights for the libSQL protocol, or `None` if the user may not read.
    pub(crate) async fn rights(&self, credentials: Option<&Credentials>) -> Option<Rights> {
        let Some(users) = &self.users else {
            return Some(Rights { write: true });
        };
        let more = [Permission::Execute];
        let granted = users
            .allowed(credentials, &[Permission::Query], &more)
            .await?;
        let write = granted.contains(&Permission::Execute);
        Some(Rights { write })
    }
}
