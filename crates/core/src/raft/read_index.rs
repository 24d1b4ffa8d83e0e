//! Obtaining a read index from Raft's task, together with the proof that this node leads.

use crate::raft::proof::Stamp;
use crate::raft::view::HAS_LEASE_CLOCK;
use crate::raft::{Raft, entry_id, node_id};
use crate::{EntryId, ReadError, StateMachine, Term};
use openraft::error::{LinearizableReadError, RaftError};
use openraft::{LinearizerOption, ReadPolicy};
use std::sync::atomic::Ordering;
use std::time::Duration;

impl<M: StateMachine> Raft<M> {
    /// Returns a read index, after a majority has confirmed this leader in a round that started
    /// after this call.
    pub(crate) async fn read_index(&self) -> Result<EntryId, ReadError> {
        let began = self.shared.proofs.now();
        let index = self.linearizer(ReadPolicy::ReadIndex).await?;
        if !self.is_proven_after(index.term, began) {
            Box::pin(self.wait_for_proof(index.term, began)).await?;
        }
        self.shared.confirmed.fetch_add(1, Ordering::Relaxed);
        Ok(index)
    }

    fn is_proven_after(&self, term: Term, began: Stamp) -> bool {
        self.with_voters(|voters| self.shared.proofs.quorum_time(term, voters)) > Some(began)
    }

    /// Waits for the heartbeats of a round that openraft has ended too early.
    async fn wait_for_proof(&self, term: Term, began: Stamp) -> Result<(), ReadError> {
        let proven = async {
            loop {
                let recorded = self.shared.proofs.next_record();
                if self.is_proven_after(term, began) {
                    return;
                }
                recorded.await;
            }
        };
        let lost = self.wait_for_leadership_loss(term);
        tokio::select! {
            biased;
            () = proven => Ok(()),
            _ = tokio::time::timeout(self.election_timeout_max(), lost) => {
                Err(ReadError::NotLeader { leader: self.remote_leader() })
            }
        }
    }

    /// Returns a read index under the lease that all profiles guarantee. If that lease has expired
    /// but this node's own, longer lease has not, confirms leadership with a majority. If both have
    /// expired, fails immediately.
    pub(crate) async fn leased_read_index(&self) -> Result<EntryId, ReadError> {
        let lease = self.state().settings.lease_duration();
        let known = LinearizerOption::new(Some(lease), false).with_wait_timeout(Duration::ZERO);
        let leased = self.linearizer(known).await;
        let needs_round = match leased {
            Ok(index) => !HAS_LEASE_CLOCK || self.proof_age(index.term) >= lease,
            Err(ReadError::NotLeader { leader: None }) => {
                self.linearizer(ReadPolicy::LeaseRead).await.is_ok()
            }
            Err(_) => false,
        };
        match needs_round {
            true => self.read_index().await,
            false => leased,
        }
    }

    async fn linearizer(&self, option: impl Into<LinearizerOption>) -> Result<EntryId, ReadError> {
        match self.openraft.get_read_linearizer(option).await {
            Ok(linearizer) => Ok(entry_id(linearizer.read_log_id().log_id())),
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(to))) => {
                let leader = to.leader_id.map(node_id);
                Err(ReadError::NotLeader { leader })
            }
            // This node considers itself the leader, but no majority confirms that.
            Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => {
                Err(ReadError::NotLeader { leader: None })
            }
            Err(RaftError::Fatal(_)) => Err(ReadError::Stopped),
        }
    }
}
