//! The in-memory state of the log, protected by one briefly held lock: the index, a cache of the
//! newest entries, and the writer's queue.
//!
//! Each operation is assigned its segment and offset when it is queued, and the writer writes it
//! exactly there. A full disk is therefore reported before anything changes, and reads know an
//! entry's location in advance.
//!
//! Invariants:
//!
//! 1. Queued operations are contiguous within their segment.
//! 2. The cache holds every entry that isn't durable yet.
//! 3. A truncation lowers `durable` immediately (safety rule 8: flushed position). It also lowers
//!    the values in `pending_durable`, so a batch in flight can't raise `durable` above the
//!    truncation point.

use crate::frame::{BEGIN_BYTES, MARK_BYTES, Record, SEAL_BYTES, entry_bytes};
use crate::index::{Index, Location};
use crate::recover::{End, Recovered, SegmentFile};
use crate::segment::HEADER_BYTES;
use crate::zeroing::{Space, is_bulk};
use crate::{LogError, Options, Stats};
use sqlrep_core::{Done, Entry, EntryId, LogIndex, LogState, StorageError, Vote};
use sqlrep_disk::DiskError;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;

/// Memory overhead of a cached entry, in addition to its payload.
const ENTRY_COST_BYTES: usize = 64;

/// A queued operation for the writer.
pub(crate) struct Op {
    pub(crate) kind: OpKind,
    pub(crate) segment: u64,
    pub(crate) offset: u64,
    pub(crate) bytes: u64,
    pub(crate) done: Option<Done<()>>,
}

pub(crate) enum OpKind {
    Entries(Vec<Entry>),
    Record(Record),
    Vote(Vote),
}

impl Op {
    /// Returns whether completing this operation may advance the durable position.
    pub(crate) fn advances_durable(&self) -> bool {
        matches!(
            self.kind,
            OpKind::Entries(_) | OpKind::Record(Record::Purge(_))
        )
    }
}

/// A request to read entries from segment files.
pub(crate) struct Read {
    pub(crate) entries: Vec<(LogIndex, u64, Arc<dyn sqlrep_disk::File>, Location)>,
    pub(crate) done: Done<Vec<Entry>>,
}

/// A callback that is called once when the log fails permanently.
pub(crate) type OnFailure = Box<dyn FnOnce(&StorageError) + Send>;

pub(crate) struct LogBuffer {
    options: Options,
    index: Index,
    cache: VecDeque<Entry>,
    cache_bytes: usize,
    vote: Option<Vote>,
    floor: Option<LogIndex>,
    durable: Option<EntryId>,
    /// The new value of `durable` for each queued operation that advances it.
    pending_durable: VecDeque<Option<EntryId>>,
    /// Number of queued truncations and purges. No segment is deleted until they are durable.
    pending_discards: u64,
    /// Whether the commit mark has changed since it was last queued as a frame.
    mark_unwritten: bool,
    /// Segment and offset of the next operation, and the current or planned size of that segment.
    segment: u64,
    offset: u64,
    segment_bytes: u64,
    pub(crate) queue: VecDeque<Op>,
    /// Whether the writer is writing or syncing operations that it took from the queue.
    pub(crate) writing: bool,
    pub(crate) reads: VecDeque<Read>,
    pub(crate) files: BTreeMap<u64, SegmentFile>,
    /// How to prepare a new segment, judging by the last append.
    pub(crate) next_space: Space,
    /// The newest segment that contains a durable batch. Only older segments may be deleted.
    pub(crate) synced_segment: u64,
    /// The disk-full error that prevents allocating the next segment.
    pub(crate) full: Option<StorageError>,
    pub(crate) failed: Option<StorageError>,
    pub(crate) on_failure: Vec<OnFailure>,
    pub(crate) closing: bool,
    pub(crate) stats: Stats,
}

