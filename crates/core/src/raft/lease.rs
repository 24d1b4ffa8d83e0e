//! Checking the leader lease without a round trip to Raft's task (safety rule 42: leases).
//!
//! ```text
//!   Raft's metrics: role, term, send time of the last quorum-acknowledged request ─┐
//!   outgoing messages (raft::wire, raft::snapshot): commits, transfers, votes ─────┤
//!                                                          leased, lease_index ◄───┘
//! ```
//!
//! A member that acknowledged a request sent at time `t` grants no vote until `t + lease`, unless
//! this leader transfers leadership or votes for another node itself. The length of that period
//! depends on the member's settings, which this node does not know, so the lease is the minimum
//! over all profiles (`Settings::lease_duration`). Until it expires there is no other leader, even
//! if the metrics that report `t` are stale, because newer metrics can only report a later time.
//! Their clock stops during a suspend, so `Raft::leased` also checks the time that `proof` records.
//!
//! Stale metrics can hide only this node's own actions: a leadership transfer, a vote, or a commit.
//! These affect other nodes only after a message has left this node, and every such message is
//! recorded here before it is sent.
//!
//! - Invariant 1: the lease of a term is revoked here before a message that transfers that term's
//!   leadership is sent.
//! - Invariant 2: the leases of all terms before a vote's term are revoked here before the vote
//!   response is sent.
//! - Invariant 3: [`Lease::announced_end`] is updated to cover a message's commit index before that
//!   message is sent. This applies to every message with entries or a commit index.
//! - Invariant 4: a revoked lease never becomes valid again in the same term.
//!
//! # Why a weak read sees the leader's state (rule 42)
//!
//! The rows are computed from an applied state at or after the position `at`. Before the read runs,
//! `at` has reached `Raft::lease_index`, which was called after the read arrived. After the read,
//! `Raft::leased` returns the term of `at`.
//!
//! 1. At some moment after the rows were computed, no leader of a later term had been elected. This
//!    follows from the quorum's unexpired lease and from invariants 1 and 2. So every entry that
//!    was committed when the read arrived belongs to this term or an earlier one.
//! 2. Entries committed in earlier terms precede the first entry of this term, and `at` is in this
//!    term.
//! 3. An entry of this term that a client could have observed before the read arrived was observed
//!    either on this node, whose visible state never moves backward, or on a node that was notified
//!    of the commit. By invariant 3, `at` is not before that entry.
//!
//! Metrics from an earlier set of voters remain valid across membership changes. The majorities of
//! two consecutive memberships overlap, whether one of them is joint or they differ by one voter.
//! A further change begins only after a quorum of the previous one has acknowledged its entry. That
//! entry was sent after `t`, so those voters withhold their votes for at least as long. A read
//! replica makes the same promise as a voter, so its responses still count after its promotion. A
//! leader never removes itself.
//!
//! A node that has sent no entries or commit index since it started needs no lease. If `at` is in
//! this term, the term's first entry is committed, so any later leader must have that entry, but no
//! other node has received it. A single-node cluster therefore does not depend on a clock.
//!
//! If no lease is known here, the caller queries Raft's task.
//!
//! # Who keeps the promise
//!
//! `vote_guard` does, because openraft's own lease has exceptions:
//!
//! - Openraft lets a voter elect its own leader again at once. That leader may have restarted and
//!   forgotten its read leases, so `vote_guard` makes no such exception.
//! - The election of a transfer is exempt in both. It belongs to the term after the one whose lease
//!   was revoked. A delayed request can't depose a later leader, whose term is at least as high.
//! - Openraft lets a leader campaign whose transfer has expired, but `timers` prevents that. The
//!   revoked lease stays revoked until another election ends the term.
//!
//! Votes and heartbeats may arrive arbitrarily late. A vote is checked when it leaves the voter,
//! and a response extends the lease only from the time of its own request.

use crate::raft::TypeConfig;
use crate::{EntryId, NodeId, Term};
use openraft::{Instant as _, RaftMetrics, ServerState};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Tracks outgoing messages that affect the lease and that stale metrics would not show.
#[derive(Default)]
pub(crate) struct Lease {
    /// One past the last index announced to another node as committed. It is 0 before the first
    /// such message, and at least 1 afterwards.
    announced_end: AtomicU64,
    /// The highest term whose lease has been revoked.
    revoked: AtomicU64,
}

impl Lease {
    /// Records that a message with entries or with this commit position is about to be sent
    /// (invariant 3).
    pub(crate) fn record_commit(&self, committed: Option<EntryId>) {
        let end = committed.map_or(0, |id| id.index.next().0).max(1);
        // Most messages announce nothing new. Skip the write then, because readers share this cache
        // line.
        if self.announced_end() < end {
            self.announced_end.fetch_max(end, Ordering::SeqCst);
        }
    }

    /// Records that a message that transfers the leadership of `term` is about to be sent
    /// (invariant 1).
    pub(crate) fn record_transfer(&self, term: Term) {
        self.revoked.fetch_max(term.0, Ordering::SeqCst);
    }

    /// Records that a response with a vote in `term` is about to be sent (invariant 2).
    pub(crate) fn record_vote(&self, term: Term) {
        let before = term.0.saturating_sub(1);
        self.revoked.fetch_max(before, Ordering::SeqCst);
    }

