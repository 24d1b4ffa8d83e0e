//! Obtaining a read index from Raft's task, which confirms that this node leads.

use crate::raft::view::HAS_LEASE_CLOCK;
use crate::raft::{Raft, entry_id, node_id};
use crate::{EntryId, ReadError, StateMachine};
use openraft::error::{LinearizableReadError, RaftError};
use openraft::{LinearizerOption, ReadPolicy};
use std::sync::atomic::Ordering;
use std::time::Duration;

impl<M: StateMachine> Raft<M> {
    /// Returns a read index, after a majority has confirmed this leader in a round that started
    /// after this call.
    pub(crate) async fn read_index(&self) -> Result<EntryId, ReadError> {
        let index = self.linearizer(ReadPolicy::ReadIndex).await?;
        self.shared.confirmed.fetch_add(1, Ordering::Relaxed);
        Ok(index)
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