impl LogBuffer {
    pub(crate) fn new(
        options: Options,
        recovered: Recovered,
    ) -> (Self, End, crate::vote::VoteFile) {
        let Recovered {
            index,
            newest,
            files,
            end,
            votes,
            vote,
        } = recovered;
        let durable = index.last();
        let mut buffer = Self {
            options,
            index,
            cache: VecDeque::new(),
            cache_bytes: 0,
            vote,
            floor: None,
            durable,
            pending_durable: VecDeque::new(),
            pending_discards: 0,
            mark_unwritten: false,
            next_space: Space::Filled,
            segment: end.segment,
            offset: end.offset,
            segment_bytes: files.get(&end.segment).map_or(0, |ready| ready.bytes),
            queue: VecDeque::new(),
            writing: false,
            reads: VecDeque::new(),
            files,
            synced_segment: end.segment,
            full: None,
            failed: None,
            on_failure: Vec::new(),
            closing: false,
            stats: Stats::default(),
        };
        // This segment is still empty, so the newest durable frame is in the previous one.
        if end.offset == HEADER_BYTES {
            buffer.synced_segment = end.segment - 1;
        }
        newest
            .into_iter()
            .for_each(|entry| buffer.cache_entry(entry));
        buffer.evict();
        (buffer, end, votes)
    }

    /// If the log has failed or is closing, returns the error with which new operations are
    /// rejected.
    pub(crate) fn rejection(&self) -> Option<StorageError> {
        let closed = || self.closing.then(|| LogError::Closed.into());
        self.failed.clone().or_else(closed)
    }

    pub(crate) fn state(&self) -> LogState {
        LogState {
            purged: self.index.purged(),
            last: self.index.last(),
            vote: self.vote,
            committed: self.index.committed(),
        }
    }

    pub(crate) fn durable(&self) -> Option<EntryId> {
        self.durable
    }

    pub(crate) fn bytes_behind(&self, index: Option<LogIndex>) -> u64 {
        self.index.bytes_behind(index)
    }

    pub(crate) fn set_floor(&mut self, floor: Option<LogIndex>) {
        self.floor = floor;
    }

    /// Queues entries after the last entry.
    pub(crate) fn append(&mut self, entries: Vec<Entry>, done: Done<()>) -> Result<(), Rejected> {
        self.check_order(&entries);
        let mark = if self.mark_unwritten { MARK_BYTES } else { 0 };
        let bytes = entries.iter().map(entry_bytes).sum();
        let reserve = self.reserve_bytes();
        let done = self.allocate(bytes + mark, reserve, done)?;
        let mut offset = self.offset;
        for entry in &entries {
            let bytes = entry_bytes(entry);
            self.index
                .push(entry.id, self.segment, location(offset, bytes));
            offset += bytes;
            self.cache_entry(entry.clone());
        }
        self.pending_durable.push_back(self.index.last());
        self.push(OpKind::Entries(entries), bytes, Some(done));
        self.push_mark();
        Ok(())
    }

    /// Asserts that the entries leave no gap (requirement 4 of `LogStore`).
    fn check_order(&self, entries: &[Entry]) {
        let mut last = self.index.last();
        for entry in entries {
            assert!(
                Index::fits(last, entry.id),
                "entry {} leaves a gap after {last:?}",
                entry.id
            );
            last = Some(entry.id);
        }
    }

    /// Returns the space in each segment that entries can't use. It is reserved for control frames,
    /// so that truncations and purges can still free space on a full disk.
    fn reserve_bytes(&self) -> u64 {
        (self.options.segment_bytes / 16).min(64 << 10)
    }

    /// Allocates space for `bytes` plus a seal frame and `reserve` spare bytes, starting the next
    /// segment if necessary.
    fn allocate(&mut self, bytes: u64, reserve: u64, done: Done<()>) -> Result<Done<()>, Rejected> {
        let Some((segment, needed)) = self.required_segment(bytes, reserve) else {
            self.begin_segment();
            return Ok(done);
        };
        let ready = self.files.get(&segment).map_or(0, |ready| ready.bytes);
        if let Some(full) = self.full.clone().filter(|_| ready < needed) {
            self.stats.rejected_full += 1;
            return Err(Rejected { done, error: full });
        }
        (self.segment, self.offset) = (segment, HEADER_BYTES);
        self.segment_bytes = needed.max(ready);
        self.begin_segment();
        Ok(done)
    }

    /// Returns the number and size of the segment that is needed for `bytes` plus a seal frame and
    /// `reserve` spare bytes, or `None` if they fit in the current segment.
    fn required_segment(&self, bytes: u64, reserve: u64) -> Option<(u64, u64)> {
        let begun = self.offset > HEADER_BYTES;
        let begin = if begun { 0 } else { BEGIN_BYTES };
        let needed = self.offset + begin + bytes + reserve + SEAL_BYTES;
        if needed <= self.segment_bytes {
            return None;
        }
        let alone = HEADER_BYTES + BEGIN_BYTES + bytes + reserve + SEAL_BYTES;
        Some(match begun {
            true => (self.segment + 1, alone.max(self.options.segment_bytes)),
            false => (self.segment, needed),
        })
    }

