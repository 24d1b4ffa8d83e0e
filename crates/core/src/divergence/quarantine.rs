//! Prevents two kinds of nodes from starting elections.
//!
//! A quarantined node (safety rule 16: repair below Raft) continues to acknowledge entries and
//! vote, but transfers leadership away. It can be elected again once it is back in service.
//!
//! A node may also find a different data directory under its own id in its log. That membership
//! describes an earlier node with the same id, and this node has not yet replayed the entry that
//! added it. Raft cannot detect this, because it identifies members only by id. If the earlier node
//! was the only voter, this node would elect itself and accept writes that no other node has.
//!
//! The repair itself is in `repair`.

use crate::StateMachine;
use crate::divergence::Integrity;
use std::sync::Arc;
use std::time::Duration;

/// Minimum interval between leadership transfers. If all nodes are quarantined, leadership may
/// return immediately.
const TRANSFER_INTERVAL: Duration = Duration::from_millis(500);

impl<M: StateMachine> Integrity<M> {
    /// Enables or disables elections whenever the quarantine status or the membership changes.
    pub(super) async fn run_quarantine(self: Arc<Self>) {
        let mut trust = self.state.trust.subscribe();
        let mut members = self.raft.changes();
        loop {
            let is_out = !trust.borrow_and_update().serves();
            self.raft
                .enable_elections(!is_out && self.raft.matches_own_directory());
            let is_running = tokio::select! {
                biased;
                changed = trust.changed() => changed.is_ok(),
                is_running = members.next(), if !is_out => is_running,
                () = self.avoid_leadership(), if is_out => unreachable!("never completes"),
            };
            if !is_running {
                return;
            }
        }
    }

    /// Transfers leadership away whenever this node is the leader. Never returns.
    async fn avoid_leadership(&self) {
        while self.raft.wait_until_leader().await.is_some() {
            // Two quarantined nodes could otherwise prefer each other to an intact one.
            let able = self.peers.able_successor().await;
            if let Some(to) = able.or_else(|| self.raft.successor(|_| true)) {
                tracing::warn!(
                    node = %self.state.node,
                    %to,
                    "this node is quarantined; transferring leadership"
                );
                self.raft.transfer(to).await;
            }
            tokio::time::sleep(TRANSFER_INTERVAL).await;
        }
        std::future::pending().await
    }
}
