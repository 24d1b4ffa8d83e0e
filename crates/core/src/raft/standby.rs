//! Batching for followers that the quorum does not need.
//!
//! Commits and read confirmations need only a majority. When they occur less than [`PAUSE`] apart,
//! a voter that responded too late to count toward the previous majority goes on *standby*: it
//! receives a single request for everything that accumulated during a pause. This saves the voter
//! most of its syncs, and the leader most of its messages to that voter.
//!
//! ```text
//!   leader      1  2  3  4  5  6  7
//!   needed      1  2  3  4  5  6  7
//!   on standby  1        2-4      5-7
//! ```
//!
//! Invariant 1: the voters that are not on standby form a majority.
//!
//! Invariant 2: after [`PAUSES_MAX`] pauses, a voter gets requests without delay again, so that a
//! nearby voter that was late once does not make clients depend on a distant voter.
//!
//! Standby affects only when a request is sent, never what counts as acknowledged. If a voter in
//! the majority stalls, clients wait until the pause ends. The voter on standby is then needed for
//! the majority, so it leaves standby. Read replicas are never on standby, because their purpose is
//! to be up to date. Neither are the holders of read leases, which every commit needs.

use crate::NodeId;
use crate::state::Cluster;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::watch;

/// The length of a pause, which is the resolution of tokio's timers. The pause is rounded up to the
/// next full millisecond.
pub(super) const PAUSE: Duration = Duration::from_millis(1);

const PAUSES_MAX: u32 = 32;

/// Number of requests sent without delay after `PAUSES_MAX` pauses. The first few only let the
/// voter catch up.
const UNDELAYED: u32 = 4;

/// Counts how many consecutive times a follower was late. A pause itself makes the follower late,
/// so the count wraps around.
#[derive(Default)]
pub(super) struct Streak(u32);

impl Streak {
    /// Counts a request and returns whether to pause.
    pub(super) fn should_pause(&mut self, was_late: bool) -> bool {
        self.0 = if was_late {
            self.0 % (PAUSES_MAX + UNDELAYED) + 1
        } else {
            0
        };
        (1..=PAUSES_MAX).contains(&self.0)
    }
}

/// Tracks how many voters are on standby for one kind of request.
pub(crate) struct Standby {
    cluster: watch::Receiver<Arc<Cluster>>,
    voters: AtomicUsize,
}

/// One voter's standby slot, released on drop.
struct StandbySlot<'a>(&'a Standby);

impl Drop for StandbySlot<'_> {
    fn drop(&mut self) {
        self.0.voters.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Standby {
    pub(super) fn new(cluster: watch::Receiver<Arc<Cluster>>) -> Self {
        let voters = AtomicUsize::new(0);
        Self { cluster, voters }
    }

    /// Delays the next request to a follower that was late. Returns immediately if the follower
    /// cannot go on standby.
    pub(super) async fn pause(&self, node: NodeId) {
        if let Some(_slot) = self.slot(node) {
            tokio::time::sleep(PAUSE).await;
        }
    }

    fn slot(&self, node: NodeId) -> Option<StandbySlot<'_>> {
        let members = &self.cluster.borrow().members;
        members.get(&node).filter(|member| member.voter)?;
        let voters = members.values().filter(|member| member.voter).count();
        let one_more = |others: usize| (2 * (others + 1) < voters).then_some(others + 1);
        let taken = self
            .voters
            .try_update(Ordering::Relaxed, Ordering::Relaxed, one_more);
        taken.ok().map(|_| StandbySlot(self))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ClusterMember;
    use crate::memory::MemoryNetwork;

    #[test]
    fn late_follower_periodically_gets_requests_without_delay() {
        let mut streak = Streak::default();
        for _again in 0..3 {
            assert!((0..PAUSES_MAX).all(|_| streak.should_pause(true)));
            assert!((0..UNDELAYED).all(|_| !streak.should_pause(true)));
        }
        assert!(streak.should_pause(true) && !streak.should_pause(false));
    }

    #[test]
    fn standby_excludes_a_majority_and_read_replicas() {
        let node = |id| NodeId::new(id).unwrap();
        for (voters, spare) in [(1, 0), (2, 0), (3, 1), (4, 1), (5, 2)] {
            let member = |id| {
                let (peer, voter) = (MemoryNetwork::peer(node(id)), id <= voters);
                (node(id), ClusterMember { peer, voter })
            };
            let cluster = Cluster {
                members: (1..=7).map(member).collect(),
                ..Cluster::default()
            };
            let standby = Standby::new(watch::channel(Arc::new(cluster)).1);
            assert!(standby.slot(node(7)).is_none() && standby.slot(node(8)).is_none());
            for _again in 0..2 {
                let slots = Vec::from_iter((2..=7).filter_map(|id| standby.slot(node(id))));
                assert_eq!(slots.len(), spare, "with {voters} voters");
            }
        }
    }
}
