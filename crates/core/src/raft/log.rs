//! Implements openraft's `RaftLogStorage` on top of [`LogStore`], converting callbacks to futures
//! and entries to openraft's type.

use super::gate::Gate;
use super::wire::{entry_in, entry_out};
use super::{LogId, RaftEntry, RaftVote, TypeConfig, entry_id, log_id, vote_in, vote_out};
use crate::raft::election_pace::ElectionPace;
use crate::state::{LogSize, Syncs};
use crate::worker::await_callback;
use crate::{Done, Entry, LogIndex, LogStore, Payload, StorageError, Term};
use futures_util::{Stream, StreamExt, stream};
use openraft::OptionalSend;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, Range, RangeBounds};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};

/// Adapts a [`LogStore`] for openraft. Clones share the log.
#[derive(Clone)]
pub(crate) struct LogAdapter {
    log: Arc<dyn LogStore>,
    /// Maximum number of bytes in one read for replication.
    read_bytes_max: usize,
    /// Tracks the size of appended entries.
    size: Arc<LogSize>,
    syncs: Arc<Syncs>,
    /// The applied index when Raft starts.
    applied: Option<LogIndex>,
    /// One past the last entry that is replayed at startup. Set by `read_committed`.
    replayed: Arc<AtomicU64>,
    gate: Option<Arc<Gate>>,
    pace: Arc<ElectionPace>,
    committed: watch::Sender<Option<LogIndex>>,
    newest_term: watch::Sender<Term>,
}

/// Maximum number of bytes in one read when openraft requests a whole range.
const WHOLE_READ_BYTES: usize = 4 << 20;

/// Maximum total size of the entries replayed before Raft starts. Openraft reads 64 entries at a
/// time during replay, regardless of their size. Later committed entries are applied in small
/// batches, once a leader has reported them as committed.
const REPLAY_BYTES_MAX: u64 = 64 << 20;

/// Memory that an entry's callback and its places in the log's queue and cache take.
const ENTRY_OVERHEAD_BYTES: usize = 512;

impl LogAdapter {
    pub(crate) fn new(
        log: Arc<dyn LogStore>,
        read_bytes_max: usize,
        size: Arc<LogSize>,
        syncs: Arc<Syncs>,
        applied: Option<LogIndex>,
    ) -> Self {
        Self {
            log,
            read_bytes_max,
            size,
            syncs,
            applied,
            replayed: Arc::new(AtomicU64::new(u64::MAX)),
            gate: None,
            pace: Arc::default(),
            committed: watch::Sender::new(None),
            newest_term: watch::Sender::default(),
        }
    }

    /// Makes the news of a sync pass through `gate`.
    pub(super) fn with_gate(self, gate: Arc<Gate>) -> Self {
        let gate = Some(gate);
        Self { gate, ..self }
    }

    /// Tells `pace` how long it takes to store a vote.
    pub(super) fn with_pace(self, pace: Arc<ElectionPace>) -> Self {
        Self { pace, ..self }
    }

    /// Publishes the commit position in `committed`.
    pub(super) fn with_committed(self, committed: watch::Sender<Option<LogIndex>>) -> Self {
        Self { committed, ..self }
    }

    /// Publishes the term of each vote in `newest_term`, before that vote is stored.
    pub(super) fn with_newest_term(self, newest_term: watch::Sender<Term>) -> Self {
        Self {
            newest_term,
            ..self
        }
    }

    /// Reads entries from the start of `range` and advances it. Returns `None` if the log has no
    /// entries in the range.
    async fn read_next(&self, range: &mut Range<u64>) -> io::Result<Option<Vec<Entry>>> {
        let state = self.log.state();
        let first = state.purged.map_or(0, |id| id.index.next().0);
        let last = state.last.map_or(0, |id| id.index.next().0);
        let (start, end) = (range.start.max(first), range.end.min(last));
        if start >= end {
            return Ok(None);
        }
        let part = self.read(start..end, WHOLE_READ_BYTES).await?;
        range.start = part.last().map_or(end, |newest| newest.id.index.next().0);
        Ok((!part.is_empty()).then_some(part))
    }

    /// Returns one past the last committed entry that fits within the replay limit.
    fn replay_end(&self, committed: LogIndex) -> u64 {
        let bytes_after = |below: u64| self.log.bytes_behind(below.checked_sub(1).map(LogIndex));
        let mut fits = self.applied.map_or(0, |applied| applied.next().0);
        let (all, mut top) = (bytes_after(fits), committed.next().0);
        while fits < top {
            let middle = top - (top - fits) / 2;
            if all - bytes_after(middle) <= REPLAY_BYTES_MAX {
                fits = middle;
            } else {
                top = middle - 1;
            }
        }
        fits
    }

    /// Strips the command from an entry that is read at startup but not replayed. Openraft scans
    /// such entries, 64 at a time, only for ids and memberships, and their commands might not fit
    /// in memory. Entries that are applied later come from `entries_stream`, and entries for
    /// replication from `limited_get_log_entries`.
    fn strip_unless_replayed(&self, entry: Entry) -> Entry {
        let payload = match entry.payload {
            Payload::Command(_) if entry.id.index.0 >= self.replayed.load(Ordering::SeqCst) => {
                Payload::Command(bytes::Bytes::new())
            }
            payload => payload,
        };
        Entry { payload, ..entry }
    }

