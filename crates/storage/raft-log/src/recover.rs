//! Recovery: replays the frames on disk, distinguishes corruption from a torn tail, and makes the
//! recovered state durable.
//!
//! Frames are read in order until an invalid frame breaks the chain. Let b be the batch of the last
//! valid frame. The invalid frame belongs to batch b, or to b+1 if the last valid frame ended b.
//!
//! 1. If a valid frame of a later batch appears anywhere after the invalid frame, the invalid frame
//!    was once durable. It is reported as corruption, with its file and offset.
//! 2. Otherwise it starts a torn tail, which is zeroed and synced before anything is appended
//!    (safety rules 13 (torn tails) and 14 (erased tails)). The valid frames of b are kept, and a
//!    close frame ends b.
//! 3. The last batch is rewritten unchanged and synced, because the previous process may have
//!    exited after a failed sync.
//!
//! Recovery can crash at any call and be repeated.

use crate::frame::{Batch, FRAME_HEADER_BYTES, Frame, Record, SEAL_BYTES, Seed};
use crate::index::{Index, Location};
use crate::options::SEGMENT_BYTES_MAX;
use crate::segment::{self, DIRECTORY, HEADER_BYTES, Name};
use crate::vote::VoteFile;
use crate::zeroing::Space;
use crate::{LogError, LogIdentity, Options};
use sqlrep_core::{Entry, EntryId, Term, Vote};
use sqlrep_disk::{Disk, File, OpenMode};
use std::collections::BTreeMap;
use std::sync::Arc;

/// An allocated segment file that frames can be written to.
#[derive(Clone)]
pub(crate) struct SegmentFile {
    pub(crate) file: Arc<dyn File>,
    pub(crate) bytes: u64,
    pub(crate) space: Space,
}

/// The position at which the next frame is written.
#[derive(Clone, Copy, Debug)]
pub(crate) struct End {
    pub(crate) segment: u64,
    pub(crate) offset: u64,
    /// Number of the newest batch, and the checksum of its last frame.
    pub(crate) batch: u64,
    pub(crate) chain: u32,
}

pub(crate) struct Recovered {
    pub(crate) index: Index,
    /// The newest live entries.
    pub(crate) newest: Vec<Entry>,
    pub(crate) files: BTreeMap<u64, SegmentFile>,
    pub(crate) end: End,
    pub(crate) votes: VoteFile,
    pub(crate) vote: Option<Vote>,
}

/// The state recovered from the segments.
pub(crate) struct Read {
    pub(crate) index: Index,
    newest: Vec<Entry>,
    pub(crate) files: BTreeMap<u64, SegmentFile>,
    end: End,
    /// Highest term of an entry.
    pub(crate) term: Option<Term>,
    /// Size of the torn tail after the last valid frame.
    pub(crate) torn_bytes: u64,
}

/// Recovers the segments as opening the log would. Returns `None` if nothing was ever written.
pub(crate) fn read_segments(
    disk: &dyn Disk,
    identity: LogIdentity,
) -> Result<Option<Read>, LogError> {
    disk.create_dir(DIRECTORY)?;
    let numbers = list_segments(disk)?;
    if is_blank(disk, &numbers)? {
        return Ok(None);
    }
    read(disk, identity, 0, &numbers).map(Some)
}

/// Opens or creates the log on `disk`.
pub(crate) fn recover(
    disk: &dyn Disk,
    identity: LogIdentity,
    options: &Options,
) -> Result<Recovered, LogError> {
    disk.create_dir(DIRECTORY)?;
    let numbers = list_segments(disk)?;
    if is_blank(disk, &numbers)? {
        return create_empty(disk, identity, options);
    }
    let read = read(disk, identity, options.cache_bytes_max, &numbers)?;
    let (votes, vote) = VoteFile::open(disk, identity, read.term)?;
    Ok(Recovered {
        index: read.index,
        newest: read.newest,
        files: read.files,
        end: read.end,
        votes,
        vote,
    })
}

