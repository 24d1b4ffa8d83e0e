//! The follower's side of a snapshot transfer.
//!
//! Installation is all or nothing (safety rule 3: atomic installs). Partial data from an
//! interrupted transfer is read back and verified before the transfer resumes, and the transfer
//! restarts if that data is corrupt. Partial data does not survive a process restart.
//!
//! In a new transfer, the follower tells the leader which data it already has (an *offer*),
//! including data left over from another snapshot. After a failed transfer, the next transfer
//! reuses no data.

use super::inbox::{Inbox, InboxLease, Leftover, Staged};
use super::read_ahead::ReadAhead;
use super::{Snapshot, SnapshotPayload, TransferError};
use crate::codec;
use crate::raft::wire::{SnapshotFrame, SnapshotName, SnapshotProgress, snapshot_fits, stored};
use crate::raft::{OpenRaft, RaftShared, SnapshotMeta, log_id, vote_in, vote_out};
use crate::state::Metadata;
use crate::worker::Worker;
use crate::{
    AppliedState, EntryId, FrameReceiver, FrameSender, KeyTable, Link, MachineError, SnapshotSink,
    StateMachine, Vote,
};
use bytes::Bytes;
use openraft::async_runtime::WatchReceiver;
use std::sync::Arc;
use std::time::Duration;

/// Interval between keepalives while the follower verifies and installs a snapshot.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);

/// The result of receiving on one link.
enum ReceiveOutcome<S> {
    Outcome(SnapshotProgress),
    /// The link failed, and the transfer may resume on another link.
    Broken(InboxLease<S>, Staged<S>, TransferError),
}

/// Receives a snapshot on one link.
pub(in crate::raft) async fn receive<M: StateMachine>(
    mut link: Link,
    raft: &OpenRaft<M>,
    shared: &Arc<RaftShared<M>>,
) {
    let keep = Duration::from_millis(shared.state.settings.snapshot_resume_ms);
    match receive_snapshot(&mut link, raft, shared).await {
        Ok(ReceiveOutcome::Outcome(outcome)) => send_result(link, &outcome).await,
        Ok(ReceiveOutcome::Broken(lease, staged, error)) => {
            drop(link);
            let bytes = staged.bytes;
            tracing::info!(
                %error,
                bytes,
                "snapshot connection lost; keeping the data received so far"
            );
            lease.keep(staged, keep).await;
        }
        Err(error) => {
            tracing::warn!(%error, "failed to receive a snapshot");
            send_result(link, &SnapshotProgress::Failed(error.to_string())).await;
        }
    }
}

async fn send_result(link: Link, outcome: &SnapshotProgress) {
    let Link {
        mut sender,
        mut receiver,
    } = link;
    // Ignore errors: the leader detects a link that closes without a result.
    sender.send(codec::encode(outcome)).await.ok();
    // Wait for the leader to close the link. Dropping it first could discard the unread result.
    let closing = tokio::time::timeout(KEEPALIVE_INTERVAL, receiver.receive());
    closing.await.ok();
}

/// The contents of a snapshot header.
struct Header {
    name: SnapshotName,
    end: AppliedState,
    /// The sender's vote, or `None` for a repair, which bypasses Raft.
    vote: Option<Vote>,
}

async fn receive_snapshot<M: StateMachine>(
    link: &mut Link,
    raft: &OpenRaft<M>,
    shared: &Arc<RaftShared<M>>,
) -> Result<ReceiveOutcome<M::Sink>, TransferError> {
    let header = parse_header(
        frames(&mut *link.receiver, shared).next().await?,
        raft,
        shared,
    )?;
    let inbox: &Arc<Inbox<M::Sink>> = match header.vote {
        Some(_) => &shared.snapshots.inbox,
        None => &shared.snapshots.repairs,
    };
    let mut lease = inbox.lease();
    with_keepalives(&mut *link.sender, 0, lease.begin()).await;
    if header.vote.is_none() {
        // Check again, because an earlier transfer may have repaired this node during the wait.
        shared.replacer.admit(&header.end)?;
    }
    if let Some(vote) = lease.installed(header.name) {
        return Ok(ReceiveOutcome::Outcome(SnapshotProgress::Done(vote)));
    }
    if header.vote.is_some() && *shared.state.applied.borrow() < header.end.id {
        shared.state.contact.record_snapshot();
    }
    let mut staged = resume_or_begin(link, shared, &lease, &header).await?;
    match collect(link, shared, &lease, &mut staged).await {
        Err(error) if error.is_link_failure() => Ok(ReceiveOutcome::Broken(lease, staged, error)),
        Err(error) => {
            lease.record_failure();
            Err(error)
        }
        Ok(()) => {
            let (sink, bytes) = (staged.sink, staged.bytes);
            let finish = finish::<M>(&sink, &header, &lease, (raft, shared));
            let outcome = with_keepalives(&mut *link.sender, bytes, finish).await?;
            Ok(ReceiveOutcome::Outcome(outcome))
        }
    }
}

