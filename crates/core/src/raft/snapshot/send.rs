//! The leader's side of a snapshot transfer, which sends one pinned state and reconnects as needed.
//!
//! A snapshot name always refers to the same state and the same sequence of chunks, across all
//! attempts. Openraft obtains a state before each call to [`send`] and assumes that exactly this
//! state was delivered, so resumption has to happen within the call.

use super::{Snapshot, SnapshotPayload, TransferError, WINDOW};
use crate::codec;
use crate::raft::client::{Client, unreachable};
use crate::raft::wire::{SnapshotFrame, SnapshotName, SnapshotProgress, leader_vote};
use crate::raft::{RaftShared, RaftVote, TypeConfig, vote_in};
use crate::state::Hold;
use crate::state::Trust;
use crate::worker::Worker;
use crate::{
    AppliedState, EntryId, FrameReceiver, FrameSender, Lane, Link, MachineError, NodeId, Peer,
    Retry, SnapshotSource, StateMachine, TransportError, Vote,
};
use bytes::Bytes;
use openraft::error::{ReplicationClosed, StreamingError};
use openraft::raft::SnapshotResponse;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::Instant;

/// Delay before reconnecting after a link has failed.
const RECONNECT_DELAY: Duration = Duration::from_millis(500);

pub(in crate::raft) async fn send<M: StateMachine>(
    client: &Client<M>,
    vote: RaftVote,
    snapshot: Snapshot<M>,
    cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
    let trust = client.shared().state.trust.borrow().clone();
    if !trust.serves() || trust == Trust::Replaying {
        let what = TransferError::Rejected("this node's own state is not trusted".to_owned());
        return Err(unreachable(&what).into());
    }
    let SnapshotPayload::Source(source) = snapshot.snapshot else {
        let what = TransferError::Rejected("cannot send a snapshot that has no data".to_owned());
        return Err(unreachable(&what).into());
    };
    tokio::select! {
        biased;
        closed = cancel => Err(StreamingError::Closed(closed)),
        sent = transfer(client, vote, *source) => sent.map_err(|error| {
            tracing::warn!(%error, "failed to send a snapshot");
            if let TransferError::Machine(error) = &error && error.retry == Retry::Useless {
                client.shared().state.quarantine(error);
            }
            unreachable(&error).into()
        }),
    }
}

async fn transfer<M: StateMachine>(
    client: &Client<M>,
    vote: RaftVote,
    source: M::Source,
) -> Result<SnapshotResponse<TypeConfig>, TransferError> {
    let vote = leader_vote(&vote);
    let header = |name, id, side| SnapshotFrame::Header {
        vote,
        name,
        id,
        side,
    };
    let connect = || client.connect(Lane::Snapshot);
    match send_with_retries(client.shared(), connect, header, source).await? {
        Outcome::Done(vote) => Ok(SnapshotResponse::new(vote_in(vote)?)),
        Outcome::Repaired => Err(TransferError::Rejected(
            "unexpected repair response to a snapshot".to_owned(),
        )),
    }
}

/// Sends a state that replaces the quarantined state of `to`.
pub(crate) async fn send_repair<M: StateMachine>(
    shared: &Arc<RaftShared<M>>,
    (to, peer): (NodeId, &Peer),
    source: M::Source,
) -> Result<(), TransferError> {
    let connect = || shared.transport.connect(Some(to), peer, Lane::Snapshot);
    let header = |name, id, side| SnapshotFrame::Repair { name, id, side };
    match send_with_retries(shared, connect, header, source).await? {
        Outcome::Repaired => Ok(()),
        Outcome::Done(_) => Err(TransferError::Rejected(
            "unexpected snapshot response to a repair".to_owned(),
        )),
    }
}

/// The result of a completed transfer.
enum Outcome {
    Done(Vote),
    Repaired,
}