/// Replays the segments `numbers`, and makes their valid contents durable.
fn read(
    disk: &dyn Disk,
    identity: LogIdentity,
    cache_bytes_max: usize,
    numbers: &[u64],
) -> Result<Read, LogError> {
    let (returned, numbers) = numbers.split_at(newest_run(numbers));
    let mut scan = Scan::new(identity, cache_bytes_max);
    let mut files = BTreeMap::new();
    let mut torn = None;
    for (at, number) in numbers.iter().enumerate() {
        let (ready, bytes) = load(disk, *number)?;
        segment::check_header(&bytes, identity, *number)?;
        scan.index.add_segment(*number);
        files.insert(*number, ready);
        if let Some(offset) = scan.replay(*number, &bytes)? {
            let later = &numbers[at + 1..];
            let torn_bytes = used_bytes(&bytes).saturating_sub(offset);
            scan.check_torn_tail(disk, bytes, (*number, offset), later)?;
            torn = Some((*number, offset, torn_bytes, later));
            break;
        }
    }
    let Some((number, offset, torn_bytes, spares)) = torn else {
        let newest = numbers.last().copied().unwrap_or_default();
        let file = segment::path(newest + 1);
        return Err(LogError::Missing { file });
    };
    scan.check_complete(numbers[0])?;
    for number in returned {
        disk.remove(&segment::path(*number))?;
    }
    let offset = scan.repair_tail(&files, number, offset, torn_bytes)?;
    keep_spares(disk, identity, spares, &mut files)?;
    disk.sync_dir(DIRECTORY)?;
    Ok(Read {
        index: scan.index,
        newest: scan.newest,
        files,
        end: End {
            segment: number,
            offset,
            batch: scan.batch,
            chain: scan.chain,
        },
        term: scan.term,
        torn_bytes,
    })
}

/// Removes temporary files, and returns the sorted segment numbers.
fn list_segments(disk: &dyn Disk) -> Result<Vec<u64>, LogError> {
    let mut numbers = Vec::new();
    for name in disk.list(DIRECTORY)? {
        match segment::name(&name) {
            Name::Segment(number) => numbers.push(number),
            Name::Unfinished => disk.remove(&format!("{DIRECTORY}/{name}"))?,
            Name::Other => {}
        }
    }
    numbers.sort_unstable();
    Ok(numbers)
}

/// Returns the start of the newest run of consecutive segment numbers.
///
/// An older, deleted segment can reappear after a crash if a directory sync failed and only the
/// deletion of a later segment became durable. [`Scan::check_complete`] distinguishes this from a
/// lost file.
fn newest_run(numbers: &[u64]) -> usize {
    let hole = numbers.windows(2).rposition(|pair| pair[0] + 1 != pair[1]);
    hole.map_or(0, |at| at + 1)
}

