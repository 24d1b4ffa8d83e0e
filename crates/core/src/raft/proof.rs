//! This node's own record of the responses that prove its leadership (safety rule 42: leases).
//!
//! A member that accepts a request had seen no later term when that request was *sent*. The
//! response says nothing about a later time, however late it arrives. Openraft records the same
//! times, but its clock stops during a suspend, so every lease is also checked here.
//!
//! - Invariant 1: the clock is read before a request is sent, and a response is recorded with the
//!   time and the term of its own request.
//! - Invariant 2: a response is recorded before openraft sees it, so whenever openraft is right,
//!   this record agrees without a wait.
//!
//! The record of a removed member stays until the term ends.

use crate::state::LeaseClock;
use crate::{NodeId, Term};
use sqlrep_env::{Lock, Moment};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A leader supports itself for as long as openraft reports that it leads.
const ALWAYS: Moment = Moment(Duration::MAX);

/// The term of a request, and a time before it was sent.
pub(super) type Sent = (Term, Moment);

pub(crate) struct Proofs {
    node: NodeId,
    clock: LeaseClock,
    accepted: Lock<Accepted>,
}

/// The newest request of one term that each member has accepted.
#[derive(Default)]
struct Accepted {
    term: Term,
    by: BTreeMap<u64, Moment>,
}

impl Proofs {
    pub(super) fn new(node: NodeId, clock: LeaseClock) -> Self {
        Self {
            node,
            clock,
            accepted: Lock::default(),
        }
    }

    pub(super) fn now(&self) -> Moment {
        self.clock.now()
    }

    /// Records that `member` has accepted this node as its leader in response to a request.
    pub(super) fn record(&self, member: NodeId, (term, stamp): Sent) {
        let mut accepted = self.accepted.lock();
        if accepted.term < term {
            let by = BTreeMap::new();
            *accepted = Accepted { term, by };
        }
        if accepted.term == term {
            let newest = accepted.by.entry(member.get()).or_insert(stamp);
            *newest = stamp.max(*newest);
        }
    }

    /// Returns the latest time at which a majority of each set of `voters` still supported this
    /// node in `term`. A joint membership has two sets.
    fn quorum_time(&self, term: Term, voters: &[BTreeSet<u64>]) -> Option<Moment> {
        let accepted = self.accepted.lock();
        let of_voter = |voter: &u64| match *voter == self.node.get() {
            true => Some(ALWAYS),
            false => accepted
                .by
                .get(voter)
                .copied()
                .filter(|_| accepted.term == term),
        };
        // Every weak read gets here, and for a few voters this is cheaper than sorting a copy.
        let of_set = |set: &BTreeSet<u64>| {
            let stamps = || set.iter().filter_map(of_voter);
            let has_majority = |at: &Moment| 2 * stamps().filter(|it| it >= at).count() > set.len();
            stamps().filter(has_majority).max()
        };
        voters.iter().map(of_set).min()?
    }

    /// Returns the time since [`quorum_time`](Self::quorum_time), including any suspend.
    pub(super) fn age(&self, term: Term, voters: &[BTreeSet<u64>]) -> Duration {
        let proven = self.quorum_time(term, voters);
        proven.map_or(Duration::MAX, |stamp| self.clock.now().since(stamp))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Settings;

    fn node(id: u64) -> NodeId {
        NodeId::new(id).unwrap()
    }

    fn proofs() -> Proofs {
        let clock = LeaseClock::new(sqlrep_env::Env::inline(1).clock, &Settings::default());
        Proofs::new(node(1), clock)
    }

    /// Rule 42: a joint membership needs both majorities, and a read replica is in neither.
    #[tokio::test(start_paused = true)]
    async fn the_quorum_has_the_time_of_its_slowest_majority() {
        let proofs = proofs();
        let [two, three, four, _replica] = [2, 3, 4, 9].map(|id| {
            let stamp = Moment(Duration::from_millis(id));
            proofs.record(node(id), (Term(7), stamp));
            Some(stamp)
        });
        let time = |sets: &[&[u64]]| {
            let sets = sets.iter().map(|set| set.iter().copied().collect());
            proofs.quorum_time(Term(7), &Vec::from_iter(sets))
        };
        assert!(two < three && three < four);
        assert_eq!(time(&[&[1, 2]]), two);
        assert_eq!(time(&[&[1, 2, 4]]), four);
        assert_eq!(time(&[&[1, 2, 3, 4, 5]]), three);
        assert_eq!(time(&[&[1, 2, 4], &[1, 2, 4, 5]]), two);
        assert_eq!(time(&[&[1, 2, 4], &[4, 5, 6]]), None);
        assert_eq!(time(&[]), None);
        assert_eq!(proofs.age(Term(8), &[[1].into()]), Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn a_response_counts_only_in_its_term_and_never_lowers_the_time() {
        let (proofs, voters) = (proofs(), [[1, 2, 3].into()]);
        let [first, second, third] = [1, 2, 3].map(|ms| Moment(Duration::from_millis(ms)));
        proofs.record(node(3), (Term(6), third));
        assert_eq!(proofs.age(Term(7), &voters), Duration::MAX);
        proofs.record(node(2), (Term(7), second));
        proofs.record(node(2), (Term(7), first));
        proofs.record(node(3), (Term(6), third));
        assert_eq!(proofs.quorum_time(Term(7), &voters), Some(second));
    }
}
