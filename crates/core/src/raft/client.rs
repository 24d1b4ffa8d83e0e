//! The Raft client for one peer. It opens links on demand.
//!
//! Votes, heartbeats and leadership transfers share a persistent link on the control lane. The link
//! is dropped after any failure or timeout, so that a late response cannot be mistaken for the next
//! one. A connection attempt that is still in progress is kept, however: on a high-latency network,
//! connecting takes longer than the heartbeat timeout, and no link would ever open. Append streams
//! and snapshots each use their own link.

use super::standby::{PAUSE, Streak};
use super::wire::{ControlRequest, ControlResponse};
use super::{RaftShared, TypeConfig, node_id};
use crate::codec;
use crate::{Lane, Link, NodeId, Peer, StateMachine, TransportError};
use openraft::error::{NetworkError, RPCError, Unreachable};
use openraft::type_config::TypeConfigExt;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::Instant;

pub(super) type Rpc<T> = Result<T, RPCError<TypeConfig>>;

/// The purpose for which openraft created a client.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// Entries, votes, snapshots.
    All,
    /// Heartbeats only, with one request in flight at a time.
    Heartbeats,
}

/// Sends Raft requests to one peer.
pub(crate) struct Client<M: StateMachine> {
    shared: Arc<RaftShared<M>>,
    node: NodeId,
    peer: Peer,
    purpose: Purpose,
    /// The control link, kept open between calls.
    control: Option<Link>,
    opening: Option<Opening>,
    /// Number of consecutive heartbeats that timed out on an open link.
    timeouts: u32,
    /// The time of the last heartbeat response, if a read was confirmed before that response
    /// arrived.
    passed: Option<Instant>,
    streak: Streak,
}

/// Number of consecutive heartbeat timeouts after which a warning is logged.
const TIMEOUTS_BEFORE_WARNING: u32 = 20;

/// A connection attempt, which outlives the call that started it.
struct Opening {
    since: Instant,
    task: openraft::alias::JoinHandleOf<TypeConfig, Result<Link, TransportError>>,
}

