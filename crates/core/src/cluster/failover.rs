//! Starts an election early if the leader's process has ended.
//!
//! ```text
//!   silence until the promise not to vote ends ─► ask the leader's address ─► refused, or the node
//!     there doesn't lead ─► end openraft's lease ─► pre-vote, one voter after the other
//! ```
//!
//! A leader that is slow, frozen or cut off gives neither answer, and keeps the full timeouts. A
//! proxy can refuse connections to a leader that lives, so the answer never shortens the promise
//! (safety rule 42: leases), and the pre-vote protects a leader that a majority still hears.

use crate::cluster::Membership;
use crate::peers::{OneShotError, PeerRequest, PeerResponse, call_address};
use crate::{NodeId, StateMachine, TransportError};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

impl<M: StateMachine> Membership<M> {
    pub(super) async fn run_early_elections(self: Arc<Self>) {
        let raft = &self.raft;
        loop {
            raft.wait_for_silence().await;
            let vote = raft.vote();
            let leader = raft.remote_leader().filter(|_| raft.is_voter(raft.node()));
            if let Some(leader) = leader
                && self.has_left(leader).await
            {
                raft.end_lease_for(vote).await;
                tokio::time::sleep(self.turn_after(leader)).await;
                if raft.vote() == vote {
                    raft.campaign().await;
                }
            }
        }
    }

    async fn has_left(&self, leader: NodeId) -> bool {
        let Some(peer) = self.raft.peer(leader) else {
            return false;
        };
        let transport = &*self.raft.shared.transport;
        let deadline = Instant::now() + self.raft.election_timeout_max();
        match call_address(transport, &peer.raft, PeerRequest::GetNodeInfo, deadline).await {
            Ok(PeerResponse::NodeInfo(info)) => info.node == leader && info.leader != Some(leader),
            Err(OneShotError::Transport(TransportError::Unreachable { source, .. })) => {
                source.kind() == io::ErrorKind::ConnectionRefused
            }
            Ok(_) | Err(_) => false,
        }
    }

    /// Returns this voter's delay. The first voter also waits, until the others are ready to vote.
    fn turn_after(&self, leader: NodeId) -> Duration {
        let members = self.raft.members();
        let earlier = members.peers.range(..self.state.node).map(|(id, _)| *id);
        let earlier = earlier.filter(|node| *node != leader && members.votes(*node));
        let step = Duration::from_millis(self.state.settings.heartbeat_ms) / 2;
        earlier.fold(step / 4, |delay, _| delay + step)
    }
}