async fn send_with_retries<M, C>(
    shared: &Arc<RaftShared<M>>,
    connect: impl Fn() -> C,
    header: impl FnOnce(SnapshotName, EntryId, Bytes) -> SnapshotFrame,
    source: M::Source,
) -> Result<Outcome, TransferError>
where
    M: StateMachine,
    C: Future<Output = Result<Link, TransportError>>,
{
    let AppliedState { id, side, .. } = source.end();
    let id =
        id.ok_or_else(|| TransferError::Rejected("cannot send an empty snapshot".to_owned()))?;
    let name = SnapshotName(shared.state.env.entropy.next());
    let header = codec::encode(&header(name, id, side));
    let mut transfer = Transfer::new(shared, id, source);
    loop {
        let error = match transfer.attempt(connect(), &header).await {
            Ok(outcome) => return Ok(outcome),
            Err(error) => error,
        };
        if !transfer.can_resume(&error) {
            return Err(error);
        }
        let bytes = transfer.acknowledged_bytes;
        tracing::info!(
            %error,
            %id,
            bytes,
            "snapshot connection lost; resuming on a new connection"
        );
        tokio::time::sleep(RECONNECT_DELAY).await;
    }
}

/// An outgoing transfer to one node. While it exists, the state stays pinned and the log entries
/// after it are retained.
struct Transfer<'a, M: StateMachine> {
    shared: &'a Arc<RaftShared<M>>,
    id: EntryId,
    source: Worker<M::Source>,
    hold: Hold,
    stall: Duration,
    /// The highest number of chunks sent in any attempt. If it is zero, there is nothing to resume.
    sent_chunks: u64,
    acknowledged_bytes: u64,
    /// The last time that the follower acknowledged new data, or sent a keepalive after receiving
    /// everything.
    progressed_at: Instant,
}

impl<'a, M: StateMachine> Transfer<'a, M> {
    fn new(shared: &'a Arc<RaftShared<M>>, id: EntryId, source: M::Source) -> Self {
        let executor = &*shared.state.env.executor;
        Self {
            shared,
            id,
            source: Worker::start(executor, "snapshot-send", source),
            hold: shared.state.retention.hold(id.index),
            stall: Duration::from_millis(shared.state.settings.snapshot_stall_ms),
            sent_chunks: 0,
            acknowledged_bytes: 0,
            progressed_at: Instant::now(),
        }
    }

    /// Returns whether to resume with the same state. That is pointless if the log entries after
    /// the state are gone, because another snapshot would have to follow.
    fn can_resume(&self, error: &TransferError) -> bool {
        let keep = Duration::from_millis(self.shared.state.settings.snapshot_resume_ms);
        error.is_link_failure()
            && self.sent_chunks > 0
            && self.progressed_at.elapsed() < keep
            && self.hold.is_kept()
            && self.shared.state.serves()
    }

    /// Makes one attempt on a new link.
    async fn attempt(
        &mut self,
        connect: impl Future<Output = Result<Link, TransportError>>,
        header: &Bytes,
    ) -> Result<Outcome, TransferError> {
        let Link {
            mut sender,
            mut receiver,
        } = self.with_timeout(async { Ok(connect.await?) }).await?;
        self.shared.lease.record_commit(Some(self.id));
        let offered = sender.send(header.clone());
        self.with_timeout(async { Ok(offered.await?) }).await?;
        self.stream(&mut *sender, &mut *receiver).await
    }

    async fn with_timeout<T>(
        &self,
        step: impl Future<Output = Result<T, TransferError>>,
    ) -> Result<T, TransferError> {
        let done = tokio::time::timeout(self.stall, step).await;
        done.map_err(|_| TransferError::Stalled(self.stall))?
    }