    /// Returns whether entries of `bytes` bytes would be accepted. Until the disk is known to be
    /// full, entries are accepted and wait for their segment.
    pub(crate) fn has_room(&self, bytes: u64) -> bool {
        let missing = || self.required_segment(bytes + MARK_BYTES, self.reserve_bytes());
        let ready = |segment| self.files.get(&segment).map_or(0, |ready| ready.bytes);
        self.full.is_none() || missing().is_none_or(|(segment, needed)| needed <= ready(segment))
    }

    /// Queues the begin frame if the current segment is still empty.
    fn begin_segment(&mut self) {
        if self.offset > HEADER_BYTES {
            return;
        }
        let LogState {
            purged,
            last,
            committed,
            ..
        } = self.state();
        self.index.add_segment(self.segment);
        self.mark_unwritten = false;
        let begin = Record::Begin {
            purged,
            last,
            committed,
        };
        self.push(OpKind::Record(begin), BEGIN_BYTES, None);
    }

    fn push(&mut self, kind: OpKind, bytes: u64, done: Option<Done<()>>) {
        let (segment, offset) = (self.segment, self.offset);
        self.offset += bytes;
        debug_assert!(
            self.offset <= self.segment_bytes,
            "space must be allocated before an operation is queued"
        );
        if matches!(kind, OpKind::Entries(_)) {
            self.next_space = match is_bulk(bytes, self.options.segment_bytes) {
                true => Space::Reserved,
                false => Space::Filled,
            };
        }
        self.queue.push_back(Op {
            kind,
            segment,
            offset,
            bytes,
            done,
        });
    }

    /// Queues the commit mark if it has changed. It follows the entries that it refers to (safety
    /// rule 9: commit mark).
    fn push_mark(&mut self) {
        if self.mark_unwritten {
            self.mark_unwritten = false;
            let mark = Record::Mark(self.index.committed());
            self.push(OpKind::Record(mark), MARK_BYTES, None);
        }
    }

    /// Queues the latest commit mark before the log closes, if it fits in the current segment.
    pub(crate) fn flush_mark(&mut self) {
        if self.mark_unwritten && self.offset + MARK_BYTES + SEAL_BYTES <= self.segment_bytes {
            self.begin_segment();
            self.push_mark();
        }
    }

    /// Queues the commit mark even if it hasn't changed, so that the writer syncs the log.
    pub(crate) fn probe(&mut self, done: Done<()>) -> Result<(), Rejected> {
        let done = self.allocate(MARK_BYTES, self.reserve_bytes(), done)?;
        self.mark_unwritten = false;
        let mark = Record::Mark(self.index.committed());
        self.push(OpKind::Record(mark), MARK_BYTES, Some(done));
        Ok(())
    }

    /// Queues a vote. It takes no segment space, but is ordered with the other operations.
    pub(crate) fn save_vote(&mut self, vote: Vote, done: Done<()>) {
        self.push(OpKind::Vote(vote), 0, Some(done));
    }

    pub(crate) fn truncate(
        &mut self,
        last: Option<EntryId>,
        done: Done<()>,
    ) -> Result<(), Rejected> {
        let done = self.allocate(MARK_BYTES, 0, done)?;
        self.index.truncate(last);
        let left = self.index.last();
        let index = left.map(|left| left.index);
        while self
            .cache
            .back()
            .is_some_and(|entry| Some(entry.id.index) > index)
        {
            let removed = self
                .cache
                .pop_back()
                .expect("the loop condition found an entry");
            self.cache_bytes -= cost(&removed);
        }
        let cut = |id: Option<EntryId>| {
            if id.map(|id| id.index) > index {
                left
            } else {
                id
            }
        };
        self.durable = cut(self.durable);
        self.pending_durable
            .iter_mut()
            .for_each(|id| *id = cut(*id));
        self.pending_discards += 1;
        self.push(
            OpKind::Record(Record::Truncate(last)),
            MARK_BYTES,
            Some(done),
        );
        Ok(())
    }

