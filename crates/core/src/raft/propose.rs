//! Proposing commands to Raft.

use crate::raft::{Command, Raft, TypeConfig, entry_id, node_id};
use crate::state::{Content, Envelope};
use crate::{EntryId, NodeId, StateMachine, Term};
use bytes::Bytes;
use openraft::alias::OneshotReceiverOf;
use openraft::error::{ClientWriteError, ForwardReason};
use openraft::impls::ProgressResponder;
use openraft::raft::ClientWriteResult;
use openraft::vote::leader_id_std::CommittedLeaderId;
use std::sync::atomic::Ordering;
use tokio::sync::oneshot::error::TryRecvError;

type Responder = ProgressResponder<TypeConfig, ClientWriteResult<TypeConfig>>;

/// A command that has been submitted to Raft.
pub(crate) enum Proposal {
    Pending(OneshotReceiverOf<TypeConfig, ClientWriteResult<TypeConfig>>),
    Decided(Result<EntryId, ProposalError>),
}

/// The reason why a command was not committed in its term.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ProposalError {
    /// The command was never appended, because this node is not the leader or is transferring
    /// leadership.
    NotLeader(Option<NodeId>),
    /// Another leader took over before the command was committed, and may still commit it.
    Discarded,
    /// Raft has stopped. The outcome is unknown.
    Stopped,
    /// Raft failed. The outcome is unknown.
    Failed(String),
}

impl Proposal {
    /// Waits until the command is applied on this node. This method is cancel safe.
    pub(crate) async fn applied(&mut self) -> Result<EntryId, ProposalError> {
        match self {
            Self::Pending(result) => outcome(result.await),
            Self::Decided(outcome) => outcome.clone(),
        }
    }
}

fn outcome<E>(result: Result<ClientWriteResult<TypeConfig>, E>) -> Result<EntryId, ProposalError> {
    match result {
        Ok(Ok(written)) => Ok(entry_id(&written.log_id)),
        Ok(Err(ClientWriteError::ForwardToLeader(to))) => {
            Err(ProposalError::NotLeader(to.leader_id.map(node_id)))
        }
        Ok(Err(ClientWriteError::LogEntryDiscarded(_))) => Err(ProposalError::Discarded),
        Ok(Err(error)) => Err(ProposalError::Failed(error.to_string())),
        Err(_dropped) => Err(ProposalError::Stopped),
    }
}

impl<M: StateMachine> Raft<M> {
    /// Submits a command, which is appended in `term` or not at all (safety rule 23: pipeline
    /// holes). Returns `None` if Raft has stopped.
    pub(crate) async fn propose(&self, term: Term, command: Bytes) -> Option<Proposal> {
        if !self.wait_for_own_disk(term).await {
            return Some(Proposal::Decided(Err(ProposalError::NotLeader(None))));
        }
        let (responder, result) = ProgressResponder::complete_only();
        self.submit(term, command, responder).await?;
        Some(Proposal::Pending(result))
    }

    /// Waits while the entries that this leader hasn't synced exceed their limit. Its followers
    /// commit without it, so nothing else bounds them. Returns false if `term` ends meanwhile.
    async fn wait_for_own_disk(&self, term: Term) -> bool {
        let syncs = &self.state().syncs;
        if syncs.has_room() {
            return true;
        }
        tokio::select! {
            biased;
            () = self.wait_for_leadership_loss(term) => false,
            () = syncs.wait_for_room() => true,
        }
    }

    /// Waits until Raft's task has seen `proposal`. Returns true if it rejected the command only
    /// because no quorum has responded lately, so that the command may be proposed again.
    pub(crate) async fn rejects_for_now(&self, proposal: &mut Proposal) -> bool {
        let Proposal::Pending(result) = proposal else {
            return false;
        };
        // Raft's task takes its messages in order.
        if self.openraft.with_raft_state(|_| ()).await.is_err() {
            return false;
        }
        let result = result.try_recv();
        let is_for_now = match &result {
            Err(TryRecvError::Empty) => return false,
            Ok(Err(ClientWriteError::ForwardToLeader(to))) => {
                to.reason == ForwardReason::LeaseExpired
            }
            _ => false,
        };
        *proposal = Proposal::Decided(outcome(result));
        is_for_now
    }

    async fn submit(&self, term: Term, command: Bytes, responder: Responder) -> Option<()> {
        let write = self.openraft.write(Command(command));
        let write = write.with_leader(CommittedLeaderId::new(term.0));
        self.shared.proposed.fetch_add(1, Ordering::Relaxed);
        write.responder(responder).await.ok()
    }

    /// Proposes a barrier, and waits until it is applied or the lookahead has reached it.
    pub(crate) async fn commit_barrier(&self, term: Term) -> Result<EntryId, ProposalError> {
        if !self.wait_for_own_disk(term).await {
            return Err(ProposalError::NotLeader(None));
        }
        let (responder, committed, result) = ProgressResponder::new();
        let submitted = self.submit(term, self.seal_own(Content::Barrier, &[]), responder);
        submitted.await.ok_or(ProposalError::Stopped)?;
        let reached = async {
            let (id, lookahead) = (entry_id(&committed.await.ok()?), &self.state().lookahead);
            let mut progress = lookahead.progress.subscribe();
            while lookahead.seen() < Some(id.index) {
                progress.changed().await.ok()?;
            }
            Some(id)
        };
        tokio::select! {
            biased;
            result = result => outcome(result),
            Some(id) = reached => Ok(id),
        }
    }

    /// Like `propose`, for an internal command that no client is waiting for.
    pub(crate) async fn propose_own(
        &self,
        term: Term,
        content: Content,
        body: &[u8],
    ) -> Option<Proposal> {
        self.propose(term, self.seal_own(content, body)).await
    }

    fn seal_own(&self, content: Content, body: &[u8]) -> Bytes {
        let envelope = Envelope {
            origin: self.state().writing.origin(),
            sequence: 0,
            content,
        };
        envelope.seal(body)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use openraft::error::ForwardToLeader;
    use tokio::sync::oneshot;

    fn forward(leader: Option<u64>) -> ForwardToLeader<TypeConfig> {
        ForwardToLeader {
            leader_id: leader,
            leader_node: None,
            reason: ForwardReason::NotLeader,
        }
    }

    /// Rule 23: a command that Raft rejected was never appended, while a discarded command may
    /// still be in another node's log.
    #[test]
    fn raft_errors_map_to_proposal_errors() {
        type RaftResult = Result<ClientWriteResult<TypeConfig>, oneshot::error::RecvError>;
        let of = |result: RaftResult| outcome(result).unwrap_err();
        let rejected = |to| of(Ok(Err(ClientWriteError::ForwardToLeader(to))));
        assert_eq!(
            rejected(forward(Some(2))),
            ProposalError::NotLeader(NodeId::new(2))
        );
        assert_eq!(rejected(forward(None)), ProposalError::NotLeader(None));
        let discarded = Ok(Err(ClientWriteError::LogEntryDiscarded(forward(Some(2)))));
        assert_eq!(of(discarded), ProposalError::Discarded);
        let (sender, dropped) = oneshot::channel();
        drop(sender);
        let dropped: RaftResult = dropped.blocking_recv();
        assert_eq!(of(dropped), ProposalError::Stopped);
    }
}
