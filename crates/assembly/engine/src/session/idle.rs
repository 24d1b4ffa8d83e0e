//! The connections that optimistic transactions have left for later ones.
//!
//! Invariant: a connection with TEMP objects is returned only for the secret ID of the session that
//! left it. Any connection may be evicted, so a client must be able to recreate those objects.

use sqlrep_env::Lock;
use sqlrep_service::SessionId;
use sqlrep_sql::{Draft, IdleDraft};
use sqlrep_state_machine::{IdleList, SqlMemory};
use std::sync::Arc;

/// Number of connections that stay whatever their size, or a large schema would be parsed for each
/// transaction.
const COUNT_MIN: usize = 2;

struct Idle {
    draft: IdleDraft,
    /// The session whose TEMP objects the connection has.
    session: Option<SessionId>,
}

/// The idle connections of all databases of a node, whose memory no other budget counts.
#[derive(Clone)]
pub struct IdleConnections(Arc<Lock<IdleList<Box<Idle>>>>);

impl IdleConnections {
    pub fn new(memory: &SqlMemory) -> Self {
        let list = IdleList::new(memory.idle_bytes_max() / 4, COUNT_MIN);
        Self(Arc::new(Lock::new(list)))
    }
}

/// The idle connections of one database, which are closed with this value.
pub(super) struct IdleDrafts {
    all: IdleConnections,
    owner: u64,
}

impl IdleDrafts {
    pub(super) fn new(all: &IdleConnections) -> Self {
        let owner = all.0.lock().new_owner();
        let all = all.clone();
        Self { all, owner }
    }

    /// Takes the connection that has the TEMP objects of `session`, or else one that has none.
    pub(super) fn take(&self, session: Option<SessionId>) -> Option<IdleDraft> {
        let mut list = self.all.0.lock();
        let idle = list.take_if(self.owner, |idle| idle.session == session)?;
        Some(idle.draft)
    }

    /// Ends a transaction and keeps its connection. One with TEMP objects needs a `session`.
    pub(super) fn keep(&self, draft: Draft, session: Option<SessionId>) {
        let draft = match draft.suspend() {
            Ok(Some(draft)) if session.is_some() || !draft.has_temporary() => draft,
            Ok(_) => return,
            // The transaction is over, and the next one finds any lasting failure again.
            Err(error) => return tracing::debug!(%error, "failed to keep a session's connection"),
        };
        let session = session.filter(|_| draft.has_temporary());
        let bytes = draft.memory_bytes();
        let idle = Box::new(Idle { draft, session });
        let evicted = self.all.0.lock().put(self.owner, idle, bytes);
        // Closing connections takes too long for the lock.
        drop(evicted);
    }
}

impl Drop for IdleDrafts {
    fn drop(&mut self) {
        let take = || self.all.0.lock().take(self.owner);
        while take().is_some() {}
    }
}
