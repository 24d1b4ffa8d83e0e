//! The promise not to elect another leader, on which all leases rest (safety rule 42: leases).
//!
//! Openraft makes the same promise, but forgets it when it sees a higher term, when the process
//! restarts, and when `cluster::failover` cuts it short. This guard applies to the messages
//! themselves, so it holds whatever openraft has decided: Raft tolerates a vote that is lost.
//!
//! Invariant: between a promise and its end, no message leaves this node that grants or requests a
//! vote. The election that completes a leadership transfer is exempt.

use crate::Term;
use crate::state::LeaseClock;
use sqlrep_env::{Lock, Moment};
use std::time::Duration;

pub(crate) struct VoteGuard {
    clock: LeaseClock,
    state: Lock<State>,
}

#[derive(Default)]
struct State {
    promised_until: Moment,
    /// The newest term in which a vote has left this node.
    voted: Term,
}

impl VoteGuard {
    pub(super) fn new(clock: LeaseClock) -> Self {
        let state = Lock::default();
        Self { clock, state }
    }

    /// Promises to elect no successor of the leader of `term`. Returns false if this node has
    /// already voted for one.
    pub(crate) fn promise(&self, term: Term) -> bool {
        let mut state = self.state.lock();
        let is_possible = state.voted <= term;
        if is_possible {
            state.promised_until = self.clock.now().after(self.clock.promised_time());
        }
        is_possible
    }

    /// Returns the time until the promise ends.
    pub(super) fn remaining(&self) -> Duration {
        self.clock.until(self.state.lock().promised_until)
    }

    /// Records a vote in `term` that is about to be sent. Returns false if it must not be sent.
    pub(super) fn allow_vote(&self, term: Term, is_transfer: bool) -> bool {
        let mut state = self.state.lock();
        let is_allowed = is_transfer || state.promised_until <= self.clock.now();
        if is_allowed {
            state.voted = state.voted.max(term);
        }
        is_allowed
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Settings;
    use sqlrep_env::Env;

    /// Rule 42: of a promise and a vote, only the earlier one takes effect.
    #[tokio::test(start_paused = true)]
    async fn promise_and_vote_exclude_each_other() {
        let clock = LeaseClock::new(Env::inline(1).clock, &Settings::default());
        let guard = VoteGuard::new(clock.clone());
        assert!(guard.promise(Term(4)) && !guard.allow_vote(Term(5), false));
        tokio::time::advance(clock.granted_time()).await;
        assert!(!guard.allow_vote(Term(5), false));
        tokio::time::advance(guard.remaining()).await;
        assert!(guard.allow_vote(Term(5), false) && !guard.promise(Term(4)));
        assert!(guard.promise(Term(5)) && guard.allow_vote(Term(6), true));
        assert!(!guard.promise(Term(5)));
    }
}