impl Drop for Opening {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Returns the error for an unreachable peer. Openraft backs off before it retries.
pub(super) fn unreachable(error: &(impl std::error::Error + 'static)) -> RPCError<TypeConfig> {
    RPCError::Unreachable(Unreachable::new(error))
}

/// Returns the error for any other failure. Openraft may retry immediately.
pub(super) fn failed(what: impl Into<String>) -> RPCError<TypeConfig> {
    RPCError::Network(NetworkError::new(&io::Error::other(what.into())))
}

impl<M: StateMachine> Client<M> {
    pub(super) fn new(
        shared: Arc<RaftShared<M>>,
        node: u64,
        peer: &Peer,
        purpose: Purpose,
    ) -> Self {
        Self {
            shared,
            node: node_id(node),
            peer: peer.clone(),
            purpose,
            control: None,
            opening: None,
            timeouts: 0,
            passed: None,
            streak: Streak::default(),
        }
    }

    pub(super) fn shared(&self) -> &Arc<RaftShared<M>> {
        &self.shared
    }

    pub(super) fn node(&self) -> NodeId {
        self.node
    }

    pub(super) fn purpose(&self) -> Purpose {
        self.purpose
    }

    pub(super) fn connect(
        &self,
        lane: Lane,
    ) -> impl Future<Output = Result<Link, TransportError>> + Send + use<M> {
        // Look up the current address, because openraft keeps its clients when only an address
        // changes.
        let cluster = self.shared.cluster.borrow().clone();
        let known = cluster.members.get(&self.node);
        let known = known.map_or(&self.peer, |known| &known.peer);
        let peer = self.shared.addresses.of(self.node, known);
        let (transport, node) = (self.shared.transport.clone(), self.node);
        async move { transport.connect(Some(node), &peer, lane).await }
    }

    /// Opens a link for a request with the timeout `limit`. If connecting took so long that a
    /// heartbeat would time out, the heartbeat is skipped and the link is kept for the next one.
    /// Otherwise the timeout would drop the link every time.
    async fn open_link_for(&mut self, limit: Duration) -> Rpc<Link> {
        let since = Instant::now();
        let (link, opening) = self.open_link().await?;
        if self.purpose == Purpose::Heartbeats && since.elapsed() + opening > limit {
            self.control = Some(link);
            return Err(failed("heartbeat skipped: connecting took too long"));
        }
        Ok(link)
    }

    /// Opens a control link and returns it with an upper bound on the time taken to connect. An
    /// attempt from an earlier call is reused, unless it is older than the minimum election
    /// timeout.
    async fn open_link(&mut self) -> Rpc<(Link, Duration)> {
        let patience = Duration::from_millis(self.shared.state.settings.election_timeout_min_ms);
        let begun = self.opening.take();
        let begun = begun.filter(|opening| opening.since.elapsed() < patience);
        let opening = begun.unwrap_or_else(|| Opening {
            since: Instant::now(),
            task: TypeConfig::spawn(self.connect(Lane::Control)),
        });
        let opening = self.opening.insert(opening);
        let opened = (&mut opening.task).await;
        let took = opening.since.elapsed();
        self.opening = None;
        let opened = opened.map_err(|ended| failed(ended.to_string()))?;
        Ok((opened.map_err(|error| unreachable(&error))?, took))
    }

    /// Sends a heartbeat. A lease is measured from a time before this call, so a standby pause here
    /// never extends it.
    pub(super) async fn heartbeat(
        &mut self,
        request: ControlRequest,
        limit: Duration,
    ) -> Rpc<ControlResponse> {
        let confirmed = self.shared.confirmed.load(Ordering::Relaxed);
        let was_late = self.passed.take().is_some_and(|at| at.elapsed() < PAUSE);
        if self.streak.should_pause(was_late) {
            self.shared.heartbeat_standby.pause(self.node).await;
        }
        let response = self.call(request, limit).await?;
        let is_passed = self.shared.confirmed.load(Ordering::Relaxed) > confirmed;
        self.passed = is_passed.then(Instant::now);
        Ok(response)
    }

    /// Sends a request on the control lane and waits for the response.
    pub(super) async fn call(
        &mut self,
        request: ControlRequest,
        limit: Duration,
    ) -> Rpc<ControlResponse> {
        match tokio::time::timeout(limit, self.exchange(&request, limit)).await {
            Ok(Ok((response, link))) => {
                self.control = Some(link);
                self.timeouts = 0;
                Ok(response)
            }
            Ok(Err(error)) => {
                if matches!(error, RPCError::Unreachable(_)) {
                    self.shared.disconnected.lock().insert(self.node);
                }
                Err(error)
            }
            Err(_elapsed) => {
                self.record_timeout(limit);
                let what = format!("node {} did not respond within {limit:?}", self.node);
                Err(failed(what))
            }
        }
    }

    /// Counts a heartbeat timeout, and warns if the network latency appears too high for this
    /// node's profile. Timeouts while connecting are not counted.
    fn record_timeout(&mut self, limit: Duration) {
        if self.purpose != Purpose::Heartbeats || self.opening.is_some() {
            return;
        }
        self.timeouts = self.timeouts.saturating_add(1);
        if self.timeouts == TIMEOUTS_BEFORE_WARNING {
            let node = self.node;
            tracing::warn!(
                %node,
                ?limit,
                "heartbeats to a connected node keep timing out: the node is stalled, or the \
                 network latency is too high for this node's profile"
            );
        }
    }

    async fn exchange(
        &mut self,
        request: &ControlRequest,
        limit: Duration,
    ) -> Rpc<(ControlResponse, Link)> {
        let mut link = match self.control.take() {
            Some(link) => link,
            None => self.open_link_for(limit).await?,
        };
        let sent = link.sender.send(codec::encode(request)).await;
        sent.map_err(|error| unreachable(&error))?;
        let frame = link.receiver.receive().await;
        let frame = frame.map_err(|error| unreachable(&error))?;
        let ended = || unreachable(&io::Error::from(io::ErrorKind::UnexpectedEof));
        let response = codec::decode(&frame.ok_or_else(ended)?);
        Ok((response.map_err(|error| failed(error.to_string()))?, link))
    }
}
