//! The records of one table, oldest first, packed into blocks in the encoding of a checkpoint.
//!
//! A record has no allocation of its own, and shares no buffer with the request that it came from.
//! A clone shares all blocks, and a change copies at most the newest one.

use crate::{EntryId, codec};
use bytes::Bytes;
use rpds::RedBlackTreeMapSync;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Size from which a block takes no further record. Each entry with a key copies the open block.
const BLOCK_BYTES: usize = 4 << 10;

/// The record of an executed request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    pub name: Bytes,
    pub digest: u64,
    /// The entry that executed the request.
    pub at: EntryId,
    /// The stored reply, or `None` if it was too long or contained rows.
    pub reply: Option<Bytes>,
}

/// The number of bytes that this process has appended to the queue before a record.
pub(super) type Position = u64;

/// A queue of records.
#[derive(Clone, Debug, Default)]
pub(super) struct Records {
    /// The full blocks, by the position of their ends.
    full: RedBlackTreeMapSync<Position, Bytes>,
    /// The block that follows the full ones.
    open: Arc<Vec<u8>>,
    /// The position of the oldest record.
    start: Position,
    /// The position of the next record.
    end: Position,
}

impl Records {
    pub(super) const fn start(&self) -> Position {
        self.start
    }

    /// Appends a record, and returns its position.
    pub(super) fn push(&mut self, record: &Record) -> Position {
        let position = self.end;
        let open = Arc::make_mut(&mut self.open);
        let length = open.len();
        codec::append(open, record);
        self.end += (open.len() - length) as u64;
        if open.len() >= BLOCK_BYTES {
            // The copy has no spare capacity.
            self.full.insert_mut(self.end, Bytes::copy_from_slice(open));
            open.clear();
        }
        position
    }

    /// Returns the record at a position that [`push`](Self::push) has returned.
    pub(super) fn get(&self, position: Position) -> Record {
        decode(self.rest_of_block(position)).0
    }

    /// Returns the record that the middle byte of the queue belongs to.
    pub(super) fn middle(&self) -> Option<Record> {
        let middle = self.start.midpoint(self.end);
        let block_start = self.full.range(..=middle).next_back();
        let mut position = block_start.map_or(self.start, |(end, _)| *end);
        while position < self.end {
            let (record, length) = decode(self.rest_of_block(position));
            position += length as u64;
            if position > middle {
                return Some(record);
            }
        }
        None
    }

    /// Removes and returns the oldest record, if there is one and it `is_due`.
    pub(super) fn pop_if(&mut self, is_due: impl FnOnce(&Record) -> bool) -> Option<Record> {
        if self.start == self.end {
            return None;
        }
        let (record, length) = decode(self.rest_of_block(self.start));
        if !is_due(&record) {
            return None;
        }
        self.start += length as u64;
        self.full.remove_mut(&self.start);
        Some(record)
    }

    /// Returns the encoded records from `position` to the end of their block. The result is empty
    /// only at the end of the queue.
    pub(super) fn rest_of_block(&self, position: Position) -> &[u8] {
        let (end, block) = match self.full.range(position + 1..).next() {
            Some((end, block)) => (*end, &block[..]),
            None => (self.end, &self.open[..]),
        };
        let length = usize::try_from(end - position).expect("a block is small");
        &block[block.len() - length..]
    }

    /// Returns the encoding of all records.
    pub(super) fn bytes(&self) -> impl Iterator<Item = &u8> {
        let later = self.full.values().map(|block| &block[..]);
        let later = later.chain([&self.open[..]]).skip(1);
        self.rest_of_block(self.start).iter().chain(later.flatten())
    }
}

fn decode(bytes: &[u8]) -> (Record, usize) {
    codec::read(bytes).expect("this module has encoded a record at that position")
}