    /// Queues a purge up to `upto`, limited by the floor and the retention setting. If there is
    /// nothing to purge, returns `done` for the caller to complete.
    pub(crate) fn purge(
        &mut self,
        upto: EntryId,
        done: Done<()>,
    ) -> Result<Option<Done<()>>, Rejected> {
        let Some(upto) = self.purgeable(upto) else {
            return Ok(Some(done));
        };
        let done = self.allocate(MARK_BYTES, 0, done)?;
        self.index.purge(upto);
        while self
            .cache
            .front()
            .is_some_and(|entry| entry.id.index <= upto.index)
        {
            let removed = self
                .cache
                .pop_front()
                .expect("the loop condition found an entry");
            self.cache_bytes -= cost(&removed);
        }
        self.pending_durable.push_back(Some(upto));
        self.pending_discards += 1;
        self.push(
            OpKind::Record(Record::Purge(Some(upto))),
            MARK_BYTES,
            Some(done),
        );
        Ok(None)
    }

    /// Returns the last entry that may be purged. Entries above the purge floor are always kept
    /// (safety rules 15 (snapshot position) and 17 (log retention)).
    fn purgeable(&self, upto: EntryId) -> Option<EntryId> {
        let floor = self.floor?;
        let mut upto = if upto.index <= floor {
            upto
        } else {
            self.index.id_at(floor)?
        };
        if self.options.retention_bytes > 0 && self.index.id_at(upto.index) == Some(upto) {
            let kept = self.index.retained_from(self.options.retention_bytes)?;
            if kept <= upto.index {
                upto = self.index.id_at(LogIndex(kept.0.checked_sub(1)?))?;
            }
        }
        let purged = self.index.purged().map(|id| id.index);
        (Some(upto.index) > purged).then_some(upto)
    }

    pub(crate) fn save_committed(&mut self, committed: Option<EntryId>) {
        let before = self.index.committed();
        self.index.mark(committed);
        self.mark_unwritten |= self.index.committed() != before;
    }

    fn cache_entry(&mut self, entry: Entry) {
        self.cache_bytes += cost(&entry);
        self.cache.push_back(entry);
    }

    /// Evicts the oldest durable entries until the cache is within its limit.
    fn evict(&mut self) {
        let durable = self.durable.map(|id| id.index);
        while self.cache_bytes > self.options.cache_bytes_max {
            let old = self.cache.front();
            if old.is_none_or(|entry| Some(entry.id.index) > durable) {
                return;
            }
            let removed = self
                .cache
                .pop_front()
                .expect("the cache was just found to have an entry");
            self.cache_bytes -= cost(&removed);
        }
    }

    /// Returns the entries of `range` from the cache, or their locations on disk.
    pub(crate) fn find(
        &self,
        range: Range<LogIndex>,
        bytes_max: usize,
    ) -> Result<Found, StorageError> {
        if range.start >= range.end {
            return Ok(Found::Memory(Vec::new()));
        }
        if let Some(purged) = self.index.purged().filter(|id| range.start <= id.index) {
            return Err(StorageError::Purged { purged });
        }
        let (Some(first), Some(last)) = (self.index.first(), self.index.last()) else {
            return Ok(Found::Memory(Vec::new()));
        };
        let range = range.start.max(first).0..range.end.min(last.index.next()).0;
        let cached = self
            .cache
            .front()
            .map_or(u64::MAX, |entry| entry.id.index.0);
        if range.start >= cached {
            let skip = usize::try_from(range.start - cached).unwrap_or(usize::MAX);
            let wanted = self.cache.iter().skip(skip);
            let wanted = wanted.take_while(|entry| entry.id.index.0 < range.end);
            return Ok(Found::Memory(bounded(wanted, bytes_max)));
        }
        Ok(Found::Files(
            self.stored(range.start..range.end.min(cached), bytes_max),
        ))
    }

    fn stored(
        &self,
        range: Range<u64>,
        bytes_max: usize,
    ) -> Vec<(LogIndex, u64, Arc<dyn sqlrep_disk::File>, Location)> {
        let (mut found, mut bytes) = (Vec::new(), 0);
        for index in range.map(LogIndex) {
            if bytes >= bytes_max as u64 && !found.is_empty() {
                break;
            }
            let (segment, location) = self
                .index
                .location(index)
                .expect("every live entry has a location (invariant 1 of the index)");
            let file = self.files[&segment].file.clone();
            bytes += u64::from(location.bytes);
            found.push((index, segment, file, location));
        }
        found
    }

