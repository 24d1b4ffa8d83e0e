//! Stall detection: a leader logs a warning if it commits nothing although a majority is
//! responding.
//!
//! Heartbeats and log entries use separate connections. If only the entries get stuck, no election
//! follows and every member looks healthy, while all writes time out.

use crate::cluster::Membership;
use crate::{EntryId, StateMachine};
use std::time::Duration;

/// Interval between two checks.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Number of consecutive checks without a commit before the first warning. Checks are counted
/// instead of time, so that a pause of this process isn't taken for a stall.
const FIRST_WARNING: u64 = 4;

/// Maximum number of checks between warnings. The interval doubles until it reaches this limit.
const REPEAT_MAX: u64 = 300;

#[derive(Debug, PartialEq, Eq)]
enum Event {
    Stalled(Duration),
    Resumed,
}

#[derive(Default)]
struct StallDetector {
    committed: Option<EntryId>,
    /// Consecutive checks at which entries were waiting and `committed` hadn't changed.
    checks: u64,
    /// The value of `checks` at the last warning; zero before the first.
    warned_at: u64,
}

impl StallDetector {
    /// Records one check and returns the event to log, if any. `waiting` is true if this node is
    /// the leader, a majority is responding, and the log has uncommitted entries.
    fn check(&mut self, committed: Option<EntryId>, waiting: bool) -> Option<Event> {
        let advanced = committed != self.committed;
        if advanced || !waiting {
            let resumed = advanced && self.warned_at > 0;
            *self = Self {
                committed,
                ..Self::default()
            };
            return resumed.then_some(Event::Resumed);
        }
        self.checks += 1;
        if self.checks < self.warned_at + self.warned_at.clamp(FIRST_WARNING, REPEAT_MAX) {
            return None;
        }
        self.warned_at = self.checks;
        Some(Event::Stalled(Duration::from_secs(self.checks)))
    }
}

impl<M: StateMachine> Membership<M> {
    /// Checks for stalls periodically, until the member stops.
    pub(super) async fn detect_stalls(&self) {
        let (raft, node) = (&self.raft, self.state.node);
        let mut detector = StallDetector::default();
        loop {
            self.state.ticker.next(POLL_INTERVAL).await;
            let (committed, last) = (raft.committed(), self.state.log.state().last);
            let waiting = last > committed && self.recent_quorum_age().is_some();
            match detector.check(committed, waiting) {
                Some(Event::Stalled(duration)) => tracing::warn!(
                    %node,
                    ?duration,
                    committed = %describe(committed),
                    last = %describe(last),
                    replicated = %self.describe_replication(),
                    "this leader reaches its followers but commits nothing; check the followers' \
                     disks, and any proxy or firewall between the nodes"
                ),
                Some(Event::Resumed) => tracing::info!(%node, "commits have resumed"),
                None => {}
            }
            // At the first check, the entries may have only just been proposed.
            self.check_space_of_quorum(detector.checks > 1).await;
        }
    }

    /// Lists the last entry that each other voter has acknowledged.
    fn describe_replication(&self) -> String {
        let members = self.raft.members();
        let others = members.peers.keys().copied();
        let voters = others.filter(|node| *node != self.state.node && members.votes(*node));
        let line = |node| {
            format!(
                "node {node}: {}",
                describe(self.raft.follower(node).matched)
            )
        };
        voters.map(line).collect::<Vec<_>>().join(", ")
    }
}

fn describe(entry: Option<EntryId>) -> String {
    entry.map_or_else(|| "none".to_owned(), |entry| entry.index.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{LogIndex, Term};

    fn entry(index: u64) -> Option<EntryId> {
        Some(EntryId {
            term: Term(1),
            index: LogIndex(index),
        })
    }

    #[test]
    fn stall_is_logged_with_backoff_and_so_is_the_recovery() {
        let mut detector = StallDetector::default();
        let events: Vec<_> = (0..20).filter_map(|_| detector.check(None, true)).collect();
        let stalled = |seconds| Event::Stalled(Duration::from_secs(seconds));
        assert_eq!(events, [4, 8, 16].map(stalled));
        assert_eq!(detector.check(entry(1), true), Some(Event::Resumed));
    }

    #[test]
    fn neither_a_busy_nor_an_idle_leader_is_stalled() {
        let mut detector = StallDetector::default();
        assert!((0..20).all(|index| detector.check(entry(index), true).is_none()));
        assert!((0..20).all(|_| detector.check(entry(19), false).is_none()));
    }
}
