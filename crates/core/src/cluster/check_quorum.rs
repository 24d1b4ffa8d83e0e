//! Pauses the heartbeats of a leader that has lost its quorum. A follower that still receives
//! heartbeats refuses to vote for another node, which could leave the remaining members one vote
//! short indefinitely.
//!
//! ```text
//!   no quorum for `PATIENCE` election timeouts ─► no heartbeats for `SILENT` election timeouts
//!     ─► heartbeats resume, if this node is still the leader ─► …
//! ```
//!
//! Openraft has a similar option, but it acts as soon as a lease expires. That also happens on a
//! busy host, and would cause needless leader changes.
//!
//! The leader does not step down, because it may have the newest log and so be the only node that
//! can win an election.

use crate::StateMachine;
use crate::cluster::Membership;
use std::sync::Arc;

/// Number of election timeouts without a quorum before heartbeats are paused.
const PATIENCE: u32 = 8;

/// Length of the pause in election timeouts: one for the followers' leases to expire, one for a
/// follower to start an election, and one for the votes to be synced.
const SILENT: u32 = 3;

impl<M: StateMachine> Membership<M> {
    pub(super) async fn run_quorum_check(self: Arc<Self>) {
        let (raft, node) = (&self.raft, self.state.node);
        let election = raft.election_timeout_max();
        let mut missed = 0;
        while raft.wait_until_leader().await.is_some() {
            self.state.ticker.next(election).await;
            let is_followed = raft.quorum_age().is_none_or(|age| age < election);
            missed = if is_followed { 0 } else { missed + 1 };
            let Some(term) = raft.leader_term().filter(|_| missed >= PATIENCE) else {
                continue;
            };
            if self.waits_for_disks().await {
                missed = 0;
                continue;
            }
            tracing::warn!(
                %node,
                %term,
                "the leader has lost its quorum; pausing heartbeats so that another leader can be \
                 elected"
            );
            raft.enable_heartbeats(false);
            let silent =
                tokio::time::timeout(SILENT * election, raft.wait_for_leadership_loss(term));
            // A timeout means that no other leader was elected.
            silent.await.ok();
            raft.enable_heartbeats(true);
            missed = 0;
        }
    }

    /// Returns whether this leader reaches a majority, but their disks are slow. Another leader
    /// would fare no better.
    async fn waits_for_disks(&self) -> bool {
        let mut reachable = self.peers.declining_voters().await;
        reachable.extend(self.raft.responsive_voters());
        self.raft
            .members()
            .is_quorum(|node| reachable.contains(node))
    }
}
