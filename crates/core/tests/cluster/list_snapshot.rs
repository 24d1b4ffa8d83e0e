//! Snapshots of the test list, including the receiver's offers of lines that it already has.

use crate::list::{State, Tail, error};
use bytes::Bytes;
use sqlrep_core::{
    AppliedState, KeyTable, MachineError, Retry, SnapshotSink, SnapshotSource, TableChunks,
};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Number of lines that one offer covers.
const OFFER_LINES: usize = 4;

/// Number of chunks before the first line.
const HEADER_CHUNKS: usize = 2;

/// Faults to inject into incoming snapshots.
#[derive(Default)]
pub(crate) struct Faults {
    /// Makes the next verification of received data fail.
    pub(crate) fails_verification: AtomicBool,
    /// Makes the next use of an offered line fail.
    pub(crate) loses_offered_line: AtomicBool,
    /// Makes all offers invalid.
    pub(crate) sends_invalid_offers: AtomicBool,
}

fn hash(line: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    line.hash(&mut hasher);
    hasher.finish()
}

/// An outgoing snapshot: the keys, the tail, and then one chunk per line. The chunk is empty for a
/// line that the receiver has.
pub(crate) struct Source {
    end: AppliedState,
    chunks: Vec<Bytes>,
    next: usize,
    /// The hashes that the receiver has offered, starting with the first line.
    offered: Vec<u64>,
    more: bool,
    spared: u64,
}

impl Source {
    pub(crate) fn of(state: &State) -> Self {
        let (a, b, c) = state.tail;
        let mut chunks = vec![state.end.keys.bytes(), Bytes::from(format!("{a} {b} {c}"))];
        chunks.extend(state.lines.iter().cloned().map(Bytes::from));
        Self {
            end: state.end.clone(),
            chunks,
            next: 0,
            offered: Vec::new(),
            more: false,
            spared: 0,
        }
    }
}

impl SnapshotSource for Source {
    fn end(&self) -> AppliedState {
        self.end.clone()
    }

    fn next(&mut self) -> Result<Option<Bytes>, MachineError> {
        let (position, line) = (self.next, self.next.checked_sub(HEADER_CHUNKS));
        self.next += 1;
        let chunk = self.chunks.get(position).cloned();
        let offered = line.and_then(|line| self.offered.get(line));
        if let (Some(chunk), Some(offered)) = (&chunk, offered)
            && *offered == hash(chunk)
        {
            self.spared += 1;
            return Ok(Some(Bytes::new()));
        }
        Ok(chunk)
    }

    fn seek(&mut self, chunks: u64) -> Result<(), MachineError> {
        self.next = chunks.try_into().unwrap();
        (self.offered, self.more) = (Vec::new(), false);
        Ok(())
    }

    fn offered(&mut self, offer: &[u8]) -> Result<(), MachineError> {
        let (first, hashes) = match offer.split_first_chunk() {
            None => {
                self.more = false;
                return Ok(());
            }
            Some((first, hashes)) => (u64::from_le_bytes(*first), hashes),
        };
        if !hashes.len().is_multiple_of(8) {
            return Err(error("invalid offer", Retry::Useless));
        }
        let hashes = hashes.as_chunks().0.iter().copied().map(u64::from_le_bytes);
        self.offered.resize(first.try_into().unwrap(), 0);
        self.offered.extend(hashes);
        self.more = true;
        Ok(())
    }

    fn awaits_offer(&self) -> bool {
        self.more
            && self.next >= self.offered.len() + HEADER_CHUNKS
            && self.next < self.chunks.len()
    }

    fn spared_pages(&self) -> u64 {
        self.spared
    }
}

/// Wraps encoded keys in a table.
fn keys_of(bytes: Bytes) -> KeyTable {
    if bytes.is_empty() {
        return KeyTable::default();
    }
    let pieces = move || Box::new(std::iter::once(bytes.clone())) as TableChunks;
    KeyTable::new(Some(Arc::new(pieces)))
}

