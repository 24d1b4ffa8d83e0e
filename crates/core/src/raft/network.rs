//! Implements openraft's `RaftNetworkV2` on top of [`Transport`](crate::Transport), sending each
//! kind of request on its own lane.

use super::client::{Client, Purpose, Rpc, failed};
use super::snapshot::{self, SnapshotPayload};
use super::stream::stream;
use super::wire::{AppendRequest, Ballot, ControlRequest, ControlResponse, ballot_in, transfer_in};
use super::{RaftShared, RaftVote, TypeConfig, vote_out};
use crate::codec::CodecError;
use crate::{Peer, StateMachine};
use futures_util::Stream;
use openraft::OptionalSend;
use openraft::base::{BoxFuture, BoxStream};
use openraft::error::{ReplicationClosed, StreamingError};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2, stream_append_sequential};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use std::sync::Arc;

/// The factor by which a vote request may exceed the time that openraft suggests, in which a slow
/// disk can't store a vote. Openraft waits for a call beyond that time.
const VOTE_TIMEOUT_FACTOR: u32 = 10;

/// The factory for Raft clients.
pub(crate) struct Network<M: StateMachine> {
    shared: Arc<RaftShared<M>>,
}

impl<M: StateMachine> Network<M> {
    pub(crate) fn new(shared: Arc<RaftShared<M>>) -> Self {
        Self { shared }
    }
}

impl<M: StateMachine> RaftNetworkFactory<TypeConfig> for Network<M> {
    type Network = Client<M>;

    async fn new_client(&mut self, node: u64, peer: &Peer) -> Client<M> {
        Client::new(self.shared.clone(), node, peer, Purpose::All)
    }

    async fn new_heartbeat_client(&mut self, node: u64, peer: &Peer) -> Client<M> {
        Client::new(self.shared.clone(), node, peer, Purpose::Heartbeats)
    }
}

fn mismatch<T>(request_kind: &str) -> Rpc<T> {
    Err(failed(format!("unexpected response to {request_kind}")))
}

fn convert<T>(result: Result<T, CodecError>) -> Rpc<T> {
    result.map_err(|error| failed(error.to_string()))
}

/// Converts the response to a vote request.
fn vote(response: ControlResponse) -> Rpc<VoteResponse<TypeConfig>> {
    match response {
        ControlResponse::Vote {
            vote,
            granted,
            last,
        } => convert(ballot_in(vote, granted, last)),
        _ => mismatch("a vote request"),
    }
}

impl<M: StateMachine> RaftNetworkV2<TypeConfig> for Client<M> {
    type SnapshotData = SnapshotPayload<M>;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Rpc<AppendResult<TypeConfig>> {
        let shared = self.shared();
        let request = AppendRequest::out(request, &shared.lease, &shared.state.frontier).await;
        let sent = (request.vote.term, shared.proofs.now());
        let previous = request.previous;
        let request = ControlRequest::Heartbeat(request);
        let ControlResponse::Heartbeat(beat) = self.heartbeat(request, option.soft_ttl()).await?
        else {
            return mismatch("a heartbeat");
        };
        let response = convert(beat.into_raft(previous))?;
        if !matches!(response, Err(AppendError::HigherVote(_))) {
            self.shared().proofs.record(self.node(), sent);
        }
        Ok(response)
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Rpc<BoxStream<'s, Rpc<AppendResult<TypeConfig>>>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        match self.purpose() {
            Purpose::Heartbeats => stream_append_sequential(self, input, option),
            Purpose::All => Box::pin(async move { stream(self, input).await }),
        }
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Rpc<VoteResponse<TypeConfig>> {
        let (guard, term) = (&self.shared().vote_guard, vote_out(&request.vote).term);
        if !guard.allow_vote(term, request.leadership_transfer_from.is_some()) {
            return Err(failed("the previous leader's lease may still be valid"));
        }
        let request = ControlRequest::Vote(Ballot::out(&request));
        vote(
            self.call(request, VOTE_TIMEOUT_FACTOR * option.soft_ttl())
                .await?,
        )
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Rpc<VoteResponse<TypeConfig>> {
        if !self.shared().election_pace.allows_pre_vote() {
            return Err(failed("the previous election may still succeed"));
        }
        if self.shared().state.syncs.is_slow() {
            return Err(failed("this node's disk is too slow to store a vote"));
        }
        let request = ControlRequest::PreVote(Ballot::out(&request));
        vote(self.call(request, option.soft_ttl()).await?)
    }

    async fn full_snapshot(
        &mut self,
        vote: RaftVote,
        snapshot: openraft::alias::SnapshotOf<TypeConfig, SnapshotPayload<M>>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        snapshot::send(self, vote, snapshot, cancel).await
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Rpc<TransferLeaderResponse<TypeConfig>> {
        let term = vote_out(request.from_leader()).term;
        if !self.shared().gate.allow_transfer(term) {
            return Err(failed("a read lease is still valid"));
        }
        let request = ControlRequest::transfer(&request, &self.shared().lease);
        match self.call(request, option.soft_ttl()).await? {
            ControlResponse::Transfer(response) => convert(transfer_in(response)),
            _ => mismatch("a leader transfer"),
        }
    }
}
