//! Failure detection on the leader.
//!
//! The leader logs unresponsive voters, because each of them reduces fault tolerance, and a voter
//! that has lost its data does not recover without help (safety rule 6: two slots). It also removes
//! members that have been unresponsive for longer than the configured limit.

use crate::cluster::Membership;
use crate::{NodeId, StateMachine};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// Interval between checks.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Time after which an unresponsive voter is logged. A normal restart takes less.
const WARN_AFTER: Duration = Duration::from_secs(10);

/// For each unresponsive voter, when it stopped responding and whether that has been logged.
#[derive(Default)]
struct UnresponsiveVoters(BTreeMap<NodeId, (Instant, bool)>);

/// Maximum normal interval between two checks. A longer interval means that this process was
/// paused.
const INTERVAL_MAX: Duration = Duration::from_millis(1500);

/// How long each member has been silent. Time counts only while this leader was running and a
/// majority was responding to it: otherwise the fault may be the leader's own.
#[derive(Default)]
struct UnresponsiveTimes {
    members: BTreeMap<NodeId, Duration>,
    /// The time of the previous check, if a majority was responding then.
    checked: Option<Instant>,
}

impl UnresponsiveTimes {
    /// Updates the times after a check. `members` gives the time since each member's last
    /// acknowledgement, if any. `quorum_age` is the time since a majority last acknowledged this
    /// leader, or `None` if no majority is responding.
    fn update(
        &mut self,
        members: impl Iterator<Item = (NodeId, Option<Duration>)>,
        quorum_age: Option<Duration>,
    ) {
        let interval = self.checked.map(|checked| checked.elapsed());
        let counted = interval.filter(|interval| *interval <= INTERVAL_MAX && quorum_age.is_some());
        self.checked = quorum_age.map(|_| Instant::now());
        let before = std::mem::take(&mut self.members);
        let update = |(node, acknowledged): (NodeId, Option<Duration>)| {
            let total = before
                .get(&node)
                .map(|sum| *sum + counted.unwrap_or_default());
            let age = acknowledged.unwrap_or(Duration::MAX);
            let limit = age.saturating_sub(quorum_age.unwrap_or_default());
            (node, total.unwrap_or_default().min(limit))
        };
        self.members = members.map(update).collect();
    }

    fn of(&self, node: NodeId) -> Duration {
        self.members.get(&node).copied().unwrap_or_default()
    }
}

/// A change in a voter's availability that should be logged.
#[derive(Debug, PartialEq, Eq)]
enum VoterEvent {
    Unresponsive(NodeId),
    Recovered(NodeId),
}

impl UnresponsiveVoters {
    /// Records that the voters in `responsive` are currently responding, and returns the changes to
    /// log.
    fn update(
        &mut self,
        voters: &BTreeSet<NodeId>,
        responsive: &BTreeSet<NodeId>,
    ) -> Vec<VoterEvent> {
        let mut events = Vec::new();
        self.0.retain(|node, (_, logged)| {
            let is_back = responsive.contains(node);
            if is_back && *logged {
                events.push(VoterEvent::Recovered(*node));
            }
            !is_back && voters.contains(node)
        });
        for node in voters.difference(responsive) {
            let (since, logged) = self.0.entry(*node).or_insert((Instant::now(), false));
            if !*logged && since.elapsed() >= WARN_AFTER {
                *logged = true;
                events.push(VoterEvent::Unresponsive(*node));
            }
        }
        events
    }
}

impl<M: StateMachine> Membership<M> {
    /// While this node is the leader, logs and removes members that stay unresponsive.
    pub(super) async fn run_failure_detector(&self) {
        let mut unresponsive = UnresponsiveVoters::default();
        let mut times = UnresponsiveTimes::default();
        loop {
            self.state.ticker.next(POLL_INTERVAL).await;
            if self.raft.leader_term().is_none() {
                (unresponsive, times) =
                    (UnresponsiveVoters::default(), UnresponsiveTimes::default());
                continue;
            }
            let members = self.raft.members().peers.into_keys();
            let ages = members.map(|node| (node, self.raft.follower(node).acknowledged));
            times.update(ages, self.recent_quorum_age());
            self.reap(&times).await;
            let voters: BTreeSet<NodeId> =
                self.raft.members().voters.into_iter().flatten().collect();
            let responsive = self.raft.responsive_voters();
            let (here, all) = (responsive.len(), voters.len());
            for events in unresponsive.update(&voters, &responsive) {
                match events {
                    VoterEvent::Unresponsive(node) => {
                        tracing::warn!(
                            %node,
                            here,
                            all,
                            "a voter is not responding; check that it runs and that its disk \
                             isn't stalled. Only if it has lost its log or disk, restart it with \
                             an empty data directory, and it will rejoin under the same name"
                        )
                    }
                    VoterEvent::Recovered(node) => {
                        tracing::info!(%node, here, all, "a voter is responding again")
                    }
                }
            }
        }
    }
}