    async fn read(&self, range: Range<u64>, bytes_max: usize) -> io::Result<Vec<Entry>> {
        let range = LogIndex(range.start)..LogIndex(range.end);
        wait(|done| self.log.read(range, bytes_max, done)).await
    }
}

/// Calls `start` and waits for its completion callback.
pub(crate) async fn wait<T: Send + 'static>(start: impl FnOnce(Done<T>)) -> io::Result<T> {
    match await_callback(start).await {
        Ok(result) => result.map_err(into_io),
        Err(_) => Err(io::Error::other(
            "the log's worker stopped without completing the operation",
        )),
    }
}

fn into_io(error: StorageError) -> io::Error {
    match error {
        StorageError::Corrupt { .. } => io::Error::new(io::ErrorKind::InvalidData, error),
        other => io::Error::other(other),
    }
}

/// Returns roughly how much memory a log needs for an entry until it has synced that entry.
fn memory_bytes(entry: &Entry) -> usize {
    entry.payload.size_bytes() + ENTRY_OVERHEAD_BYTES
}

fn bounds(range: &impl RangeBounds<u64>) -> Range<u64> {
    let start = match range.start_bound() {
        Bound::Included(&at) => at,
        Bound::Excluded(&at) => at.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(&at) => at.saturating_add(1),
        Bound::Excluded(&at) => at,
        Bound::Unbounded => u64::MAX,
    };
    start..end
}

fn all_in(entries: Vec<Entry>) -> io::Result<Vec<RaftEntry>> {
    let entries = entries.into_iter().map(entry_in);
    Ok(entries.collect::<Result<_, _>>()?)
}

impl RaftLogReader<TypeConfig> for LogAdapter {
    /// Openraft calls this only during startup.
    async fn try_get_log_entries<R>(&mut self, range: R) -> io::Result<Vec<RaftEntry>>
    where
        R: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let mut range = bounds(&range);
        let mut found: Vec<Entry> = Vec::new();
        while let Some(part) = self.read_next(&mut range).await? {
            found.extend(
                part.into_iter()
                    .map(|entry| self.strip_unless_replayed(entry)),
            );
        }
        all_in(found)
    }

    /// Streams the entries to apply. They are read in batches, because the range may not fit in
    /// memory.
    async fn entries_stream<R>(
        &mut self,
        range: R,
    ) -> impl Stream<Item = io::Result<RaftEntry>> + OptionalSend
    where
        R: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let next = |(log, mut range): (Self, Range<u64>)| async move {
            let part = log.read_next(&mut range).await.transpose()?;
            let entries = match part.and_then(all_in) {
                Ok(entries) => entries.into_iter().map(Ok).collect(),
                Err(error) => {
                    range = 0..0;
                    vec![Err(error)]
                }
            };
            Some((stream::iter(entries), (log, range)))
        };
        Box::pin(stream::unfold((self.clone(), bounds(&range)), next).flatten())
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> io::Result<Vec<RaftEntry>> {
        let is_purged = |error: &io::Error| {
            let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
            matches!(cause, Some(StorageError::Purged { .. }))
        };
        match self.read(start..end, self.read_bytes_max).await {
            // Openraft delays a purge until its streams have stopped reading. Should a read be late
            // anyway, an error would stop Raft, while an empty result becomes a heartbeat.
            Err(error) if is_purged(&error) => Ok(Vec::new()),
            read => all_in(read?),
        }
    }

    async fn read_vote(&mut self) -> io::Result<Option<RaftVote>> {
        Ok(self.log.state().vote.map(vote_in).transpose()?)
    }
}

impl RaftLogStorage<TypeConfig> for LogAdapter {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let state = self.log.state();
        Ok(LogState {
            last_purged_log_id: state.purged.map(log_id),
            last_log_id: state.last.map(log_id),
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &RaftVote) -> io::Result<()> {
        let since = tokio::time::Instant::now();
        let vote = vote_out(vote);
        self.newest_term.send_replace(vote.term);
        wait(|done| self.log.save_vote(vote, self.syncs.track(0, done))).await?;
        self.pace.record_stored_vote(since.elapsed());
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        let committed = committed.as_ref().map(entry_id);
        self.log.save_committed(committed);
        self.committed.send_replace(committed.map(|id| id.index));
        Ok(())
    }

    /// Returns the commit position, clamped to the last entry (safety rule 9: commit mark) and to
    /// the replay limit, so that Raft can safely read all unapplied entries up to it at once.
    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        let state = self.log.state();
        let Some(committed) = state.committed.min(state.last) else {
            let applied = self.applied.map_or(0, |applied| applied.next().0);
            self.replayed.store(applied, Ordering::SeqCst);
            return Ok(None);
        };
        let below = self.replay_end(committed.index);
        self.replayed.store(below, Ordering::SeqCst);
        if below > committed.index.0 {
            return Ok(Some(log_id(committed)));
        }
        let Some(last) = below.checked_sub(1) else {
            return Ok(None);
        };
        let newest = self.read(last..below, 1).await?;
        Ok(newest.first().map(|entry| log_id(entry.id)))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = RaftEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<Entry> = entries.into_iter().map(entry_out).collect();
        self.size.appended(&entries);
        let gated = self.gate.clone().zip(entries.last().map(|last| last.id));
        let runtime = Handle::current();
        let done: Done<()> = Box::new(move |result| {
            match gated.filter(|(gate, last)| result.is_ok() && !gate.try_pass(*last)) {
                None => callback.io_completed(result.map_err(into_io)),
                Some((gate, last)) => drop(runtime.spawn(async move {
                    gate.pass(last).await;
                    callback.io_completed(Ok(()));
                })),
            }
        });
        let bytes = entries.iter().map(memory_bytes).sum();
        self.log.append(entries, self.syncs.track(bytes, done));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let last = last.as_ref().map(entry_id);
        wait(|done| self.log.truncate_after(last, self.syncs.track(0, done))).await
    }

