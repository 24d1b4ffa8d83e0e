//! Implements openraft's `RaftNetworkV2` on top of [`Transport`](crate::Transport), sending each
//! kind of request on its own lane.

use super::client::{Client, Rpc, Use, failed};
use super::snapshot::{self, Carrier};
use super::stream::stream;
use super::wire::{Answer, Append, Ask, Ballot, ballot_in, transfer_in};
use super::{RaftShared, RaftVote, TypeConfig};
use crate::codec::CodecError;
use crate::{Peer, StateMachine};
use futures_util::Stream;
use openraft::OptionalSend;
use openraft::base::{BoxFuture, BoxStream};
use openraft::error::{ReplicationClosed, StreamingError};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2, stream_append_sequential};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, StreamAppendResult,
    TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use std::sync::Arc;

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
        Client::new(self.shared.clone(), node, peer, Use::All)
    }

    async fn new_heartbeat_client(&mut self, node: u64, peer: &Peer) -> Client<M> {
        Client::new(self.shared.clone(), node, peer, Use::Heartbeats)
    }
}

fn mismatch<T>(asked: &str) -> Rpc<T> {
    Err(failed(format!("unexpected response to {asked}")))
}

fn meant<T>(result: Result<T, CodecError>) -> Rpc<T> {
    result.map_err(|error| failed(error.to_string()))
}

/// Converts the response to a vote or pre-vote request.
fn vote(answer: Answer) -> Rpc<VoteResponse<TypeConfig>> {
    match answer {
        Answer::Vote {
            vote,
            granted,
            last,
        } => meant(ballot_in(vote, granted, last)),
        _ => mismatch("a vote request"),
    }
}

impl<M: StateMachine> RaftNetworkV2<TypeConfig> for Client<M> {
    type SnapshotData = Carrier<M>;

    async fn append_entries(
        &mut self,
        ask: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Rpc<AppendEntriesResponse<TypeConfig>> {
        let ask = Ask::Heartbeat(Append::out(ask, &self.shared().lease));
        match self.heartbeat(ask, option.soft_ttl()).await? {
            Answer::Heartbeat(beat) => meant(beat.into_raft()),
            _ => mismatch("a heartbeat"),
        }
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Rpc<BoxStream<'s, Rpc<StreamAppendResult<TypeConfig>>>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        match self.use_for() {
            Use::Heartbeats => stream_append_sequential(self, input, option),
            Use::All => Box::pin(async move { stream(self, input).await }),
        }
    }

    async fn vote(
        &mut self,
        ask: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Rpc<VoteResponse<TypeConfig>> {
        let ask = Ask::Vote(Ballot::out(&ask));
        vote(self.call(ask, option.soft_ttl()).await?)
    }

    async fn pre_vote(
        &mut self,
        ask: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Rpc<VoteResponse<TypeConfig>> {
        let ask = Ask::PreVote(Ballot::out(&ask));
        vote(self.call(ask, option.soft_ttl()).await?)
    }

    async fn full_snapshot(
        &mut self,
        vote: RaftVote,
        snapshot: openraft::alias::SnapshotOf<TypeConfig, Carrier<M>>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        snapshot::send(self, vote, snapshot, cancel).await
    }

    async fn transfer_leader(
        &mut self,
        ask: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Rpc<TransferLeaderResponse<TypeConfig>> {
        let ask = Ask::transfer(&ask, &self.shared().lease);
        match self.call(ask, option.soft_ttl()).await? {
            Answer::Transfer(answer) => meant(transfer_in(answer)),
            _ => mismatch("a leader transfer"),
        }
    }
}