    /// Returns the number and size of the next segment to create or extend.
    pub(crate) fn next_allocation(&self) -> Option<(u64, u64)> {
        let first = self.synced_segment.max(1);
        let all = (first..=self.segment + 1).map(|number| (number, self.planned_bytes(number)));
        all.into_iter().find(|(number, bytes)| {
            let ready = self.files.get(number);
            ready.is_none_or(|ready| ready.bytes < *bytes)
        })
    }

    fn planned_bytes(&self, number: u64) -> u64 {
        if number == self.segment {
            return self.segment_bytes;
        }
        let missing = !self.files.contains_key(&number);
        let usual = if missing {
            self.options.segment_bytes
        } else {
            0
        };
        let ops = self.queue.iter().filter(|op| op.segment == number);
        let end = ops.map(|op| op.offset + op.bytes + SEAL_BYTES).max();
        end.unwrap_or(0).max(usual)
    }

    /// Returns whether new proposals should be rejected, because the current segment is half full
    /// and the next one can't be allocated.
    ///
    /// The other half is left for the entries in flight: a leader's window of append requests and
    /// one large entry.
    pub(crate) fn is_full(&self) -> bool {
        let next_ready = self.files.contains_key(&(self.segment + 1));
        self.full.is_some() && !next_ready && self.offset > self.segment_bytes / 2
    }

    /// Records that `ops` are durable.
    pub(crate) fn complete(&mut self, ops: &[Op]) {
        for op in ops {
            if op.advances_durable() {
                let raised = self
                    .pending_durable
                    .pop_front()
                    .expect("each operation that advances the durable position has a queued value");
                let higher = raised.map(|id| id.index) > self.durable.map(|id| id.index);
                self.durable = if higher { raised } else { self.durable };
            }
            match &op.kind {
                OpKind::Entries(entries) => self.stats.entries_appended += entries.len() as u64,
                OpKind::Vote(vote) => self.vote = Some(*vote),
                OpKind::Record(Record::Truncate(_) | Record::Purge(_)) => {
                    self.pending_discards -= 1
                }
                OpKind::Record(_) => {}
            }
        }
        self.evict();
    }

    /// Returns whether a segment must be created, extended or deleted.
    pub(crate) fn has_file_work(&self) -> bool {
        self.obsolete().is_some() || self.next_allocation().is_some()
    }

    /// Returns the oldest segment if it can be deleted, because all of its entries have been
    /// durably discarded.
    fn obsolete(&self) -> Option<u64> {
        let may = |number: &u64| self.pending_discards == 0 && *number < self.synced_segment;
        self.index.obsolete().filter(may)
    }

    /// Removes the oldest segment from the index if it can be deleted, and returns its number.
    pub(crate) fn take_obsolete(&mut self) -> Option<u64> {
        let number = self.obsolete()?;
        self.index.remove_segment(number);
        self.files.remove(&number);
        self.stats.segments_removed += 1;
        Some(number)
    }

    /// Removes and returns all queued operations, so that the caller can fail them.
    pub(crate) fn drain(&mut self) -> Vec<Op> {
        self.pending_durable.clear();
        self.queue.drain(..).collect()
    }

    pub(crate) fn set_full(&mut self, error: DiskError) {
        self.full = Some(LogError::Disk(error).into());
    }
}

/// An operation that was rejected without changing the log.
pub(crate) struct Rejected {
    pub(crate) done: Done<()>,
    pub(crate) error: StorageError,
}

pub(crate) enum Found {
    Memory(Vec<Entry>),
    Files(Vec<(LogIndex, u64, Arc<dyn sqlrep_disk::File>, Location)>),
}

fn cost(entry: &Entry) -> usize {
    entry.payload.size_bytes() + ENTRY_COST_BYTES
}

fn location(offset: u64, bytes: u64) -> Location {
    let fits = "a segment is smaller than 4 GiB";
    Location {
        offset: u32::try_from(offset).expect(fits),
        bytes: u32::try_from(bytes).expect(fits),
    }
}

/// Collects entries until their total size reaches `bytes_max`. The first entry is always included.
pub(crate) fn bounded<'a>(
    entries: impl Iterator<Item = &'a Entry>,
    bytes_max: usize,
) -> Vec<Entry> {
    let (mut found, mut bytes) = (Vec::new(), 0);
    for entry in entries {
        if bytes >= bytes_max && !found.is_empty() {
            break;
        }
        bytes += entry.payload.size_bytes();
        found.push(entry.clone());
    }
    found
}
