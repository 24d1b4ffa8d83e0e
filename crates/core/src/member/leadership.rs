//! Waiting for a leader, for the loss of leadership, and for a fatal failure of the member.

use crate::deadline::after;
use crate::member::Member;
use crate::raft::Raft;
use crate::{MemberError, NodeId, StateMachine, Term, WriteError};
use std::time::Duration;
use tokio::sync::OwnedRwLockReadGuard;
use tokio::time::Instant;

/// A handle to one term of this node's leadership, which may already have ended.
pub struct Leadership<M: StateMachine> {
    raft: Raft<M>,
    term: Term,
}

impl<M: StateMachine> Leadership<M> {
    /// Waits until this leadership has ended.
    pub async fn lost(&self) {
        self.raft.wait_for_leadership_loss(self.term).await;
    }
}

impl<M: StateMachine> Member<M> {
    /// Returns a handle to this node's current leadership.
    ///
    /// # Errors
    ///
    /// Returns [`WriteError::NotLeader`] if this node is not the leader.
    pub fn leadership(&self) -> Result<Leadership<M>, WriteError> {
        let raft = self.inner.raft.clone();
        match raft.leader_term() {
            Some(term) => Ok(Leadership { raft, term }),
            None => Err(self.inner.writes.not_leader()),
        }
    }

    /// Delays a transfer to a preferred voter until the guard is dropped. It is for a transaction
    /// that a change of the leader would end, and waits for a transfer that has begun.
    #[doc(hidden)]
    pub async fn delay_transfers(&self) -> OwnedRwLockReadGuard<()> {
        let transactions = self.inner.membership.transactions.clone();
        transactions.read_owned().await
    }

    /// Returns the newest term that this node knows.
    #[doc(hidden)]
    #[must_use]
    pub fn term(&self) -> Term {
        self.inner.raft.view().term
    }

    /// Returns [`Status::removed`](crate::Status::removed), without the cost of a whole status.
    #[doc(hidden)]
    #[must_use]
    pub fn is_removed(&self) -> bool {
        self.inner.membership.is_removed()
    }

    /// Returns whether this node's disk is stalled and another node must lead. No request should
    /// then wait for a leader, because this node can't learn of one.
    #[doc(hidden)]
    #[must_use]
    pub fn is_sidelined(&self) -> bool {
        self.inner.raft.is_sidelined()
    }

    /// Makes this node, whenever it becomes the leader, delay other writes for up to `time`, so
    /// that the transaction that had the writer can reclaim it.
    #[doc(hidden)]
    pub fn allow_reclaims(&self, time: Duration) {
        (self.inner.writes.writers).for_each_queue(|queue| queue.set_reclaim_time(time));
    }

    /// Ends that delay for `leadership`, because no transaction had the writer.
    #[doc(hidden)]
    pub fn skip_reclaims(&self, leadership: &Leadership<M>) {
        (self.inner.writes.writers).for_each_queue(|queue| queue.skip_reclaims(leadership.term));
    }

    /// Waits until this node is the leader. Never returns once this member has stopped.
    pub async fn wait_for_leadership(&self) {
        if self.inner.raft.wait_until_leader().await.is_none() {
            std::future::pending::<()>().await;
        }
    }

    /// Returns the current leader, waiting for an election if necessary.
    ///
    /// # Errors
    ///
    /// Returns [`WriteError::NotLeader`] if there is no leader within `wait_max`.
    pub async fn leader(&self, wait_max: Duration) -> Result<NodeId, WriteError> {
        let deadline = after(Instant::now(), wait_max);
        let mut may_continue = self.inner.raft.admits_attempt(deadline).await;
        while may_continue {
            if let Some(leader) = self.inner.raft.recent_leader() {
                return Ok(leader);
            }
            may_continue = self.inner.raft.poll_leader(deadline).await;
        }
        Err(self.inner.writes.not_leader())
    }

    /// Waits for a fatal failure and returns its cause: a permanent write failure of the log or the
    /// state machine, a panic in a background task, or the termination of the Raft task. The
    /// process must then exit. This never returns for a member that was stopped normally.
    pub async fn failed(&self) -> MemberError {
        let mut ended = self.inner.state.ended.subscribe();
        let of_state = async {
            if let Ok(Some(error)) = ended.wait_for(Option::is_some).await.as_deref() {
                return error.clone();
            }
            // Unreachable: `state` owns the sender and outlives this call.
            std::future::pending().await
        };
        tokio::select! {
            biased;
            error = of_state => error,
            why = self.panic_alarm().raised() => {
                MemberError::Stopped { node: self.inner.state.node, why }
            }
            error = self.raft_failed() => error,
        }
    }

    /// Returns the alarm with which a long-lived task of the application can fail this member.
    #[doc(hidden)]
    #[must_use]
    pub fn panic_alarm(&self) -> &crate::PanicAlarm {
        &self.inner.tasks.alarm
    }

    async fn raft_failed(&self) -> MemberError {
        let inner = &self.inner;
        let why = inner.raft.wait_until_stopped().await;
        if inner.writes.writers.default.queue.is_closed() {
            // A normal shutdown is not a failure.
            std::future::pending::<()>().await;
        }
        let node = inner.state.node;
        MemberError::Stopped { node, why }
    }
}
