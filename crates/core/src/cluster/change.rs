//! Routing of cluster changes to the leader.
//!
//! ```text
//!   any member ─► leader?  ── yes ─► execute locally (membership, transfer)
//!                   └─ no ─► forward over the client lane, at most `hops` times
//! ```
//!
//! Changes are idempotent, so a change whose response was lost is retried until its deadline. The
//! exception is a leadership transfer without a named target, for which a lost response is reported
//! as a timeout.

use crate::cluster::Membership;
use crate::deadline::after;
use crate::peers::{ChangeError, ChangeRequest, HOPS_MAX, PeerRequest, PeerResponse};
use crate::{MemberError, NodeId, StateMachine, access_check};
use bytes::Bytes;
use std::time::Duration;
use tokio::time::Instant;

/// Polling interval for conditions that have no event to wait on.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl<M: StateMachine> Membership<M> {
    /// Executes `change` locally or on the leader, retrying for up to `wait_max`.
    pub(crate) async fn change(
        &self,
        change: ChangeRequest,
        wait_max: Duration,
    ) -> Result<(), MemberError> {
        let since = Instant::now();
        let deadline = after(since, wait_max);
        if !self.raft.admits_attempt(deadline).await {
            return Err(ChangeError::NotLeader { leader: None }.error());
        }
        loop {
            let error = match self.change_once(change.clone(), deadline, HOPS_MAX).await {
                Ok(()) => return Ok(()),
                Err(error) => error,
            };
            let again = match &error {
                ChangeError::NotLeader { .. } => true,
                ChangeError::Timeout { .. } => change.is_idempotent(),
                ChangeError::Rejected { .. } => false,
            };
            let left = deadline - Instant::now();
            if !again || left <= POLL_INTERVAL || !access_check::passes(left).await {
                return Err(match error {
                    // Report the total time of all attempts.
                    ChangeError::Timeout { .. } => ChangeError::Timeout {
                        waited: since.elapsed(),
                    },
                    other => other,
                }
                .error());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Executes `change` if this node is the leader. Otherwise forwards it, if `hops` is not zero.
    pub(crate) async fn change_once(
        &self,
        change: ChangeRequest,
        deadline: Instant,
        hops: u8,
    ) -> Result<(), ChangeError> {
        if self.raft.leader_term().is_some() {
            let since = Instant::now();
            let made = tokio::time::timeout_at(deadline, Box::pin(self.change_here(change)));
            let waited = |_| ChangeError::Timeout {
                waited: since.elapsed(),
            };
            return made.await.unwrap_or_else(|late| Err(waited(late)));
        }
        match self.raft.remote_leader() {
            Some(leader) if hops > 0 => {
                Box::pin(self.change_at(leader, change, deadline, hops - 1)).await
            }
            leader => Err(ChangeError::NotLeader { leader }),
        }
    }

    async fn change_here(&self, change: ChangeRequest) -> Result<(), ChangeError> {
        match change {
            ChangeRequest::Join { node, peer, voter } => {
                self.join_here(node, peer, voter, Bytes::new()).await
            }
            ChangeRequest::JoinWithCredentials {
                node,
                peer,
                voter,
                pass,
            } => self.join_here(node, peer, voter, pass.0).await,
            ChangeRequest::Remove { node } => self.remove_here(node).await,
            ChangeRequest::Transfer { to } => self.transfer_here(to).await,
            ChangeRequest::Settings { from, to } => self.change_settings_here(from, to).await,
            ChangeRequest::Vote { node, votes } => self.vote_here(node, votes).await,
        }
    }

    async fn change_at(
        &self,
        leader: NodeId,
        change: ChangeRequest,
        deadline: Instant,
        hops: u8,
    ) -> Result<(), ChangeError> {
        let since = Instant::now();
        let can_repeat = change.is_idempotent();
        let request = PeerRequest::change(change, deadline, hops);
        let response = match can_repeat {
            true => self.peers.call_leader(leader, request, deadline).await,
            false => self.peers.call(leader, request, deadline).await,
        };
        match response {
            Ok(PeerResponse::Changed(made)) => made,
            Err(error) if error.retry() == crate::Retry::Safe => Err(ChangeError::NotLeader {
                leader: Some(leader),
            }),
            _ => Err(ChangeError::Timeout {
                waited: since.elapsed(),
            }),
        }
    }
}