fn parse_header<M: StateMachine>(
    frame: SnapshotFrame,
    raft: &OpenRaft<M>,
    shared: &Arc<RaftShared<M>>,
) -> Result<Header, TransferError> {
    let (vote, name, id, side) = match frame {
        SnapshotFrame::Header {
            vote,
            name,
            id,
            side,
        } => (Some(vote), name, id, side),
        SnapshotFrame::Repair { name, id, side } => (None, name, id, side),
        SnapshotFrame::Chunk(_) | SnapshotFrame::End => {
            let what = "the snapshot does not start with a header".to_owned();
            return Err(TransferError::Rejected(what));
        }
    };
    let (id_shown, keys) = (Some(id), KeyTable::default());
    let end = AppliedState {
        id: id_shown,
        side,
        keys,
    };
    match &vote {
        Some(vote) => check_header(vote, id, raft)?,
        None => shared.replacer.admit(&end)?,
    }
    Ok(Header { name, end, vote })
}

/// Checks that the header is consistent with this node's commit position. Openraft treats a
/// contradiction as cluster corruption and panics.
fn check_header<M: StateMachine>(
    vote: &Vote,
    id: EntryId,
    raft: &OpenRaft<M>,
) -> Result<(), TransferError> {
    let metrics = raft.metrics();
    let committed = metrics.borrow_watched().local_committed;
    if snapshot_fits(vote, id, committed.as_ref()) {
        return Ok(());
    }
    let term = vote.term;
    Err(TransferError::Rejected(format!(
        "a snapshot at entry {id} from a leader of term {term} contradicts this node's committed \
         entries"
    )))
}

/// Returns the partial data of this snapshot if it passes verification. Otherwise starts a new
/// sink.
async fn resume_or_begin<M: StateMachine>(
    link: &mut Link,
    shared: &Arc<RaftShared<M>>,
    lease: &InboxLease<M::Sink>,
    header: &Header,
) -> Result<Staged<M::Sink>, TransferError> {
    let abandoned = match lease.take(header.name, &header.end) {
        Leftover::Nothing => None,
        Leftover::Other(kept) => Some(kept),
        Leftover::Same(kept) => {
            let verified = kept.sink.call(|sink| sink_mut(sink).verify());
            match with_keepalives(&mut *link.sender, kept.bytes, verified).await? {
                Ok(()) => return Ok(kept),
                Err(error) => {
                    tracing::warn!(
                        %error,
                        "the partially received snapshot is damaged; restarting the transfer"
                    )
                }
            }
            Some(kept)
        }
    };
    begin(shared, lease, header, abandoned).await
}

/// Starts a new sink, which may reuse the data of an `abandoned` transfer.
async fn begin<M: StateMachine>(
    shared: &Arc<RaftShared<M>>,
    lease: &InboxLease<M::Sink>,
    header: &Header,
    abandoned: Option<Staged<M::Sink>>,
) -> Result<Staged<M::Sink>, TransferError> {
    let executor = &*shared.state.env.executor;
    let sink = Worker::start(executor, "snapshot-receive", None);
    let (machine, end) = (shared.state.machine.clone(), header.end.clone());
    sink.call(move |sink| {
        *sink = Some(machine.receive(end)?);
        Ok::<_, MachineError>(())
    })
    .await??;
    let offers = lease.may_offer();
    if let Some(abandoned) = abandoned.filter(|_| offers) {
        let half = abandoned.sink.call(Option::take).await?;
        let half = half.expect("an abandoned snapshot still has its sink");
        sink.call(move |sink| sink_mut(sink).inherit(half)).await?;
    }
    Ok(Staged {
        name: header.name,
        end: header.end.clone(),
        sink,
        chunks: 0,
        bytes: 0,
        offers,
    })
}

/// Receives all remaining chunks. A chunk is counted as soon as it is in the sink, even if the link
/// then fails.
async fn collect<M: StateMachine>(
    link: &mut Link,
    shared: &Arc<RaftShared<M>>,
    lease: &InboxLease<M::Sink>,
    staged: &mut Staged<M::Sink>,
) -> Result<(), TransferError> {
    let begin = SnapshotProgress::From(staged.chunks);
    unless_superseded(lease, send_progress(&mut *link.sender, begin)).await?;
    let offer = with_keepalives(&mut *link.sender, staged.bytes, staged.first_offer()).await?;
    let offer = SnapshotProgress::Offer(offer);
    unless_superseded(lease, send_progress(&mut *link.sender, offer)).await?;
    let mut frames = frames(&mut *link.receiver, shared);
    loop {
        match unless_superseded(lease, frames.next()).await? {
            SnapshotFrame::Chunk(chunk) => {
                let (run, mut bytes) = (frames.take_chunks(chunk), staged.bytes);
                let offer = frames.during(staged.take(run.clone())).await?;
                for chunk in run {
                    bytes += chunk.len() as u64;
                    unless_superseded(
                        lease,
                        send_progress(&mut *link.sender, SnapshotProgress::Bytes(bytes)),
                    )
                    .await?;
                }
                if let Some(offer) = offer {
                    let offer = SnapshotProgress::Offer(offer);
                    unless_superseded(lease, send_progress(&mut *link.sender, offer)).await?;
                }
            }
            SnapshotFrame::End => return Ok(()),
            SnapshotFrame::Header { .. } | SnapshotFrame::Repair { .. } => {
                return Err(TransferError::Rejected(
                    "unexpected second snapshot header".to_owned(),
                ));
            }
        }
    }
}

