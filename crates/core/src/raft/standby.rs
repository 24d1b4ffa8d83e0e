//! Followers that a majority does without.
//!
//! A commit needs a majority, and so does the confirmation of a read. Where they follow each other faster than [`PAUSE`], a voter that
//! came too late for the last one stands by: it is sent one request for all that gathered during a pause. That saves it most of its
//! syncs, and the leader most of the messages to it.
//!
//! ```text
//!   leader      1  2  3  4  5  6  7
//!   needed      1  2  3  4  5  6  7
//!   standing by 1        2-4      5-7
//! ```
//!
//! Invariant 1: the voters that don't stand by are a majority.
//! Invariant 2: after [`PAUSES_MAX`] pauses a voter races the others again, so a near one that was late once doesn't leave clients to a far one.
//!
//! It decides when a request leaves, never what counts as acknowledged. If one of that majority stalls, clients wait until the pause is
//! over, and the voter that they needed then stands by no more. Read replicas never do: they are there to be fresh.

use crate::NodeId;
use crate::state::Cluster;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::watch;

/// The shortest time that tokio's timers have; it ends at the next full millisecond behind that.
pub(super) const PAUSE: Duration = Duration::from_millis(1);

const PAUSES_MAX: u32 = 32;

/// Requests without a pause that follow: the first ones only bring it level with the others.
const RACED: u32 = 4;

/// How often in a row one follower came too late. A pause makes it late by itself.
#[derive(Default)]
pub(super) struct Streak(u32);

impl Streak {
    /// Counts a request; whether a pause is due.
    pub(super) fn pauses(&mut self, was_late: bool) -> bool {
        self.0 = if was_late {
            self.0 % (PAUSES_MAX + RACED) + 1
        } else {
            0
        };
        (1..=PAUSES_MAX).contains(&self.0)
    }
}

/// Those that stand by for one kind of request.
pub(crate) struct Standby {
    cluster: watch::Receiver<Arc<Cluster>>,
    voters: AtomicUsize,
}

/// One of them, until it is dropped.
struct Place<'a>(&'a Standby);

impl Drop for Place<'_> {
    fn drop(&mut self) {
        self.0.voters.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Standby {
    pub(super) fn new(cluster: watch::Receiver<Arc<Cluster>>) -> Self {
        let voters = AtomicUsize::new(0);
        Self { cluster, voters }
    }

    /// Holds back the next request to a follower that came too late; returns at once if it may not stand by.
    pub(super) async fn pause(&self, node: NodeId) {
        if let Some(_place) = self.place(node) {
            tokio::time::sleep(PAUSE).await;
        }
    }

    fn place(&self, node: NodeId) -> Option<Place<'_>> {
        let members = &self.cluster.borrow().members;
        members.get(&node).filter(|member| member.voter)?;
        let voters = members.values().filter(|member| member.voter).count();
        let one_more = |others: usize| (2 * (others + 1) < voters).then_some(others + 1);
        let taken = self
            .voters
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, one_more);
        taken.ok().map(|_| Place(self))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ClusterMember;
    use crate::memory::Switchboard;

    #[test]
    fn one_that_is_always_late_races_again_and_again() {
        let mut streak = Streak::default();
        for _again in 0..3 {
            assert!((0..PAUSES_MAX).all(|_| streak.pauses(true)));
            assert!((0..RACED).all(|_| !streak.pauses(true)));
        }
        assert!(streak.pauses(true) && !streak.pauses(false));
    }

    #[test]
    fn a_majority_never_stands_by_nor_does_a_read_replica() {
        let node = |id| NodeId::new(id).unwrap();
        for (voters, spare) in [(1, 0), (2, 0), (3, 1), (4, 1), (5, 2)] {
            let member = |id| {
                let (peer, voter) = (Switchboard::peer(node(id)), id <= voters);
                (node(id), ClusterMember { peer, voter })
            };
            let cluster = Cluster {
                members: (1..=7).map(member).collect(),
                ..Cluster::default()
            };
            let standby = Standby::new(watch::channel(Arc::new(cluster)).1);
            assert!(standby.place(node(7)).is_none() && standby.place(node(8)).is_none());
            for _again in 0..2 {
                let places = Vec::from_iter((2..=7).filter_map(|id| standby.place(node(id))));
                assert_eq!(places.len(), spare, "of {voters}");
            }
        }
    }
}
