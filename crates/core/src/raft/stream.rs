//! Pipelined replication to one follower, with a window of append requests in flight on a dedicated
//! link.
//!
//! ```text
//!   wait for room ─► next request ─► link ─► follower ─► responses in order
//! ```
//!
//! The next request is taken from openraft only once the [`Window`] has room. Until then, new
//! entries therefore accumulate into one larger request. The first rejection ends the stream.
//! Each stream has its own link, so a response cannot reach the wrong stream.
//!
//! Openraft implements its retry backoff *inside* the request stream. The first request is
//! therefore taken before the link is opened. Otherwise a peer that refuses connections would be
//! retried in a busy loop.
//!
//! Invariant: the link stays open in both directions until the last response has been read.

use super::client::{Client, Rpc, unreachable};
use super::wire::{AppendRequest, AppendResponse};
use super::{TypeConfig, entry_id, vote_out};
use crate::codec::{self, CodecError};
use crate::raft::commit_notify::CommitNotifier;
use crate::raft::gate::Gate;
use crate::raft::lease::Lease;
use crate::raft::proof::Proofs;
use crate::raft::standby::{Standby, Streak};
use crate::raft::window::Window;
use crate::state::Frontier;
use crate::{
    FrameReceiver, FrameSender, Lane, Link, LogIndex, NodeId, Settings, StateMachine,
    TransportError,
};
use futures_util::{Stream, StreamExt, stream};
use openraft::base::BoxStream;
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult};
use openraft::type_config::TypeConfigExt;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The time that a request may take for each of its bytes, which corresponds to 2 Mbit/s. A retry
/// starts from the first byte, so under a fixed timeout a large entry might never arrive.
const TIME_PER_BYTE: Duration = Duration::from_micros(4);