/// A snapshot being received.
pub(crate) struct Sink {
    end: AppliedState,
    has_keys: bool,
    tail: Option<Tail>,
    lines: Vec<String>,
    complete: bool,
    /// The lines that this node already has.
    own: Vec<String>,
    /// Number of lines offered so far, or `None` once there are no more.
    offered: Option<usize>,
    faults: Arc<Faults>,
    /// Whether the state was loaded through the log, in which case the live state's tail is kept.
    pub(crate) is_loaded: bool,
}

impl Sink {
    pub(crate) fn new(end: AppliedState, own: Vec<String>, faults: Arc<Faults>) -> Self {
        Self {
            end,
            has_keys: false,
            tail: None,
            lines: Vec::new(),
            complete: false,
            own,
            offered: Some(0),
            faults,
            is_loaded: false,
        }
    }

    pub(crate) fn into_state(self) -> State {
        assert!(
            self.complete,
            "a snapshot must be completed before it is installed"
        );
        State {
            lines: self.lines,
            tail: self.tail.unwrap(),
            end: self.end,
        }
    }

    /// Returns the next line from the local data.
    fn own_line(&self) -> Result<String, MachineError> {
        if self.faults.loses_offered_line.swap(false, Ordering::AcqRel) {
            return Err(error("an offered line is missing", Retry::Safe));
        }
        Ok(self.own[self.lines.len()].clone())
    }
}

impl SnapshotSink for Sink {
    fn end(&self) -> AppliedState {
        self.end.clone()
    }

    fn write(&mut self, chunk: &[u8]) -> Result<(), MachineError> {
        if !self.has_keys {
            self.has_keys = true;
            let keys = Bytes::copy_from_slice(chunk);
            self.end.keys = keys_of(keys);
            return Ok(());
        }
        let text = String::from_utf8(chunk.to_vec()).unwrap();
        if self.tail.is_none() {
            let numbers: Vec<u64> = text.split(' ').map(|word| word.parse().unwrap()).collect();
            self.tail = Some((numbers[0], numbers[1], numbers[2]));
        } else if text.is_empty() {
            self.lines.push(self.own_line()?);
        } else {
            self.lines.push(text);
        }
        Ok(())
    }

    fn becomes(&mut self, end: AppliedState) -> Result<(), MachineError> {
        if self.tail.is_none() {
            return Err(error("its tail is missing", Retry::Useless));
        }
        (self.end, self.is_loaded) = (end, true);
        Ok(())
    }

    fn offer(&mut self) -> Option<Bytes> {
        if self.faults.sends_invalid_offers.load(Ordering::Acquire) {
            return Some(Bytes::from_static(b"nonsense?"));
        }
        let first = self.offered?.max(self.lines.len());
        if first > self.lines.len() + OFFER_LINES / 2 {
            return None;
        }
        let end = self.own.len().min(first + OFFER_LINES);
        if first >= end {
            self.offered = None;
            return Some(Bytes::new());
        }
        self.offered = Some(end);
        let hashes = self.own[first..end]
            .iter()
            .map(|line| hash(line.as_bytes()));
        let numbers = std::iter::once(first as u64).chain(hashes);
        Some(numbers.flat_map(u64::to_le_bytes).collect())
    }

    fn inherit(&mut self, abandoned: Self) {
        let received = abandoned.lines.len();
        let own = self.own.drain(..).skip(received).collect();
        self.own = [abandoned.lines, own].concat();
    }

    fn verify(&mut self) -> Result<(), MachineError> {
        self.offered = Some(0);
        if self.faults.fails_verification.swap(false, Ordering::AcqRel) {
            return Err(error("the received data is damaged", Retry::Useless));
        }
        Ok(())
    }

    fn complete(&mut self) -> Result<(), MachineError> {
        self.complete = self.tail.is_some();
        Ok(())
    }
}
