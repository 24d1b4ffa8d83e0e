//! The *standing grant*, which an idle proposer leaves in the queue. The next transaction takes it
//! on its own thread, and the proposer sleeps until that transaction commits.
//!
//! Invariant (safety rule 41: sessions): the grant is taken only by a transaction that would have
//! left the queue next, and the proposer takes nothing out until it has withdrawn the grant.

use super::{ExclusiveRequest, Granted, LAST_RECLAIM, Queue, State};
use tokio::time::Instant;

pub(super) enum Standing<G> {
    Absent,
    Free(G),
    Taken(Granted),
}

impl<Q, R, G> State<Q, R, G> {
    fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.pauses == 0 && self.closed.is_none()
    }
}

impl<Q, R, G> Queue<Q, R, G> {
    /// Leaves a standing grant. Only the proposer may call this, while the writer is free.
    pub(crate) fn leave_standing(&self, grant: G) {
        self.state().standing = Standing::Free(grant);
    }

    /// Takes the standing grant if it is `wanted`, with the same effect as
    /// [`next_exclusive`](Self::next_exclusive).
    pub(crate) fn take_standing(
        &self,
        request: &ExclusiveRequest,
        wanted: impl Fn(&G) -> bool,
    ) -> Option<(u64, G)> {
        let mut state = self.state();
        if !state.is_idle() || !matches!(&state.standing, Standing::Free(grant) if wanted(grant)) {
            return None;
        }
        state.count += 1;
        let number = LAST_RECLAIM + state.count;
        self.record_holder(&mut state, number, request);
        let taken = Standing::Taken(Granted {
            number,
            request: request.clone(),
            since: Instant::now(),
        });
        let Standing::Free(grant) = std::mem::replace(&mut state.standing, taken) else {
            unreachable!("the grant was just found to be free");
        };
        Some((number, grant))
    }

    /// Withdraws the standing grant, or returns the transaction that has taken it.
    pub(crate) fn withdraw_standing(&self) -> Option<Granted> {
        let standing = std::mem::replace(&mut self.state().standing, Standing::Absent);
        match standing {
            Standing::Taken(granted) => Some(granted),
            Standing::Absent | Standing::Free(_) => None,
        }
    }

    /// Waits until an item is queued or a pause begins. Only the proposer may call this.
    pub(crate) async fn wait_while_idle(&self) {
        while self.state().is_idle() {
            self.filled.notified().await;
        }
    }
}