    /// Raft sends no heartbeats during this call, so it waits only if a snapshot has moved the log
    /// beyond its durable end. Any other purge can be lost without harm.
    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        let upto = entry_id(&upto);
        let start = |done| self.log.purge(upto, self.syncs.track_purge(done));
        if Some(upto.index) > self.log.durable().map(|id| id.index) {
            return wait(start).await;
        }
        let (sender, mut result) = oneshot::channel();
        // A later failure fails the next call too (requirement 5 of `LogStore`).
        start(Box::new(move |purged| drop(sender.send(purged))));
        result.try_recv().unwrap_or(Ok(())).map_err(into_io)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::MemoryLog;
    use crate::{EntryId, Payload};

    fn id(index: u64) -> EntryId {
        EntryId {
            term: Term(1),
            index: LogIndex(index),
        }
    }

    /// Creates a log of 8 MiB entries that are all committed.
    fn adapter(entries: u64, applied: Option<u64>) -> LogAdapter {
        let log = MemoryLog::default();
        let body = bytes::Bytes::from(vec![7; 8 << 20]);
        let entry = |index| Entry {
            id: id(index),
            payload: Payload::Command(body.clone()),
        };
        log.append((0..entries).map(entry).collect(), Box::new(drop));
        log.save_committed(Some(id(entries - 1)));
        LogAdapter::new(
            Arc::new(log),
            4 << 20,
            Arc::default(),
            Arc::new(Syncs::new(&crate::Settings::default())),
            applied.map(LogIndex),
        )
    }

    /// Rule 26: Raft holds the replayed entries in memory, and the parts of a large page set might
    /// not fit.
    #[tokio::test]
    async fn replay_at_startup_is_bounded() {
        for (entries, applied, committed_index) in [
            (5, None, 4),
            (40, None, 7),
            (40, Some(20), 28),
            (40, Some(39), 39),
        ] {
            let committed = adapter(entries, applied).read_committed().await.unwrap();
            assert_eq!(committed.map(|id| id.index()), Some(committed_index));
        }
    }

    /// Rule 26: at startup, Raft scans 64 entries at a time for memberships, regardless of their
    /// size. Their commands are stripped, while replayed entries stay complete.
    #[tokio::test]
    async fn startup_scan_does_not_load_commands() {
        let mut adapter = adapter(80, Some(4));
        let committed_index = adapter.read_committed().await.unwrap().unwrap().index();
        let mut reader = adapter.get_log_reader().await;
        let bytes = |entries: Vec<RaftEntry>| -> usize {
            let sizes = entries.into_iter().map(|entry| entry_out(entry).payload);
            sizes.map(|payload| payload.size_bytes()).sum()
        };
        let replayed = reader
            .try_get_log_entries(5..=committed_index)
            .await
            .unwrap();
        assert_eq!((committed_index, bytes(replayed)), (12, 64 << 20));
        let scanned = reader.try_get_log_entries(16..80).await.unwrap();
        assert_eq!(scanned.len(), 64);
        let held = bytes(scanned);
        assert!(held < 1 << 20, "{held} bytes at once");
    }

    /// Rule 26: large entries are streamed to the state machine one at a time.
    #[tokio::test]
    async fn entries_are_streamed_in_order() {
        let mut adapter = adapter(9, None);
        let stream = adapter.entries_stream(3..8).await;
        let indexes: Vec<u64> = stream
            .map(|entry| entry.unwrap().log_id.index())
            .collect()
            .await;
        assert_eq!(indexes, [3, 4, 5, 6, 7]);
    }

    #[tokio::test]
    async fn a_purge_that_overtakes_a_read_for_replication_is_no_error() {
        let mut adapter = adapter(9, None);
        adapter.log.set_floor(Some(LogIndex(5)));
        adapter.purge(log_id(id(5))).await.unwrap();
        assert!(adapter.read(3..8, 1).await.is_err());
        assert_eq!(
            adapter.limited_get_log_entries(3, 8).await.unwrap().len(),
            0
        );
        assert_eq!(
            adapter.limited_get_log_entries(6, 7).await.unwrap().len(),
            1
        );
    }
}
