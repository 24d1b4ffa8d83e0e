//! Ends the log with a cut before a member stops, so that its last checkpoint includes every
//! command. A later release may execute commands differently, and then has none left to replay.
//!
//! If the cluster can't commit without the stopping member, the leader also holds its writes back
//! until that member is gone. The nodes that remain therefore end with the same cut.

use crate::member::Inner;
use crate::peers::{PeerRequest, PeerResponse};
use crate::state::CutNeed;
use crate::{EntryId, NodeId, StateMachine};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout, timeout_at};

impl<M: StateMachine> Inner<M> {
    fn is_settled(&self) -> bool {
        self.state.machine.is_settled() && *self.state.cut.borrow() == CutNeed::None
    }

    /// Asks the leader for a cut, and applies it. Without a leader, the next start replays instead.
    pub(super) async fn settle_before_stop(self: &Arc<Self>) {
        if self.state.machine.rules().is_none() || !self.state.can_lead() {
            return;
        }
        let deadline = Instant::now() + Duration::from_millis(self.state.settings.drain_ms);
        while let Some(leader) = self.raft.recent_leader()
            && !self.membership.has_earlier_engine(leader)
        {
            let settled = timeout_at(deadline, self.settle_through(leader, deadline)).await;
            if settled == Ok(true) || self.is_settled() || !self.raft.poll_leader(deadline).await {
                return;
            }
        }
    }

    /// Returns whether this node has applied the cut.
    async fn settle_through(self: &Arc<Self>, leader: NodeId, deadline: Instant) -> bool {
        let end = match leader == self.state.node {
            true => self.settle_for(leader).await,
            false => match self.peers.call(leader, PeerRequest::Settle, deadline).await {
                Ok(PeerResponse::Applied(end)) => end,
                _ => None,
            },
        };
        let Some(end) = end else { return false };
        self.state.applied_before(end.index.next()).await;
        true
    }

    /// As the leader, returns an entry that leaves all databases settled, and that follows every
    /// write which `stopping` has acknowledged to its clients.
    pub(super) async fn settle_for(self: &Arc<Self>, stopping: NodeId) -> Option<EntryId> {
        self.raft.leader_term()?;
        if self.has_majority_without(stopping).await {
            return self.cut_unless_settled().await;
        }
        let (sender, receiver) = oneshot::channel();
        let inner = self.clone();
        self.tasks.spawn(async move {
            let _pause = inner.writes.writers.pause();
            let settle = async {
                inner.writes.writers.drained().await;
                inner.cut_unless_settled().await
            };
            let patience = Duration::from_millis(inner.state.settings.drain_ms);
            let end = timeout(patience, settle).await.ok().flatten();
            // Sending fails only if the caller has stopped waiting.
            sender.send(end).ok();
            sleep(inner.raft.election_timeout_max()).await;
        });
        receiver.await.ok()?
    }

    async fn has_majority_without(&self, stopping: NodeId) -> bool {
        // A voter that is stopping too declines this query.
        let others = self.peers.query_space().await;
        let stays = |node: &NodeId| match *node == self.state.node {
            true => self.membership.is_stopping.get().is_none(),
            false => others.contains_key(node),
        };
        (self.raft.members()).is_quorum(|node| *node != stopping && stays(node))
    }

    async fn cut_unless_settled(&self) -> Option<EntryId> {
        let term = self.raft.leader_term().filter(|_| self.state.can_lead())?;
        let applied = *self.state.applied.borrow();
        if applied.is_some_and(|applied| applied.term == term) && self.is_settled() {
            return applied;
        }
        if self.raft.lacks_quorum() {
            return None;
        }
        let cut = self.writes.commit_cut(term).await;
        let node = self.state.node;
        cut.inspect_err(|error| tracing::info!(%node, %error, "failed to commit a last cut"))
            .ok()
    }
}
