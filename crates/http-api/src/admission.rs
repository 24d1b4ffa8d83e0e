//! Who may call which endpoint, by rqlite's permissions.
//!
//! Nodes trust each other: what a follower passes on isn't asked for again at the leader.

use crate::front::Call;
use hyper::header::{AUTHORIZATION, HeaderValue};
use sqlrep_access::{Admitted, Credentials, Permission, Users};
use sqlrep_hrana::Rights;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Guards the endpoints of one node.
pub(crate) struct Admission {
    /// None: everybody may do everything.
    users: Option<Arc<Users>>,
    /// Whether it was told that credentials are of no use here.
    told: AtomicBool,
}

impl Admission {
    pub(crate) fn new(users: Option<Arc<Users>>) -> Self {
        Self {
            users,
            told: AtomicBool::new(false),
        }
    }

    /// Whether anybody is asked who he is.
    pub(crate) fn asks(&self) -> bool {
        self.users.is_some()
    }

    pub(crate) async fn admits(
        &self,
        call: &Call<'_>,
        needs: &'static [Permission],
        before: &Admitted,
    ) -> bool {
        let header = call.headers.get(AUTHORIZATION);
        let Some(users) = &self.users else {
            if header.is_some() && !self.told.swap(true, Ordering::Relaxed) {
                tracing::warn!(
                    "a client sent credentials, and this node has no --auth: everybody may do everything"
                );
            }
            return true;
        };
        let header = header.map(HeaderValue::as_bytes).unwrap_or_default();
        before.allows(users, header, needs).await
    }

    /// What somebody may do through libSQL's protocol; none for one who may not even read.
    pub(crate) async fn rights(&self, who: Option<&Credentials>) -> Option<Rights> {
        let Some(users) = &self.users else {
            return Some(Rights { write: true });
        };
        let more = [Permission::Execute];
        let given = users.allowed(who, &[Permission::Query], &more).await?;
        let write = given.contains(&Permission::Execute);
        Some(Rights { write })
    }
}