    /// Sends chunks while the window has space, starting once the follower has reported where to
    /// resume. Otherwise reads the follower's responses.
    async fn stream(
        &mut self,
        sender: &mut dyn FrameSender,
        receiver: &mut dyn FrameReceiver,
    ) -> Result<Outcome, TransferError> {
        let (mut next, mut unacknowledged, mut ended) = (None, 0_usize, false);
        // Always wait for the first offer, which follows `From`, even if the source does not need
        // one.
        let mut awaits = true;
        loop {
            if let Some(chunk) = next
                && unacknowledged < WINDOW
                && !awaits
            {
                match self.send_next(sender).await? {
                    SendStep::Chunk => next = Some(chunk + 1),
                    SendStep::End => (next, ended) = (None, true),
                    SendStep::Nothing => {
                        awaits = true;
                        continue;
                    }
                }
                self.sent_chunks = self.sent_chunks.max(next.unwrap_or(0));
                unacknowledged += 1;
                continue;
            }
            let progress = self.with_timeout(receive_progress(receiver)).await?;
            match progress {
                SnapshotProgress::From(chunks) => next = Some(self.begin_at(chunks).await?),
                SnapshotProgress::Offer(offer) => {
                    self.take_offer(offer).await?;
                    awaits = false;
                }
                SnapshotProgress::Bytes(bytes) => {
                    unacknowledged = unacknowledged.saturating_sub(1);
                    if ended || bytes > self.acknowledged_bytes {
                        self.progressed_at = Instant::now();
                    }
                    self.acknowledged_bytes = self.acknowledged_bytes.max(bytes);
                }
                SnapshotProgress::Done(vote) => return Ok(Outcome::Done(vote)),
                SnapshotProgress::Repaired => return Ok(Outcome::Repaired),
                SnapshotProgress::Failed(what) => return Err(TransferError::Failed(what)),
            }
        }
    }

    /// Sends the next chunk or the end marker, unless the source is waiting for an offer.
    async fn send_next(&self, sender: &mut dyn FrameSender) -> Result<SendStep, TransferError> {
        let Some((chunk, skipped)) = self.source.call(next_chunk).await?? else {
            return Ok(SendStep::Nothing);
        };
        let bytes = chunk.as_ref().map(|chunk| chunk.len() as u64);
        let frame = codec::encode(&chunk.map_or(SnapshotFrame::End, SnapshotFrame::Chunk));
        self.with_timeout(async { Ok(sender.send(frame).await?) })
            .await?;
        let counted = &self.shared.snapshots;
        counted
            .sent_bytes
            .fetch_add(bytes.unwrap_or(0), Ordering::Relaxed);
        counted.skipped_pages.fetch_add(skipped, Ordering::Relaxed);
        Ok(if bytes.is_some() {
            SendStep::Chunk
        } else {
            SendStep::End
        })
    }

    /// Passes an offer to the source. An invalid offer fails the transfer but must not quarantine
    /// this node.
    async fn take_offer(&self, offer: Bytes) -> Result<(), TransferError> {
        let taken = self.source.call(move |source| source.offered(&offer));
        let rejected = |error: MachineError| TransferError::Rejected(error.to_string());
        taken.await?.map_err(rejected)
    }

    async fn begin_at(&self, chunks: u64) -> Result<u64, TransferError> {
        if chunks > self.sent_chunks {
            let what = format!(
                "the follower claims to have {chunks} chunks, but only {} were sent",
                self.sent_chunks
            );
            return Err(TransferError::Rejected(what));
        }
        if chunks > 0 {
            let resumed = &self.shared.snapshots.resumed;
            resumed.fetch_add(1, Ordering::Relaxed);
        }
        self.source
            .call(move |source| source.seek(chunks))
            .await??;
        Ok(chunks)
    }
}

/// The result of an attempt to send the next frame.
enum SendStep {
    Chunk,
    End,
    /// Nothing was sent, because the source is waiting for an offer.
    Nothing,
}

/// Returns the next chunk (`None` at the end) and the number of pages that it omits. The outer
/// `None` means that the source is waiting for an offer.
fn next_chunk<S: SnapshotSource>(
    source: &mut S,
) -> Result<Option<(Option<Bytes>, u64)>, MachineError> {
    if source.awaits_offer() {
        return Ok(None);
    }
    let before = source.spared_pages();
    let chunk = source.next()?;
    Ok(Some((chunk, source.spared_pages() - before)))
}

async fn receive_progress(
    receiver: &mut dyn FrameReceiver,
) -> Result<SnapshotProgress, TransferError> {
    let frame = receiver.receive().await?.ok_or(TransferError::Broken)?;
    Ok(codec::decode(&frame)?)
}
