//! Handling of a full log disk: logging and leadership transfer.
//!
//! ```text
//!   the leader's disk is full ─► does another voter have space? ── yes ─► transfer leadership
//!                                  └─ no ─► reject writes with "disk full" and check again later
//! ```
//!
//! A follower whose disk is full accepts no entries (`raft::serve`), continues to vote, and catches
//! up when space becomes available.
//!
//! Invariant 1: leadership is transferred only to a voter that has just reported free space, so
//! that it does not circulate among nodes that are all full.
//!
//! Invariant 2: while no voter has space, the leader queries the others at most once per
//! [`QUERY_INTERVAL`], and rejects writes immediately.

use crate::cluster::Membership;
use crate::peers::{Answer, Ask};
use crate::raft::WayRequests;
use crate::{NodeId, StateMachine};
use futures_util::future::join_all;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Interval between checks of the local log when no write triggers a check.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Minimum interval between queries for the other voters' free space.
const ASK_INTERVAL: Duration = Duration::from_secs(2);

/// Timeout for a query. A voter that does not respond in time is assumed to be full.
const ASK_MAX: Duration = Duration::from_secs(1);

impl<M: StateMachine> Membership<M> {
    /// Logs when the disk becomes full and when it has space again. While the disk is full, tries
    /// to transfer leadership, both periodically and on request.
    pub(super) async fn keep_space(self: Arc<Self>, mut requests: WayRequests) {
        let (mut was_full, mut nobody_had) = (false, None);
        loop {
            let asked = tokio::select! {
                biased;
                asked = requests.recv() => asked,
                () = self.state.rhythm.next(POLL_INTERVAL) => None,
            };
            let (node, is_full) = (self.state.node, self.state.log.is_full());
            if is_full && !was_full {
                tracing::error!(%node, "the disk is full: this node accepts no entries until there is space for its log");
            } else if was_full && !is_full {
                tracing::info!(%node, "the log's disk has free space again");
            }
            was_full = is_full;
            let made_way = match is_full {
                true => self.make_way(&mut nobody_had).await,
                false => self.raft.leads().is_none(),
            };
            if let Some(asked) = asked {
                // The caller may have stopped waiting.
                asked.send(made_way).ok();
            }
        }
    }

    /// Transfers leadership to a voter whose log has space. Returns whether this node is no longer
    /// the leader. `last_failure` is the time of the last unsuccessful attempt.
    async fn make_way(&self, nobody_had: &mut Option<Instant>) -> bool {
        if self.raft.leads().is_none() {
            return true;
        }
        if nobody_had.is_some_and(|at| at.elapsed() < ASK_INTERVAL) {
            return false;
        }
        let handed_over = match self.successor_with_space().await {
            Some(to) => self.hand_to(to).await,
            None => false,
        };
        *nobody_had = (!handed_over).then(Instant::now);
        handed_over
    }

    async fn hand_to(&self, to: NodeId) -> bool {
        let node = self.state.node;
        tracing::warn!(%node, %to, "the disk is full; transferring leadership to a node that has space");
        let patience = Duration::from_millis(self.state.settings.transfer_ms);
        let Ok(_turn) = tokio::time::timeout(patience, self.turn()).await else {
            return false;
        };
        if let Err(undone) = self.hand_leadership(Some(to)).await {
            let error = undone.error();
            tracing::warn!(%node, %to, %error, "failed to transfer leadership");
        }
        self.raft.leads().is_none()
    }

    /// Returns the most up-to-date voter among the voters that have free space.
    async fn successor_with_space(&self) -> Option<NodeId> {
        let deadline = Instant::now() + ASK_MAX;
        let others = self.raft.voters_heard();
        let others = others.into_iter().filter(|id| *id != self.state.node);
        let asked = others.map(|node| async move {
            let answer = self.peers.call(node, Ask::Space, deadline).await;
            matches!(answer, Ok(Answer::Space(true))).then_some(node)
        });
        let with_space: Vec<NodeId> = join_all(asked).await.into_iter().flatten().collect();
        self.raft.successor(|node| with_space.contains(&node))
    }

    /// Returns whether this node is in service and has log space, so that a full leader can
    /// transfer leadership to it.
    pub(crate) fn has_space(&self) -> bool {
        !self.state.log.is_full() && self.state.serves()
    }
}
