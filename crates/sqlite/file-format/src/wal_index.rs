//! The [WAL index](https://sqlite.org/walformat.html), in which readers look up the frames of a
//! page. Its integers are in native byte order, except for the salts.

use crate::header::{decode_page_size, encode_page_size};
use crate::wal::{Chain, IS_HOST_BIG_ENDIAN, VERSION, checksum, pair_at, set_pair};

/// Size of each of the two copies of the header, with which the index starts.
pub const HEADER_BYTES: usize = 48;

/// An index block holds the page numbers of `BLOCK_FRAMES` frames, followed by a hash table with
/// twice as many slots.
pub const BLOCK_BYTES: usize = 32_768;
const BLOCK_FRAMES: usize = 4096;
const SLOTS: usize = 2 * BLOCK_FRAMES;
/// Number of page-number entries in the first block that the headers and locks displace.
const HEADER_FRAMES: usize = 136 / 4;

/// The header of the WAL index.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct IndexHeader {
    /// The transaction counter.
    pub change: u32,
    /// Number of committed frames in the WAL.
    pub frames: u32,
    /// Number of pages in the database.
    pub pages: u32,
    /// The state after the last of those frames, if there is any.
    pub chain: Chain,
}

impl IndexHeader {
    /// Parses a header without verifying its checksum.
    pub fn parse(bytes: &[u8; HEADER_BYTES]) -> Self {
        let word = |at: usize| u32::from_ne_bytes(bytes.as_chunks().0[at / 4]);
        Self {
            change: word(8),
            frames: word(16),
            pages: word(20),
            chain: Chain {
                is_big_endian: bytes[13] != 0,
                page_size: decode_page_size(u16::from_ne_bytes([bytes[14], bytes[15]])),
                sums: (word(24), word(28)),
                salts: pair_at(bytes, 32),
            },
        }
    }

    pub fn encode(&self) -> [u8; HEADER_BYTES] {
        let (mut bytes, chain) = ([0; HEADER_BYTES], self.chain);
        let mut put = |at: usize, word: u32| bytes[at..at + 4].copy_from_slice(&word.to_ne_bytes());
        put(0, VERSION);
        put(8, self.change);
        put(16, self.frames);
        put(20, self.pages);
        put(24, chain.sums.0);
        put(28, chain.sums.1);
        bytes[12] = 1;
        bytes[13] = chain.is_big_endian.into();
        bytes[14..16].copy_from_slice(&encode_page_size(chain.page_size).to_ne_bytes());
        set_pair(&mut bytes, 32, chain.salts);
        let sums = checksum((0, 0), IS_HOST_BIG_ENDIAN, &bytes[..40]);
        bytes[40..44].copy_from_slice(&sums.0.to_ne_bytes());
        bytes[44..].copy_from_slice(&sums.1.to_ne_bytes());
        bytes
    }
}

/// Returns the index block of `frame` and the frame's position among that block's page numbers.
/// Frames are counted from 1.
pub fn locate(frame: u32) -> (usize, usize) {
    let at = frame as usize - 1 + HEADER_FRAMES;
    (at / BLOCK_FRAMES, at % BLOCK_FRAMES)
}

/// A block of the WAL index. Its hash slots hold frame positions, counted from 1 at the block's
/// first frame.
#[non_exhaustive]
pub struct Block {
    pub number: usize,
    pub bytes: Vec<u8>,
}

impl Block {
    pub fn empty(number: usize) -> Self {
        let bytes = vec![0; BLOCK_BYTES];
        Self { number, bytes }
    }

    /// Returns the position of the block's first frame.
    pub fn first(&self) -> usize {
        if self.number == 0 { HEADER_FRAMES } else { 0 }
    }

    /// Returns the page number at each position from the first, whether or not it is in use.
    pub fn pages(&self) -> impl Iterator<Item = u32> {
        let words = &self.bytes.as_chunks().0[self.first()..BLOCK_FRAMES];
        words.iter().copied().map(u32::from_ne_bytes)
    }

    fn slot(&mut self, slot: usize) -> &mut [u8] {
        let at = BLOCK_FRAMES * 4 + slot * 2;
        &mut self.bytes[at..at + 2]
    }

    /// Removes the entries at and after `position`, which an interrupted writer may have left.
    pub fn clear_from(&mut self, position: usize) {
        self.bytes[position * 4..BLOCK_FRAMES * 4].fill(0);
        let kept = position - self.first();
        for slot in 0..SLOTS {
            let slot = self.slot(slot);
            if usize::from(u16::from_ne_bytes([slot[0], slot[1]])) > kept {
                slot.fill(0);
            }
        }
    }

    /// Adds the entry for a frame.
    pub fn put(&mut self, position: usize, page: u32) {
        self.bytes[position * 4..position * 4 + 4].copy_from_slice(&page.to_ne_bytes());
        let mut slot = page.wrapping_mul(383) as usize % SLOTS;
        // The probe terminates because at least half of the slots are free.
        while self.slot(slot) != [0, 0] {
            slot = (slot + 1) % SLOTS;
        }
        let counted = u16::try_from(position - self.first() + 1)
            .expect("a position within a block fits in 16 bits");
        self.slot(slot).copy_from_slice(&counted.to_ne_bytes());
    }
}
