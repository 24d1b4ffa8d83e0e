//! Handling of a full log disk: logging and leadership transfer.
//!
//! ```text
//!   the leader's disk is full ─► does a majority have space? ── yes ─► transfer leadership
//!                                  └─ no ─► reject writes with "disk full" and check again later
//!   commits are stuck ─► do they need a full voter? ── yes ─► reject writes until they resume
//! ```
//!
//! A follower whose disk is full accepts no commands (`raft::serve`), continues to vote, and
//! catches up when space becomes available.
//!
//! Invariant 1: leadership is transferred only to a voter that has just reported free space, so
//! that it does not circulate among nodes whose disks are all full. A majority must have space,
//! because a leader that can't commit its first entry serves no reads either.
//!
//! Invariant 2: while too few voters have space, a full leader tries a transfer at most once per
//! [`QUERY_INTERVAL`], and rejects writes immediately.

use crate::cluster::Membership;
use crate::raft::StepDownRequests;
use crate::{NodeId, StateMachine, WriteError};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::Instant;

/// Interval between checks of the local log when no write triggers a check.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Minimum interval between queries for the other voters' free space.
const QUERY_INTERVAL: Duration = Duration::from_secs(2);

impl<M: StateMachine> Membership<M> {
    /// Logs when the disk becomes full and when it has space again. While the disk is full, tries
    /// to transfer leadership, both periodically and on request.
    pub(super) async fn run_disk_full_handler(self: Arc<Self>, mut requests: StepDownRequests) {
        let (mut was_full, mut last_failure) = (false, None);
        loop {
            let request = tokio::select! {
                biased;
                request = requests.recv() => request,
                () = self.state.ticker.next(POLL_INTERVAL) => None,
            };
            let (node, is_full) = (self.state.node, self.state.log.is_full());
            if is_full && !was_full {
                tracing::error!(
                    %node,
                    "the disk is full: this node accepts no entries until there is space for its \
                     log"
                );
            } else if was_full && !is_full {
                tracing::info!(%node, "the log's disk has free space again");
            }
            was_full = is_full;
            let stepped_down = match is_full {
                true => self.step_down(&mut last_failure).await,
                false => self.raft.leader_term().is_none(),
            };
            if let Some(request) = request {
                // The caller may have stopped waiting.
                request.send(stepped_down).ok();
            }
        }
    }

    /// Makes a leader reject writes while its entries wait for voters whose disks are full.
    pub(super) async fn check_space_of_quorum(&self, is_stalled: bool) {
        let committed = self.raft.committed();
        let is_full =
            is_stalled && self.needs_full_voter().await && self.raft.committed() == committed;
        self.state.quorum_is_full.store(is_full, Ordering::Relaxed);
        if is_full {
            // A proposer whose slots are all in use doesn't look at its queue.
            let writers = &self.writes.writers;
            writers.for_each_queue(|queue| queue.return_all(&WriteError::DiskFull));
        }
    }

    async fn needs_full_voter(&self) -> bool {
        let mut space = self.peers.query_space().await;
        space.insert(self.state.node, true);
        let members = self.raft.members();
        members.is_quorum(|node| space.contains_key(node))
            && !members.is_quorum(|node| space.get(node) == Some(&true))
    }

    /// Transfers leadership to a voter whose log has space. Returns whether this node is no longer
    /// the leader. `last_failure` is the time of the last unsuccessful attempt.
    async fn step_down(&self, last_failure: &mut Option<Instant>) -> bool {
        if self.raft.leader_term().is_none() {
            return true;
        }
        if last_failure.is_some_and(|at| at.elapsed() < QUERY_INTERVAL) {
            return false;
        }
        let space = self.peers.query_space().await;
        let has_space = |node: &NodeId| space.get(node) == Some(&true);
        let transferred = match self.raft.successor(|node| has_space(&node)) {
            Some(to) if self.raft.members().is_quorum(has_space) => self.transfer_to(to).await,
            _ => false,
        };
        *last_failure = (!transferred).then(Instant::now);
        transferred
    }

    async fn transfer_to(&self, to: NodeId) -> bool {
        let node = self.state.node;
        tracing::warn!(
            %node,
            %to,
            "the disk is full; transferring leadership to a node that has space"
        );
        let patience = Duration::from_millis(self.state.settings.transfer_ms);
        let Ok(_lock) = tokio::time::timeout(patience, self.lock_changes()).await else {
            return false;
        };
        if let Err(error) = self.transfer_once(Some(to)).await {
            let error = error.error();
            tracing::warn!(%node, %to, %error, "failed to transfer leadership");
        }
        self.raft.leader_term().is_none()
    }

    /// Returns whether this node is in service and has log space, so that a leader that can't
    /// serve can transfer leadership to it.
    pub(crate) fn has_space(&self) -> bool {
        !self.state.log.is_full() && self.state.serves()
    }
}
