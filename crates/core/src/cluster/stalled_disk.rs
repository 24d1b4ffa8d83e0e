//! Handling of a log disk that hangs (safety rule 52: stalled disks).
//!
//! ```text
//!   no sync completes ─► stalled ─► are the other voters a healthy majority?
//!                                     ├─ yes ─► transfer leadership, and reject requests
//!                                     └─ no ──► keep leading, and ask again
//! ```
//!
//! The followers commit without the leader's disk, so Raft itself never replaces such a leader.
//!
//! Invariant: the majority doesn't include this node, which can't store a vote, nor a voter whose
//! disk was slow a moment ago. The leadership therefore doesn't circulate if all disks are slow.

use crate::cluster::Membership;
use crate::cluster::transfer::Drain;
use crate::state::SYNC_CHECK_INTERVAL;
use crate::{NodeId, StateMachine, WriteError};
use std::sync::Arc;
use tokio::time::Instant;

impl<M: StateMachine> Membership<M> {
    pub(super) async fn run_stalled_disk_handler(self: Arc<Self>) {
        tokio::join!(self.check_syncs(), self.handle_stalls());
    }

    async fn check_syncs(&self) {
        let writers = &self.writes.writers;
        loop {
            self.state.ticker.next(SYNC_CHECK_INTERVAL).await;
            let is_idle = self.state.syncs.check();
            if is_idle && self.raft.leader_term().is_some() && self.has_unlogged_work() {
                // A failure also fails the log's next call, and a full disk has its own handler.
                let done = self.state.syncs.track(0, Box::new(drop));
                self.state.log.probe(done);
            }
            if self.raft.is_sidelined() {
                // The proposers may be waiting for the disk too.
                let error = WriteError::NotLeader { leader: None };
                writers.for_each_queue(|queue| queue.return_all(&error));
            }
        }
    }

    /// A write or a load that hangs while it reads a page never reaches the log.
    fn has_unlogged_work(&self) -> bool {
        self.writes.writers.are_busy() || self.state.loads.borrow().staged.is_some()
    }

    async fn handle_stalls(&self) {
        let node = self.state.node;
        let mut stalls = self.state.syncs.stalls();
        while stalls.wait_for(|is_stalled| *is_stalled).await.is_ok() {
            tracing::error!(%node, "the disk is stalled: no sync of the log has completed");
            let since = Instant::now();
            while self.state.syncs.is_stalled() {
                self.leave_leadership().await;
                self.state.ticker.next(SYNC_CHECK_INTERVAL).await;
            }
            tracing::info!(%node, after = ?since.elapsed(), "the disk responds again");
        }
    }

    /// Transfers leadership, if this node leads and the other voters can continue without it.
    async fn leave_leadership(&self) {
        if self.raft.leader_term().is_none() {
            return;
        }
        let space = self.peers.query_space().await;
        let is_able = |node: &NodeId| space.get(node) == Some(&true);
        if !self.raft.members().is_quorum(is_able) || !self.state.syncs.is_stalled() {
            return;
        }
        let Some(to) = self.raft.successor(|node| is_able(&node)) else {
            return;
        };
        let node = self.state.node;
        tracing::warn!(%node, %to, "the disk is stalled; transferring leadership");
        // It doesn't take the lock for changes, whose holder may be waiting for the disk.
        if let Err(error) = self.attempt_transfer(to, Drain::Briefly).await {
            let error = error.error();
            tracing::warn!(%node, %to, %error, "failed to transfer leadership");
        }
    }

    /// Returns whether no leader should transfer its leadership to this node at present.
    pub(crate) fn declines_leadership(&self) -> bool {
        self.is_stopping.get().is_some()
            || self.state.syncs.was_slow()
            || self.state.trust.borrow().lacks_results()
    }
}
