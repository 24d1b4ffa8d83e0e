//! Implements openraft's `RaftStateMachine` on top of [`StateMachine`]. For each entry, it aborts a
//! stale epoch, calls `prepare` and `finish`, and delivers the replies. It also provides snapshots
//! to openraft.
//!
//! Invariant 1 (safety rule 15: snapshot position): before Raft has started, the current snapshot
//! is exactly the durable position with its membership. Afterwards it is the newest applied state,
//! pinned for sending.
//!
//! Invariant 2 (safety rule 16: repair below Raft): while the node is quarantined, entries are
//! acknowledged to openraft without being applied. The state machine's position does not advance,
//! and a repair applies the entries later.
//!
//! Invariant 3: a snapshot never covers more entries than Raft has delivered, even if a repair has
//! made a later state durable.

use super::snapshot::SnapshotPayload;
use super::wire::{entry_out, stored};
use super::{LogId, Membership, SnapshotMeta, TypeConfig, log_id};
use crate::codec::CodecError;
use crate::raft::RaftShared;
use crate::state::{Halt, Metadata, TrustEvent, Unapplied, split_off_term};
use crate::{
    AppliedState, Entry, LogIndex, MachineError, Retry, SnapshotSink, SnapshotSource, StateMachine,
    WriteError,
};
use futures_util::{FutureExt, Stream, StreamExt};
use openraft::OptionalSend;
use openraft::storage::{ApplyResponder, EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Maximum number of entries passed to the apply worker at once.
const CHUNK_ENTRIES: usize = 64;

/// Size in bytes at which a chunk of entries is closed. One part of a large page set is 8 MiB.
const CHUNK_BYTES: usize = 4 << 20;

/// Interval between attempts to apply an entry after a transient error, such as a full disk.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

type Snapshot<M> = openraft::alias::SnapshotOf<TypeConfig, SnapshotPayload<M>>;

/// Adapts a [`StateMachine`] for openraft.
pub(crate) struct MachineAdapter<M: StateMachine> {
    shared: Arc<RaftShared<M>>,
}

impl<M: StateMachine> MachineAdapter<M> {
    pub(crate) fn new(shared: Arc<RaftShared<M>>) -> Self {
        Self { shared }
    }

    /// Applies entries that all belong to the same term.
    async fn apply_group(&self, mut entries: VecDeque<Entry>) -> io::Result<()> {
        let Some(first) = entries.front() else {
            return Ok(());
        };
        let (state, term) = (&self.shared.state, first.id.term);
        state.writing.keep_only(term).await;
        let last = entries.back().map(|last| last.id);
        state.frontier.raise(last).await;
        state.record_delivered(last);
        let mut last_failed = None;
        while state.trust.borrow().applies() {
            let applied = self.shared.worker.call(|applier| applier.apply(entries));
            let applied = state.with_lookahead(applied).await;
            let Err(Unapplied { rest, halt }) = applied.map_err(io::Error::other)? else {
                // If these entries replaced the state, new epochs are allowed again.
                state.writing.keep_only(term).await;
                return Ok(());
            };
            let failed = rest.front().map(|entry| entry.id);
            let next = failed.map_or(LogIndex(0), |id| id.index);
            let error = match halt {
                Halt::Failed(error) => error,
                Halt::Gap => {
                    state.applied_before(next).await;
                    entries = rest;
                    continue;
                }
                Halt::Running => {
                    state.with_lookahead(state.lookahead.wait_for(next)).await;
                    entries = rest;
                    continue;
                }
                Halt::EarlierEngine => {
                    state.update_trust(TrustEvent::EarlierEngine);
                    entries = rest;
                    continue;
                }
                Halt::Replaces => {
                    state.make_replaceable(&self.shared.worker, &rest).await;
                    entries = rest;
                    continue;
                }
            };
            if error.retry == Retry::Safe {
                tracing::warn!(entry = ?failed, %error, "failed to apply an entry; retrying");
                tokio::time::sleep(RETRY_INTERVAL).await;
            } else if failed == last_failed {
                state.quarantine(&error);
            }
            (entries, last_failed) = (rest, failed);
        }
        let cause = "the request was committed, but this node cannot apply it".to_owned();
        state.writing.fail_all(&WriteError::Unknown { cause });
        Ok(())
    }

    fn described(&self, end: &AppliedState) -> io::Result<Option<Snapshot<M>>> {
        let Some(id) = end.id else { return Ok(None) };
        let last_log_id = Some(log_id(id));
        let last_membership = members(end)?;
        Ok(Some(Snapshot::<M> {
            meta: SnapshotMeta {
                last_log_id,
                last_membership,
            },
            snapshot: SnapshotPayload::Position,
        }))
    }

    async fn newest(&self) -> io::Result<Option<Snapshot<M>>> {
        let newest = self.shared.worker.call(|applier| applier.newest()).await;
        let newest = newest.map_err(io::Error::other)?;
        let Some(source) = newest.map_err(io::Error::other)? else {
            return Ok(None);
        };
        let described = self.described(&source.end())?;
        Ok(described.map(|described| Snapshot::<M> {
            snapshot: SnapshotPayload::Source(Box::new(source)),
            ..described
        }))
    }
}

fn members(end: &AppliedState) -> Result<Membership, CodecError> {
    let metadata = Metadata::open(&end.side)?;
    stored(metadata.members_at, metadata.members)
}

/// A batch of entries to apply, with the responders to notify afterwards.
#[derive(Default)]
struct Chunk {
    entries: VecDeque<Entry>,
    responders: Vec<ApplyResponder<TypeConfig>>,
}

/// Waits for the next entry and adds any further entries that are ready, up to the count and size
/// limits. Returns `None` at the end of the stream.
async fn chunk<S>(ready: &mut S) -> io::Result<Option<Chunk>>
where
    S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin,
{
    let (mut chunk, mut bytes) = (Chunk::default(), 0);
    let mut next = ready.next().await;
    while let Some(item) = next {
        let (entry, responder) = item?;
        let entry = entry_out(entry);
        bytes += entry.payload.size_bytes();
        chunk.entries.push_back(entry);
        chunk.responders.extend(responder);
        if chunk.entries.len() == CHUNK_ENTRIES || bytes >= CHUNK_BYTES {
            break;
        }
        // Don't wait: an entry that is not ready yet starts the next chunk.
        next = ready.next().now_or_never().flatten();
    }
    Ok((!chunk.entries.is_empty()).then_some(chunk))
}

impl<M: StateMachine> RaftStateMachine<TypeConfig> for MachineAdapter<M> {
    type SnapshotData = SnapshotPayload<M>;
    type SnapshotBuilder = Builder<M>;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, Membership)> {
        let end = self.shared.state.machine.applied();
        self.shared.state.record_delivered(end.id);
        Ok((end.id.map(log_id), members(&end)?))
    }

    async fn apply<S>(&mut self, entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        let mut ready = entries.fuse();
        while let Some(Chunk {
            mut entries,
            responders,
        }) = chunk(&mut ready).await?
        {
            while !entries.is_empty() {
                self.apply_group(split_off_term(&mut entries)).await?;
            }
            for responder in responders {
                responder.send(());
            }
        }
        Ok(())
    }

    /// Returns `None` while no state is durable, because openraft may purge the entries that a
    /// snapshot covers. Also returns `None` while a repaired state is ahead of openraft, which
    /// assumes that a snapshot never covers undelivered entries.
    async fn try_create_snapshot_builder(&mut self, _force: bool) -> Option<Builder<M>> {
        let durable = self.shared.state.machine.durable();
        if durable.id.map(|id| id.index.0)
            >= Some(self.shared.state.delivered.load(Ordering::SeqCst))
        {
            return None;
        }
        let snapshot = self.described(&durable);
        match snapshot {
            Ok(None) => None,
            Ok(Some(snapshot)) => Some(Builder(Some(Ok(snapshot)))),
            Err(error) => Some(Builder(Some(Err(error)))),
        }
    }

    async fn get_snapshot_builder(&mut self) -> Builder<M> {
        let nothing = || io::Error::other("no state is durable yet");
        let built = self.try_create_snapshot_builder(true).await;
        built.unwrap_or_else(|| Builder(Some(Err(nothing()))))
    }

    async fn install_snapshot(
        &mut self,
        _: &SnapshotMeta,
        snapshot: SnapshotPayload<M>,
    ) -> io::Result<()> {
        let SnapshotPayload::Sink(sink) = snapshot else {
            let what = "internal error: the applied state is older than the durable position";
            return Err(io::Error::other(what));
        };
        let sink = *sink;
        self.shared.state.writing.block().await;
        let _pause = self.shared.state.lookahead.pause().await;
        let end = sink.end().id;
        let installed = self
            .shared
            .worker
            .call(|applier| applier.install_trusted(sink));
        let installed = installed.await.map_err(io::Error::other)?;
        installed.map_err(|error: MachineError| {
            tracing::error!(%error, "failed to install a received snapshot");
            io::Error::other(error)
        })?;
        self.shared.state.record_delivered(end);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot<M>>> {
        if self.shared.running.load(Ordering::Acquire) {
            self.newest().await
        } else {
            self.described(&self.shared.state.machine.durable())
        }
    }
}

/// A single-use snapshot builder that reports the durable position to openraft.
pub(crate) struct Builder<M: StateMachine>(Option<io::Result<Snapshot<M>>>);

impl<M: StateMachine> RaftSnapshotBuilder<TypeConfig> for Builder<M> {
    type SnapshotData = SnapshotPayload<M>;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot<M>> {
        let used = || Err(io::Error::other("a snapshot builder can only be used once"));
        self.0.take().unwrap_or_else(used)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::Command;
    use futures_util::stream;
    use openraft::EntryPayload;

    /// Returns the chunk lengths for `entries` entries of `bytes` bytes each.
    async fn chunks(entries: u64, bytes: usize) -> Vec<usize> {
        let body = bytes::Bytes::from(vec![7; bytes]);
        let entry = |index| crate::raft::RaftEntry {
            log_id: log_id(crate::EntryId {
                term: crate::Term(1),
                index: LogIndex(index),
            }),
            payload: EntryPayload::Normal(Command(body.clone())),
        };
        let mut ready = stream::iter((0..entries).map(|index| Ok((entry(index), None))));
        let mut sizes = Vec::new();
        while let Some(chunk) = chunk(&mut ready).await.unwrap() {
            sizes.push(chunk.entries.len());
        }
        sizes
    }

    /// Rule 26: a batch of entries to apply is limited in bytes as well as in count.
    #[tokio::test]
    async fn large_entries_are_applied_one_at_a_time() {
        assert_eq!(chunks(130, 10).await, [64, 64, 2]);
        assert_eq!(chunks(3, 8 << 20).await, [1, 1, 1]);
        assert_eq!(chunks(5, 2 << 20).await, [2, 2, 1]);
    }
}