impl<S: SnapshotSink> Staged<S> {
    /// Writes chunks and returns the next offer, if there is one.
    async fn take(&mut self, run: Vec<Bytes>) -> Result<Option<Bytes>, TransferError> {
        let (chunks, offers) = (run.len() as u64, self.offers);
        let bytes: u64 = run.iter().map(|chunk| chunk.len() as u64).sum();
        let written = self.sink.call(move |sink| {
            let sink = sink_mut(sink);
            let written = run.iter().try_for_each(|chunk| sink.write(chunk));
            written.map(|()| offers.then(|| sink.offer()).flatten())
        });
        let offer = written.await??;
        self.chunks += chunks;
        self.bytes += bytes;
        Ok(offer)
    }

    /// Returns the offer with which every link begins.
    async fn first_offer(&self) -> Result<Bytes, TransferError> {
        let offers = self.offers;
        let offer = self.sink.call(move |sink| {
            let sink = sink_mut(sink);
            let offer = offers.then(|| sink.offer()).flatten();
            offer.unwrap_or_else(|| sink.greeting())
        });
        Ok(offer.await?)
    }
}

/// Runs `step`, and fails if a newer link supersedes this one first.
async fn unless_superseded<S, T>(
    lease: &InboxLease<S>,
    step: impl Future<Output = Result<T, TransferError>>,
) -> Result<T, TransferError> {
    tokio::select! {
        biased;
        () = lease.superseded() => Err(TransferError::Superseded),
        done = step => done,
    }
}

async fn finish<M: StateMachine>(
    sink: &Worker<Option<M::Sink>>,
    header: &Header,
    lease: &InboxLease<M::Sink>,
    (raft, shared): (&OpenRaft<M>, &RaftShared<M>),
) -> Result<SnapshotProgress, TransferError> {
    let completed = sink.call(complete_sink).await?;
    let sink = completed.inspect_err(|_| lease.record_failure())?;
    let Some(vote) = header.vote else {
        shared.replacer.replace(sink).await?;
        return Ok(SnapshotProgress::Repaired);
    };
    let snapshot = Snapshot::<M> {
        meta: snapshot_meta(&header.end)?,
        snapshot: SnapshotPayload::Sink(Box::new(sink)),
    };
    let installed = raft.install_full_snapshot(vote_in(vote)?, snapshot).await;
    let installed = installed.map_err(|fatal| TransferError::Rejected(fatal.to_string()))?;
    let vote = vote_out(&installed.vote);
    lease.record_installed(header.name, vote);
    Ok(SnapshotProgress::Done(vote))
}

fn snapshot_meta(end: &AppliedState) -> Result<SnapshotMeta, TransferError> {
    let metadata = Metadata::open(&end.side)?;
    Ok(SnapshotMeta {
        last_log_id: end.id.map(log_id),
        last_membership: stored(metadata.members_at, metadata.members)?,
    })
}

fn sink_mut<S>(sink: &mut Option<S>) -> &mut S {
    let sink_mut = sink.as_mut();
    sink_mut.expect("the sink exists until the snapshot is complete")
}

fn complete_sink<S: SnapshotSink>(sink: &mut Option<S>) -> Result<S, MachineError> {
    let mut sink = sink.take().expect("a snapshot is completed only once");
    sink.complete()?;
    Ok(sink)
}

/// Runs `work` to completion, sending a keepalive to the leader every second for as long as the
/// link is up.
async fn with_keepalives<T>(
    sender: &mut dyn FrameSender,
    bytes: u64,
    work: impl Future<Output = T>,
) -> T {
    tokio::pin!(work);
    loop {
        let keepalive = async {
            tokio::time::sleep(KEEPALIVE_INTERVAL).await;
            send_progress(sender, SnapshotProgress::Bytes(bytes)).await
        };
        let sent = tokio::select! {
            biased;
            done = &mut work => return done,
            sent = keepalive => sent,
        };
        if sent.is_err() {
            return work.await;
        }
    }
}

async fn send_progress(
    sender: &mut dyn FrameSender,
    progress: SnapshotProgress,
) -> Result<(), TransferError> {
    Ok(sender.send(codec::encode(&progress)).await?)
}

fn frames<'a, M: StateMachine>(
    receiver: &'a mut dyn FrameReceiver,
    shared: &RaftShared<M>,
) -> ReadAhead<'a> {
    let stall = Duration::from_millis(shared.state.settings.snapshot_stall_ms);
    ReadAhead::new(receiver, stall)
}