impl<M: StateMachine> Membership<M> {
    /// Returns the time since a majority last acknowledged this leader. Returns `None` if this node
    /// is not the leader, or if that time has reached the maximum election timeout.
    pub(super) fn recent_quorum_age(&self) -> Option<Duration> {
        let age = self.raft.quorum_age();
        age.filter(|age| *age < self.raft.election_timeout_max())
    }

    /// Removes one member that has been unresponsive for longer than its limit, if there is any.
    async fn reap(&self, times: &UnresponsiveTimes) {
        let members = self.raft.members();
        let settings = &self.state.settings;
        let is_dead = |node: &&NodeId| {
            let allowed = match members.votes(**node) {
                true => settings.reap_voter_ms,
                false => settings.reap_learner_ms,
            };
            let silent = times.of(**node);
            allowed > 0 && **node != self.state.node && silent >= Duration::from_millis(allowed)
        };
        let Some(node) = members.peers.keys().find(is_dead) else {
            return;
        };
        // A pause of this process goes unnoticed if it is shorter than the check interval, but it
        // may still exceed a short removal timeout. Give the member one more chance to respond, and
        // remove it only if a majority is still responding afterwards.
        let since = Instant::now();
        tokio::time::sleep(self.raft.election_timeout_max()).await;
        let is_back = self.raft.has_responded(*node, since.elapsed());
        if is_back || self.recent_quorum_age().is_none() {
            return;
        }
        match self.remove_here(*node).await {
            Ok(()) => tracing::warn!(%node, "removed a member that was unresponsive for too long"),
            // Too few other voters are responding, or leadership has changed. The next check
            // retries.
            Err(error) => {
                let error = error.error();
                tracing::info!(
                    %node,
                    %error,
                    "failed to remove an unresponsive member; will retry"
                );
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Runs one check per second, with a responsive majority.
    async fn run(
        times: &mut UnresponsiveTimes,
        seconds: u32,
        members: &[(NodeId, Option<Duration>)],
    ) {
        for _ in 0..seconds {
            tokio::time::advance(SECOND).await;
            times.update(members.iter().copied(), Some(Duration::ZERO));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn silence_of_a_new_member_is_counted_from_when_it_joined() {
        let [old, new] = [1, 2].map(|id| NodeId::new(id).unwrap());
        let mut times = UnresponsiveTimes::default();
        run(&mut times, 60, &[(old, None)]).await;
        run(&mut times, 2, &[(old, None), (new, None)]).await;
        assert_eq!((times.of(old), times.of(new)), (61 * SECOND, SECOND));
        run(&mut times, 1, &[(old, Some(SECOND))]).await;
        assert_eq!(times.of(old), SECOND);
        run(&mut times, 1, &[(old, None), (new, None)]).await;
        assert_eq!(times.of(new), Duration::ZERO, "it has rejoined");
    }

    #[tokio::test(start_paused = true)]
    async fn time_in_which_the_leader_was_paused_or_had_no_majority_is_not_silence() {
        let node = NodeId::new(2).unwrap();
        let silent = [(node, Some(1000 * SECOND))];
        let mut times = UnresponsiveTimes::default();
        run(&mut times, 3, &silent).await;
        tokio::time::advance(60 * SECOND).await;
        run(&mut times, 1, &silent).await;
        assert_eq!(times.of(node), 2 * SECOND);
        for _ in 0..60 {
            tokio::time::advance(SECOND).await;
            times.update(silent.into_iter(), None);
        }
        run(&mut times, 2, &silent).await;
        assert_eq!(times.of(node), 3 * SECOND);
    }

    #[tokio::test(start_paused = true)]
    async fn unresponsive_voter_and_its_return_are_each_reported_once() {
        let nodes = |ids: &[u64]| -> BTreeSet<NodeId> {
            ids.iter().filter_map(|id| NodeId::new(*id)).collect()
        };
        let (all, third) = (nodes(&[1, 2, 3]), NodeId::new(3).unwrap());
        let mut unresponsive = UnresponsiveVoters::default();
        assert_eq!(unresponsive.update(&all, &nodes(&[1, 2])), []);
        tokio::time::advance(WARN_AFTER / 2).await;
        assert_eq!(
            unresponsive.update(&all, &all),
            [],
            "a short outage is not reported"
        );
        assert_eq!(unresponsive.update(&all, &nodes(&[1, 2])), []);
        tokio::time::advance(WARN_AFTER).await;
        assert_eq!(
            unresponsive.update(&all, &nodes(&[1, 2])),
            [VoterEvent::Unresponsive(third)]
        );
        assert_eq!(unresponsive.update(&all, &nodes(&[1, 2])), []);
        assert_eq!(
            unresponsive.update(&all, &all),
            [VoterEvent::Recovered(third)]
        );
        unresponsive.update(&all, &nodes(&[1, 2]));
        tokio::time::advance(WARN_AFTER).await;
        let left = nodes(&[1, 2]);
        assert_eq!(
            unresponsive.update(&left, &left),
            [],
            "a removed voter is not reported"
        );
    }
}