/// The reason why a stream failed.
#[derive(Debug, thiserror::Error)]
enum StreamError {
    #[error(transparent)]
    Transport(#[from] TransportError),
    #[error(transparent)]
    Codec(#[from] CodecError),
    #[error("the follower closed the stream")]
    Ended,
    #[error("the follower is too far behind, at entry {0}, and will be sent a snapshot")]
    CutOff(LogIndex),
    #[error("the follower did not respond to an append request within {0:?}")]
    Silent(Duration),
}

/// Returns the request's commit index if it was reached without a follower at position `matched`.
/// Returns `None` while the follower is catching up.
fn committed_without_follower(
    matched: Option<LogIndex>,
    request: &AppendEntriesRequest<TypeConfig>,
) -> Option<LogIndex> {
    let committed = LogIndex(request.leader_commit?.index());
    let last = LogIndex(request.entries.last()?.log_id.index());
    (matched? < committed && committed <= last).then_some(committed)
}

/// Aborts the sending task when the receiving half is dropped.
struct Writer(openraft::alias::JoinHandleOf<TypeConfig, ()>);

impl Drop for Writer {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// The sending half of a stream.
struct Requests {
    to: NodeId,
    window: Arc<Window>,
    lease: Arc<Lease>,
    proofs: Arc<Proofs>,
    frontier: Arc<Frontier>,
    gate: Arc<Gate>,
    commit_notifier: Arc<CommitNotifier>,
    standby: Arc<Standby>,
}

struct Responses {
    from: NodeId,
    proofs: Arc<Proofs>,
    gate: Arc<Gate>,
    receiver: Box<dyn FrameReceiver>,
    _writer: Writer,
    window: Arc<Window>,
    silence_max: Duration,
    cut_offs: watch::Receiver<Option<LogIndex>>,
    done: bool,
}

/// Returns the timeout for a small append request. It allows for a slow sync but is shorter than
/// TCP's own timeouts.
fn silence_max(settings: &Settings) -> Duration {
    Duration::from_millis(settings.election_timeout_max_ms.max(1000))
}

/// Sends `input` to the client's peer and returns the stream of responses.
pub(super) async fn stream<'s, M, S>(
    client: &'s mut Client<M>,
    mut input: S,
) -> Rpc<BoxStream<'s, Rpc<AppendResult<TypeConfig>>>>
where
    M: StateMachine,
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
{
    let Some(first) = input.next().await else {
        return Ok(Box::pin(stream::empty()));
    };
    let input = stream::iter([first]).chain(input);
    let settings = &client.shared().state.settings;
    let (window, silence_max) = (settings.replication_window, silence_max(settings));
    let link = tokio::time::timeout(silence_max, client.connect(Lane::Append)).await;
    let silent = |_| unreachable(&StreamError::Silent(silence_max));
    let Link { sender, receiver } = link.map_err(silent)?.map_err(|error| unreachable(&error))?;
    let window = Arc::new(Window::new(window));
    let shared = client.shared();
    let requests = Requests {
        to: client.node(),
        window: window.clone(),
        lease: shared.lease.clone(),
        proofs: shared.proofs.clone(),
        frontier: shared.state.frontier.clone(),
        gate: shared.gate.clone(),
        commit_notifier: shared.commit_notifier.clone(),
        standby: shared.append_standby.clone(),
    };
    let writing = requests.write_all(sender, input);
    let responses = Responses {
        from: client.node(),
        proofs: shared.proofs.clone(),
        gate: shared.gate.clone(),
        receiver,
        _writer: Writer(TypeConfig::spawn(writing)),
        window,
        silence_max,
        cut_offs: client.shared().state.retention.cut_offs(),
        done: false,
    };
    Ok(Box::pin(stream::unfold(responses, Responses::next)))
}

impl Requests {
    async fn write_all<S>(self, mut sender: Box<dyn FrameSender>, input: S)
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
    {
        let (window, mut input) = (&self.window, input.fuse());
        let mut streak = Streak::default();
        loop {
            window.wait_for_room().await;
            // A holder's reads wait for commits, and commits wait for the holder.
            let request = match self.gate.has_lease(self.to) {
                true => input.next().await,
                false => self.commit_notifier.next(&mut input).await,
            };
            let Some(request) = request else {
                window.complete();
                drop(input);
                // Dropping `sender` would half-close the connection, and many proxies
                // then close the other direction too. `Writer` aborts this task when the stream
                // ends.
                return std::future::pending().await;
            };
            window.begin_request((vote_out(&request.vote).term, self.proofs.now()));
            let passed = committed_without_follower(window.matched(), &request);
            let passed = passed.filter(|_| !self.gate.has_lease(self.to));
            let request = AppendRequest::out(request, &self.lease, &self.frontier).await;
            debug_assert!(
                self.gate.holders_have(request.committed),
                "no entry commits without the holder of a lease"
            );
            let frame = codec::encode(&request);
            drop(request);
            window.set_request_bytes(frame.len());
            if sender.send(frame).await.is_err() {
                // The receiving half sees the same broken link and reports it.
                return;
            }
            if streak.should_pause(passed.is_some())
                && let Some(committed) = passed
            {
                self.stand_by(committed).await;
            }
        }
    }

    /// Pauses for standby, unless a member's pending request needs the entries urgently.
    async fn stand_by(&self, announced: LogIndex) {
        tokio::select! {
            biased;
            () = self.commit_notifier.wait_until_urgent(announced) => {}
            () = self.standby.pause(self.to) => {}
        }
    }
}

impl Responses {
    async fn next(mut self) -> Option<(Rpc<AppendResult<TypeConfig>>, Self)> {
        if self.done {
            return None;
        }
        match self.response().await {
            Ok(Some(response)) => {
                if let Ok(Some(id)) = &response {
                    self.window.record_match(LogIndex(id.index()));
                    self.gate.acknowledge(self.from, entry_id(id));
                    self.gate.pass(entry_id(id)).await;
                }
                self.done = response.is_err();
                Some((Ok(response), self))
            }
            Ok(None) => None,
            Err(error) => {
                self.done = true;
                Some((Err(unreachable(&error)), self))
            }
        }
    }

    /// Returns the next response, or `None` once all requests have a response and no more will be
    /// sent. It does not wait for the follower to close the link, which would never happen if the
    /// connection has been lost.
    async fn response(&mut self) -> Result<Option<AppendResult<TypeConfig>>, StreamError> {
        let frame = {
            let waited = silence(&self.window, self.silence_max);
            tokio::select! {
                biased;
                frame = self.receiver.receive() => frame?,
                waited = waited => return Err(StreamError::Silent(waited)),
                at = cut_off(self.window.matched(), &mut self.cut_offs) => {
                    return Err(StreamError::CutOff(at));
                }
                () = self.window.finished() => return Ok(None),
            }
        };
        let Some(frame) = frame else {
            return match self.window.is_finished() {
                true => Ok(None),
                false => Err(StreamError::Ended),
            };
        };
        let Some(sent) = self.window.end_request() else {
            let what = "received a response without a request".to_owned();
            return Err(CodecError::Meaning(what).into());
        };
        let response = codec::decode::<AppendResponse>(&frame)?.into_raft()?;
        if !matches!(response, Err(AppendError::HigherVote(_))) {
            self.proofs.record(self.from, sent);
        }
        Ok(Some(response))
    }
}

/// Waits until the log no longer retains entries for a follower at position `matched` (safety rule
/// 17: log retention).
async fn cut_off(
    matched: Option<LogIndex>,
    cut_offs: &mut watch::Receiver<Option<LogIndex>>,
) -> LogIndex {
    let Some(matched) = matched else {
        return std::future::pending().await;
    };
    let is_cut = cut_offs.wait_for(|cut| *cut > Some(matched)).await.is_ok();
    if !is_cut {
        // The member is stopping, which also ends this stream.
        std::future::pending::<()>().await;
    }
    matched
}

/// Waits until the oldest request has been in flight for `limit` plus the time for its bytes, and
/// returns that sum. The caller drops this future when a response arrives.
async fn silence(window: &Window, limit: Duration) -> Duration {
    let mut before = false;
    loop {
        let oldest = window.oldest_bytes();
        if before && let Some(bytes) = oldest {
            let transfer = TIME_PER_BYTE * bytes;
            tokio::time::sleep(transfer).await;
            return limit + transfer;
        }
        before = oldest.is_some();
        tokio::time::sleep(limit).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Transport;
    use crate::memory::{MemoryLog, MemoryNetwork};
    use crate::state::{LeaseClock, Retention};

    /// Rule 17: replication to a follower is cut off if it needs entries that must be purged. It
    /// continues if the follower is past those entries or its position is not known yet.
    #[tokio::test(start_paused = true)]
    async fn a_follower_too_far_behind_is_cut_off() {
        let retention = Retention::new(Arc::new(MemoryLog::default()));
        let mut cut_offs = retention.cut_offs();
        let mut waits = async |matched: Option<u64>| {
            let cut = cut_off(matched.map(LogIndex), &mut cut_offs);
            tokio::time::timeout(Duration::from_secs(60), cut)
                .await
                .is_err()
        };
        assert!(waits(Some(3)).await);
        retention.cut_off(Some(LogIndex(7)));
        assert!(waits(None).await && waits(Some(7)).await);
        assert!(!waits(Some(6)).await);
        retention.cut_off(Some(LogIndex(2)));
        assert!(
            !waits(Some(6)).await,
            "the cut-off position never decreases"
        );
    }

    /// Returns both ends of a link on the append lane.
    async fn link() -> (Link, Link) {
        let (network, node) = (MemoryNetwork::default(), |id| NodeId::new(id).unwrap());
        let (near, far) = (network.plug(node(1)), network.plug(node(2)));
        let peer = MemoryNetwork::peer(node(2));
        let link = near.connect(Some(node(2)), &peer, Lane::Append).await;
        let (_, _, other) = far.accept().await.unwrap();
        (link.unwrap(), other)
    }

    /// Returns the receiving half of a stream on `link` that has no more requests to send.
    async fn responses(link: Link, in_flight: usize) -> Responses {
        let Link { sender, receiver } = link;
        let window = Arc::new(Window::new(4));
        let clock = LeaseClock::new(sqlrep_env::Env::inline(1).clock, &Settings::default());
        let proofs = Arc::new(Proofs::new(NodeId::new(1).unwrap(), clock.clone()));
        for _ in 0..in_flight {
            window.begin_request((crate::Term(1), proofs.now()));
        }
        let gate = Arc::new(Gate::new(NodeId::new(1).unwrap(), clock));
        let to = NodeId::new(2).unwrap();
        let requests = Requests {
            to,
            window: window.clone(),
            lease: Arc::default(),
            proofs: proofs.clone(),
            frontier: Arc::default(),
            gate: gate.clone(),
            commit_notifier: Arc::default(),
            standby: Arc::new(Standby::new(watch::channel(Arc::default()).1)),
        };
        let writing = requests.write_all(sender, stream::empty());
        let retention = Retention::new(Arc::new(MemoryLog::default()));
        let writer = async { Writer(TypeConfig::spawn(writing)) };
        Responses {
            from: to,
            proofs,
            gate,
            receiver,
            _writer: super::super::scoped(1, writer).await,
            window,
            silence_max: Duration::from_secs(1),
            cut_offs: retention.cut_offs(),
            done: false,
        }
    }

    /// An unresponsive link does not keep a stream alive once all requests have a response.
    #[tokio::test(start_paused = true)]
    async fn finished_stream_does_not_wait_for_the_follower_to_close() {
        let (near, _silent) = link().await;
        let mut responses = responses(near, 0).await;
        let ended = tokio::time::timeout(Duration::from_secs(60), responses.response()).await;
        assert!(matches!(ended, Ok(Ok(None))));
    }

    /// If the follower closes the link after its last response, that is not an error. An error
    /// would trigger a backoff, and a new leader would need 100 ms for each step of its search for
    /// the end of the follower's log.
    #[tokio::test(start_paused = true)]
    async fn close_is_an_error_only_with_requests_in_flight() {
        for in_flight in [0, 1] {
            let (near, far) = link().await;
            drop(far);
            let mut responses = responses(near, in_flight).await;
            tokio::time::sleep(Duration::from_millis(1)).await;
            let regular = matches!(responses.response().await, Ok(None));
            assert_eq!(regular, in_flight == 0);
        }
    }
}
