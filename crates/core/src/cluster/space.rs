//! A log without space for entries: who leads then, and who is told.
//!
//! ```text
//!   no space, and this node leads ─► which other voter has some? ── one has ─► it leads
//!                                              └─ none ─► entries are refused by name, and asked is again later
//! ```
//!
//! A follower without space takes in no entries (`raft::serve`), goes on voting, and catches up once there is some again.
//!
//! Invariant 1: the leadership goes only to a voter that has just said that it has space: nodes that are all full don't pass it around.
//! Invariant 2: while nobody has space, the others are asked at most every [`ASK_INTERVAL`], and requests are refused at once.

use crate::cluster::Membership;
use crate::peers::{Answer, Ask};
use crate::raft::WayRequests;
use crate::{NodeId, StateMachine};
use futures_util::future::join_all;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Between two looks at the own log, where nobody asks it for space.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Between two questions after the others' space.
const ASK_INTERVAL: Duration = Duration::from_secs(2);

/// A voter that doesn't answer within this time has none.
const ASK_MAX: Duration = Duration::from_secs(1);

impl<M: StateMachine> Membership<M> {
    /// Logs when the space ends and when there is some again, and makes way for another leader meanwhile, also when somebody asks.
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
                tracing::info!(%node, "there is space for this node's log again");
            }
            was_full = is_full;
            let made_way = match is_full {
                true => self.make_way(&mut nobody_had).await,
                false => self.raft.leads().is_none(),
            };
            if let Some(asked) = asked {
                // The caller may have given up.
                asked.send(made_way).ok();
            }
        }
    }

    /// Hands the leadership to a voter whose log has space. Whether this node doesn't lead any more. `nobody_had`: when no other had
    /// some.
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
        tracing::warn!(%node, %to, "the disk is full: the leadership goes to a node that has space");
        let patience = Duration::from_millis(self.state.settings.transfer_ms);
        let Ok(_turn) = tokio::time::timeout(patience, self.turn()).await else {
            return false;
        };
        if let Err(undone) = self.hand_leadership(Some(to)).await {
            let error = undone.error();
            tracing::warn!(%node, %to, %error, "the leadership wasn't handed over");
        }
        self.raft.leads().is_none()
    }

    /// Of the voters that have space, the one that is known to have the most of the log.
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

    /// The answer to a member that looks for a leader with space.
    pub(crate) fn has_space(&self) -> bool {
        !self.state.log.is_full() && self.state.serves()
    }
}
