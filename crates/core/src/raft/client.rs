//! What this node says to one peer for Raft, over links that it opens where it needs them.
//!
//! Small things (votes, heartbeats, leader transfer) share a link of the control lane that is kept, and is dropped with any failure or
//! time-out, so that a late answer can't be taken for the next one. A link that is still being opened then is
//! not: at a long round trip that takes longer than a heartbeat may, and none would ever be open. Append
//! streams and snapshots have a link of their own each.

use super::standby::{PAUSE, Streak};
use super::wire::{Answer, Ask};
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

/// What openraft asked a client for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Use {
    /// Entries, votes, snapshots.
    All,
    /// One append request at a time, each waited for.
    Heartbeats,
}

/// What this node says to one peer.
pub(crate) struct Client<M: StateMachine> {
    shared: Arc<RaftShared<M>>,
    node: NodeId,
    peer: Peer,
    use_for: Use,
    /// Kept between calls.
    control: Option<Link>,
    opening: Option<Opening>,
    /// Calls in a row that weren't answered in time though the link was open.
    late: u32,
    /// When it answered the last heartbeat, if a read was confirmed without that answer.
    passed: Option<Instant>,
    streak: Streak,
}

/// So many late answers in a row are the network's or the peer's way, and told.
const LATE_TOLD: u32 = 20;

/// A link that is being opened, whoever waits for it.
struct Opening {
    since: Instant,
    task: openraft::alias::JoinHandleOf<TypeConfig, Result<Link, TransportError>>,
}

impl Drop for Opening {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Nothing gets there for now: openraft waits a little before it tries again.
pub(super) fn unreachable(error: &(impl std::error::Error + 'static)) -> RPCError<TypeConfig> {
    RPCError::Unreachable(Unreachable::new(error))
}

/// Something else went wrong: it may be tried again at once.
pub(super) fn failed(what: impl Into<String>) -> RPCError<TypeConfig> {
    RPCError::Network(NetworkError::new(&io::Error::other(what.into())))
}

impl<M: StateMachine> Client<M> {
    pub(super) fn new(shared: Arc<RaftShared<M>>, node: u64, peer: &Peer, use_for: Use) -> Self {
        Self {
            shared,
            node: node_id(node),
            peer: peer.clone(),
            use_for,
            control: None,
            opening: None,
            late: 0,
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

    pub(super) fn use_for(&self) -> Use {
        self.use_for
    }

    pub(super) fn connect(
        &self,
        lane: Lane,
    ) -> impl Future<Output = Result<Link, TransportError>> + Send + use<M> {
        // Raft keeps its clients when only an address changes.
        let cluster = self.shared.cluster.borrow().clone();
        let known = cluster.members.get(&self.node);
        let known = known.map_or(&self.peer, |known| &known.peer);
        let peer = self.shared.addresses.of(self.node, known);
        let (transport, node) = (self.shared.transport.clone(), self.node);
        async move { transport.connect(Some(node), &peer, lane).await }
    }

    /// A link for an ask that has to be answered within `limit`. A heartbeat is given up, and its link kept for the next,
    /// where opening has shown that an answer would be late: the link would be lost with it, each time anew.
    async fn opened_for(&mut self, limit: Duration) -> Rpc<Link> {
        let since = Instant::now();
        let (link, opening) = self.opened().await?;
        if self.use_for == Use::Heartbeats && since.elapsed() + opening > limit {
            self.control = Some(link);
            return Err(failed("its link was opened too late for this heartbeat"));
        }
        Ok(link)
    }

    /// An open link of the control lane, and how long that took at most; what a former call began to open is waited for, unless it takes so long that a new
    /// attempt has better prospects.
    async fn opened(&mut self) -> Rpc<(Link, Duration)> {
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

    /// Sends a heartbeat. openraft counts its answer from the time at which it asked, so a pause lengthens no lease.
    pub(super) async fn heartbeat(&mut self, ask: Ask, limit: Duration) -> Rpc<Answer> {
        let confirmed = self.shared.confirmed.load(Ordering::Relaxed);
        let was_late = self.passed.take().is_some_and(|at| at.elapsed() < PAUSE);
        if self.streak.pauses(was_late) {
            self.shared.heartbeat_standby.pause(self.node).await;
        }
        let answer = self.call(ask, limit).await?;
        let is_passed = self.shared.confirmed.load(Ordering::Relaxed) > confirmed;
        self.passed = is_passed.then(Instant::now);
        Ok(answer)
    }

    /// Asks on the control lane.
    pub(super) async fn call(&mut self, ask: Ask, limit: Duration) -> Rpc<Answer> {
        match tokio::time::timeout(limit, self.exchange(&ask, limit)).await {
            Ok(Ok((answer, link))) => {
                self.control = Some(link);
                self.late = 0;
                Ok(answer)
            }
            Ok(Err(error)) => Err(error),
            Err(_elapsed) => {
                self.note_late(limit);
                let what = format!("node {} didn't answer within {limit:?}", self.node);
                Err(failed(what))
            }
        }
    }

    /// Tells the operator of a network whose round trip is too long for this node's times; what isn't open isn't late.
    fn note_late(&mut self, limit: Duration) {
        if self.use_for != Use::Heartbeats || self.opening.is_some() {
            return;
        }
        self.late = self.late.saturating_add(1);
        if self.late == LATE_TOLD {
            let node = self.node;
            tracing::warn!(%node, ?limit, "a node that is connected answers no heartbeat in time: it hangs, or the round trip to it is too long for this node's profile");
        }
    }

    async fn exchange(&mut self, ask: &Ask, limit: Duration) -> Rpc<(Answer, Link)> {
        let mut link = match self.control.take() {
            Some(link) => link,
            None => self.opened_for(limit).await?,
        };
        let sent = link.sender.send(codec::encode(ask)).await;
        sent.map_err(|error| unreachable(&error))?;
        let frame = link.receiver.receive().await;
        let frame = frame.map_err(|error| unreachable(&error))?;
        let ended = || unreachable(&io::Error::from(io::ErrorKind::UnexpectedEof));
        let answer = codec::decode(&frame.ok_or_else(ended)?);
        Ok((answer.map_err(|error| failed(error.to_string()))?, link))
    }
}