/// Returns whether no frame and no vote was ever written.
fn is_blank(disk: &dyn Disk, numbers: &[u64]) -> Result<bool, LogError> {
    let voted = disk.list(DIRECTORY)?.iter().any(|name| name == "vote");
    if numbers.iter().any(|number| *number > 2) || (voted && !VoteFile::is_blank(disk)?) {
        return Ok(false);
    }
    for number in numbers {
        let (_, bytes) = load(disk, *number)?;
        if used_bytes(&bytes) > HEADER_BYTES {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Creates an empty log. Files left over from an earlier attempt are recreated, so that their names
/// are durable too.
fn create_empty(
    disk: &dyn Disk,
    identity: LogIdentity,
    options: &Options,
) -> Result<Recovered, LogError> {
    disk.remove_dir(DIRECTORY)?;
    disk.create_dir(DIRECTORY)?;
    let votes = VoteFile::create(disk, identity)?;
    let bytes = options.segment_bytes;
    let space = Space::Filled;
    let file = segment::create(disk, identity, 1, bytes, space)?;
    disk.sync_dir("")?;
    let mut index = Index::default();
    index.add_segment(1);
    let end = End {
        segment: 1,
        offset: HEADER_BYTES,
        batch: 0,
        chain: 0,
    };
    Ok(Recovered {
        index,
        newest: Vec::new(),
        files: BTreeMap::from([(1, SegmentFile { file, bytes, space })]),
        end,
        votes,
        vote: None,
    })
}

/// Reads a whole segment into memory. A node with little memory has room for only one at a time.
fn load(disk: &dyn Disk, number: u64) -> Result<(SegmentFile, Vec<u8>), LogError> {
    let path = segment::path(number);
    let file = disk.open(&path, OpenMode::Existing)?;
    let size = file.size()?;
    let length = usize::try_from(size).ok();
    let Some(length) = length.filter(|_| size <= 2 * SEGMENT_BYTES_MAX) else {
        return Err(LogError::Corrupt {
            file: path,
            offset: 0,
            what: format!("invalid segment size of {size} bytes"),
        });
    };
    let mut bytes = vec![0; length];
    file.read_exact_at(0, &mut bytes)?;
    let segment = SegmentFile {
        file,
        bytes: size,
        space: Space::Reserved,
    };
    Ok((segment, bytes))
}

/// Returns the length of `bytes` without trailing zeros.
fn used_bytes(bytes: &[u8]) -> u64 {
    const ZEROS: [u8; 4096] = [0; 4096];
    let mut end = bytes.len();
    while end > 0 {
        let start = end.saturating_sub(ZEROS.len());
        if bytes[start..end] != ZEROS[..end - start] {
            break;
        }
        end = start;
    }
    let start = end.saturating_sub(ZEROS.len());
    let last = bytes[start..end].iter().rposition(|byte| *byte != 0);
    (start + last.map_or(0, |at| at + 1)) as u64
}

/// Keeps preallocated, unused segments if they are intact. A damaged one contains no data and is
/// deleted.
fn keep_spares(
    disk: &dyn Disk,
    identity: LogIdentity,
    spares: &[u64],
    files: &mut BTreeMap<u64, SegmentFile>,
) -> Result<(), LogError> {
    let mut whole = true;
    for number in spares {
        let (ready, bytes) = load(disk, *number)?;
        let sound = segment::check_header(&bytes, identity, *number).is_ok();
        whole = whole && sound && used_bytes(&bytes) == HEADER_BYTES;
        if whole {
            segment::resync_name(disk, *number)?;
            files.insert(*number, ready);
        } else {
            disk.remove(&segment::path(*number))?;
        }
    }
    Ok(())
}

/// The state of a sequential replay of frames.
struct Scan {
    identity: LogIdentity,
    index: Index,
    newest: Vec<Entry>,
    newest_bytes: usize,
    newest_bytes_max: usize,
    /// The batch of the last valid frame, and whether that frame ended the batch.
    batch: u64,
    closed: bool,
    chain: u32,
    /// Segment, start offset and end offset of the last batch.
    batch_at: Option<(u64, u64, u64)>,
    /// The last entry that was in a segment that no longer exists. A later purge must cover it.
    missing: Option<EntryId>,
    /// Highest term of an entry.
    term: Option<Term>,
    started: bool,
}

impl Scan {
    fn new(identity: LogIdentity, newest_bytes_max: usize) -> Self {
        Self {
            identity,
            index: Index::default(),
            newest: Vec::new(),
            newest_bytes: 0,
            newest_bytes_max,
            batch: 0,
            closed: true,
            chain: 0,
            batch_at: None,
            missing: None,
            term: None,
            started: false,
        }
    }

    fn seed(&self, number: u64) -> Seed {
        Seed::new(self.identity, number)
    }

    /// Replays a segment. Returns the offset at which the chain ends, or `None` if the segment is
    /// sealed.
    fn replay(&mut self, number: u64, bytes: &[u8]) -> Result<Option<u64>, LogError> {
        let seed = self.seed(number);
        let mut offset = HEADER_BYTES;
        loop {
            let rest = usize::try_from(offset)
                .ok()
                .and_then(|at| bytes.get(at..))
                .unwrap_or_default();
            let frame = Frame::decode(&seed, offset, rest);
            let Some(frame) = frame.filter(|frame| self.continues(number, frame)) else {
                return Ok(Some(offset));
            };
            let record = frame.record().filter(|_| frame.batch < u64::MAX / 2);
            let length = frame.len() as u64;
            let location = (number, offset, length);
            let sealed = record == Some(Record::Seal);
            let fits = (offset == HEADER_BYTES) == matches!(record, Some(Record::Begin { .. }));
            if !fits || !record.is_some_and(|record| self.apply(record, location)) {
                return Err(LogError::Corrupt {
                    file: segment::path(number),
                    offset,
                    what: "a valid frame is inconsistent with the preceding frames".to_owned(),
                });
            }
            self.follow(&frame, location);
            if sealed {
                return Ok(None);
            }
            offset += length;
        }
    }

    /// Returns whether `frame` continues the chain.
    fn continues(&self, number: u64, frame: &Frame<'_>) -> bool {
        if !self.started && number > 1 {
            return true; // The earlier segments were deleted.
        }
        frame.previous == self.chain && frame.batch == self.batch + u64::from(self.closed)
    }

    fn follow(&mut self, frame: &Frame<'_>, (number, offset, length): (u64, u64, u64)) {
        match &mut self.batch_at {
            Some((_, _, end)) if !self.closed => *end = offset + length,
            at => *at = Some((number, offset, offset + length)),
        }
        self.started = true;
        self.chain = frame.crc;
        self.batch = frame.batch;
        self.closed = frame.last_of_batch;
    }

    /// Applies a record to the index. Returns false if the record is inconsistent with the current
    /// state.
    fn apply(&mut self, record: Record, (number, offset, length): (u64, u64, u64)) -> bool {
        match record {
            Record::Entry(entry) => {
                let (Ok(offset), Ok(bytes)) = (u32::try_from(offset), u32::try_from(length)) else {
                    return false;
                };
                if !Index::fits(self.index.last(), entry.id) {
                    return false;
                }
                self.index
                    .push(entry.id, number, Location { offset, bytes });
                self.term = self.term.max(Some(entry.id.term));
                self.cache_entry(entry);
            }
            Record::Truncate(last) => self.truncate(last),
            Record::Purge(None) => return false,
            Record::Purge(Some(upto)) => self.purge(upto),
            Record::Mark(committed) => self.index.mark(committed),
            Record::Begin {
                purged,
                last,
                committed,
            } => return self.begin(purged, last, committed),
            Record::Seal | Record::Close => {}
        }
        true
    }

    fn begin(
        &mut self,
        purged: Option<EntryId>,
        last: Option<EntryId>,
        committed: Option<EntryId>,
    ) -> bool {
        if self.started {
            let same = self.index.last() == last && self.index.purged() == purged;
            self.index.mark(committed);
            return same;
        }
        self.index.start_at(purged, last, committed);
        self.term = last.max(purged).map(|id| id.term);
        self.missing = last.filter(|last| Some(last.index) > purged.map(|id| id.index));
        true
    }

    fn truncate(&mut self, last: Option<EntryId>) {
        self.index.truncate(last);
        let index = last.map(|last| last.index);
        self.newest.retain(|entry| Some(entry.id.index) <= index);
        // The truncation removed every replayed entry, so the log ends in the missing segments.
        if self.missing.is_some_and(|id| Some(id.index) >= index) {
            let (purged, committed) = (self.index.purged(), self.index.committed());
            self.missing = last.filter(|_| index > purged.map(|id| id.index));
            let last = self.missing.or(purged);
            self.index.start_at(purged, last, None);
            self.index.mark(committed);
        }
    }

    fn purge(&mut self, upto: EntryId) {
        self.term = self.term.max(Some(upto.term));
        if self.missing.is_some_and(|id| id.index > upto.index) {
            let (last, committed) = (self.index.last(), self.index.committed());
            self.index.start_at(Some(upto), last, committed);
        } else {
            self.missing = None;
            self.index.purge(upto);
            self.newest.retain(|entry| entry.id.index > upto.index);
        }
    }

    /// Keeps the newest entries for the cache.
    fn cache_entry(&mut self, entry: Entry) {
        self.newest_bytes += entry.payload.size_bytes();
        self.newest.push(entry);
        if self.newest_bytes > 2 * self.newest_bytes_max {
            let mut bytes = 0;
            let sizes = self.newest.iter().rev();
            let keep = sizes
                .take_while(|entry| {
                    bytes += entry.payload.size_bytes();
                    bytes <= self.newest_bytes_max
                })
                .count();
            self.newest.drain(..self.newest.len() - keep);
            let left = self.newest.iter().map(|entry| entry.payload.size_bytes());
            self.newest_bytes = left.sum();
        }
    }

    /// Fails if the invalid frame at `offset` is corruption rather than a torn tail (step 1 in the
    /// module documentation).
    fn check_torn_tail(
        &self,
        disk: &dyn Disk,
        bytes: Vec<u8>,
        (number, offset): (u64, u64),
        later: &[u64],
    ) -> Result<(), LogError> {
        let mut newest = newest_batch(&self.seed(number), offset, &bytes, self.batch);
        drop(bytes);
        for number in later {
            let (_, bytes) = load(disk, *number)?;
            newest = newest.max(newest_batch(
                &self.seed(*number),
                HEADER_BYTES,
                &bytes,
                self.batch,
            ));
        }
        let bad = self.batch + u64::from(self.closed);
        // If earlier segments were deleted, the oldest remaining segment must start with a valid
        // frame.
        let unstarted = !self.started && number > 1;
        if newest <= bad && !unstarted {
            return Ok(());
        }
        Err(LogError::Corrupt {
            file: segment::path(number),
            offset,
            what: format!(
                "invalid frame in batch {bad}, although batch {newest} was written after it"
            ),
        })
    }

    fn check_complete(&self, first: u64) -> Result<(), LogError> {
        match self.missing {
            Some(_) => Err(LogError::Missing {
                file: segment::path(first.saturating_sub(1)),
            }),
            None => Ok(()),
        }
    }

    /// Rewrites the last batch, closes it if its end was torn, zeroes the rest of the torn tail,
    /// and syncs. Returns the offset for the next frame.
    fn repair_tail(
        &mut self,
        files: &BTreeMap<u64, SegmentFile>,
        number: u64,
        offset: u64,
        torn_bytes: u64,
    ) -> Result<u64, LogError> {
        if let Some((segment, from, to)) = self.batch_at {
            let file = &files[&segment].file;
            let length = usize::try_from(to - from)
                .expect("the length fits in a usize because the segment was loaded");
            let mut batch = vec![0; length];
            file.read_exact_at(from, &mut batch)?;
            file.write_at(from, &batch)?;
            if segment != number {
                file.sync()?;
            }
        }
        let file = &files[&number].file;
        let mut tail = Vec::new();
        if !self.closed {
            let mut close = Batch::new(self.seed(number), self.batch, offset, self.chain);
            close.push(&Record::Close);
            (tail, self.chain) = close.finish();
            self.closed = true;
        }
        let end = offset + tail.len() as u64;
        let torn = usize::try_from(torn_bytes)
            .expect("the length fits in a usize because the segment was loaded");
        tail.resize(tail.len().max(torn), 0);
        if !tail.is_empty() {
            file.write_at(offset, &tail)?;
        }
        file.sync()?;
        debug_assert!(
            end - offset <= SEAL_BYTES,
            "a close frame must fit in the space reserved for the seal"
        );
        Ok(end)
    }
}

/// Returns the newest batch that has a valid frame at or after `offset`, or `batch` if none is
/// newer.
fn newest_batch(seed: &Seed, offset: u64, bytes: &[u8], batch: u64) -> u64 {
    let used = usize::try_from(used_bytes(bytes))
        .expect("the length fits in a usize because the segment was loaded");
    // A frame must start before `used`, but may extend past it if its body ends with zeros.
    let start =
        usize::try_from(offset).expect("the offset fits in a usize because the segment was loaded");
    let mut newest = batch;
    for at in start..used.max(start) {
        let Some(header) = bytes.get(at..at + FRAME_HEADER_BYTES) else {
            break;
        };
        let number = u64::from_le_bytes(header[16..24].try_into().expect("the slice has 8 bytes"));
        if header[12] == 0 || number <= newest || number > batch + BATCHES_AHEAD_MAX {
            continue;
        }
        if Frame::decode(seed, at as u64, &bytes[at..]).is_some() {
            newest = number;
        }
    }
    newest
}

/// Maximum amount by which a valid frame's batch number can exceed that of the last replayed batch.
/// It lets the search skip most checksum computations.
const BATCHES_AHEAD_MAX: u64 = 1 << 32;