    pub(crate) fn announced_end(&self) -> u64 {
        self.announced_end.load(Ordering::SeqCst)
    }

    pub(crate) fn is_revoked(&self, term: Term) -> bool {
        term.0 <= self.revoked.load(Ordering::SeqCst)
    }

    /// Returns the current term if, according to `metrics`, `node` is the leader and holds an
    /// unexpired lease of duration `length`.
    pub(super) fn valid_term(
        &self,
        metrics: &RaftMetrics<TypeConfig>,
        node: NodeId,
        length: Duration,
    ) -> Option<Term> {
        let leads = metrics.current_leader == Some(node.get());
        let leads = leads && metrics.state == ServerState::Leader;
        let term = leads.then_some(Term(metrics.current_term))?;
        let acknowledged = metrics.last_quorum_acked.as_ref();
        let is_valid = || acknowledged.is_some_and(|at| at.elapsed() < length);
        let is_safe = self.announced_end() == 0 || is_valid();
        (is_safe && !self.is_revoked(term)).then_some(term)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::LogIndex;
    use openraft::type_config::TypeConfigExt;

    const MS: Duration = Duration::from_millis(1);

    fn node(id: u64) -> NodeId {
        NodeId::new(id).unwrap()
    }

    fn led_by(leader: u64) -> RaftMetrics<TypeConfig> {
        let mut metrics = RaftMetrics::new_initial(1);
        metrics.state = ServerState::Leader;
        metrics.current_leader = Some(leader);
        metrics.current_term = 7;
        metrics.last_quorum_acked = Some(TypeConfig::now().into());
        metrics
    }

    fn after_first_message() -> Lease {
        let lease = Lease::default();
        lease.record_commit(None);
        lease
    }

    /// Rule 42: a lease is measured from the send time of the last request that a quorum
    /// acknowledged. It expires even if the metrics do not change, as happens when a process is
    /// paused.
    #[tokio::test(start_paused = true)]
    async fn lease_expires_even_if_the_metrics_are_stale() {
        let (lease, metrics) = (after_first_message(), led_by(1));
        let valid_term = || lease.valid_term(&metrics, node(1), 600 * MS);
        assert_eq!(valid_term(), Some(Term(7)));
        tokio::time::advance(599 * MS).await;
        assert_eq!(valid_term(), Some(Term(7)));
        tokio::time::advance(MS).await;
        assert_eq!(valid_term(), None);
        tokio::time::advance(3_600_000 * MS).await;
        assert_eq!(valid_term(), None);
    }

    /// Rule 42: only a leader has a lease. It must have been acknowledged or have sent nothing yet,
    /// and the lease must not have been revoked.
    #[tokio::test(start_paused = true)]
    async fn lease_requires_a_leader_that_was_acknowledged_or_has_sent_nothing() {
        let valid_term = |lease: &Lease, metrics| lease.valid_term(&metrics, node(1), 600 * MS);
        let last_quorum_acked = None;
        let unacknowledged = || RaftMetrics {
            last_quorum_acked,
            ..led_by(1)
        };
        assert_eq!(valid_term(&after_first_message(), led_by(1)), Some(Term(7)));
        assert_eq!(valid_term(&after_first_message(), unacknowledged()), None);
        assert_eq!(
            valid_term(&Lease::default(), unacknowledged()),
            Some(Term(7))
        );
        for lease in [Lease::default(), after_first_message()] {
            for state in [
                ServerState::Follower,
                ServerState::Candidate,
                ServerState::Learner,
                ServerState::Shutdown,
            ] {
                let metrics = RaftMetrics { state, ..led_by(1) };
                assert_eq!(valid_term(&lease, metrics), None);
            }
            assert_eq!(valid_term(&lease, led_by(2)), None);
            lease.record_transfer(Term(6));
            assert_eq!(valid_term(&lease, led_by(1)), Some(Term(7)));
            lease.record_vote(Term(8));
            assert_eq!(valid_term(&lease, led_by(1)), None);
        }
    }

    /// Rule 42: a leadership transfer permanently revokes the lease of its term, and a vote revokes
    /// the leases of all earlier terms.
    #[test]
    fn transfers_and_votes_revoke_leases() {
        let lease = Lease::default();
        let revoked = |term| lease.is_revoked(Term(term));
        lease.record_vote(Term(0));
        assert!(!revoked(1));
        lease.record_vote(Term(7));
        assert!(revoked(6) && !revoked(7));
        lease.record_transfer(Term(7));
        assert!(revoked(7) && !revoked(8));
        lease.record_vote(Term(3));
        assert!(revoked(7) && !revoked(8));
    }

    #[test]
    fn announced_commit_position_never_decreases() {
        let lease = Lease::default();
        let id = |index| {
            Some(EntryId {
                term: Term(1),
                index: LogIndex(index),
            })
        };
        for (announced_end, end) in [(None, 1), (id(4), 5), (id(2), 5), (None, 5), (id(5), 6)] {
            lease.record_commit(announced_end);
            assert_eq!(lease.announced_end(), end);
        }
    }
}
