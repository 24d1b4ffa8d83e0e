//! The hashes by which a client verifies the pages that it reads from the node's database file.
//! `docs/internals/decisions/0012-direct-reads.md` has the design.

use std::collections::BTreeMap;
use std::fs::File;
use std::num::NonZeroU64;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use sqlrep_pages_wire::hashes::{BLOCK_PAGES, locate, page_hash};

use crate::process::Owner;

/// Size of the hashes of a complete block.
const BLOCK_BYTES: usize = BLOCK_PAGES as usize * size_of::<u64>();

/// The number of pages of a block that are requested from the node before its hashes are. A short
/// process may never need more.
const MISSES_BEFORE_FIRST_REQUEST: u32 = 4;

/// The same for each later request. The pages that have lost their hashes were changed recently, so
/// many of them aren't in the file yet.
const MISSES_BEFORE_LATER_REQUEST: u32 = 64;

/// A read-only descriptor of the node's database file.
pub(crate) struct DatabaseFile {
    /// `None` only during the drop.
    file: Option<File>,
    owner: Owner,
}

impl DatabaseFile {
    pub(crate) fn new(file: File) -> Arc<Self> {
        Arc::new(Self {
            file: Some(file),
            owner: Owner::current(),
        })
    }
}

impl Drop for DatabaseFile {
    fn drop(&mut self) {
        if self.owner.is_inherited() {
            // The child may have closed all descriptors, and opened another file with this number.
            std::mem::forget(self.file.take());
        }
    }
}

/// The node's response to a request for hashes.
pub(crate) struct Received {
    pub block: u32,
    pub hashes: Vec<u64>,
    pub file: Arc<DatabaseFile>,
}

/// A page's hash, and the file in which the page may be.
pub(crate) struct Expected {
    /// The log index from which on the hash is valid.
    pub since: u64,
    pub hash: u64,
    file: Arc<DatabaseFile>,
}

impl Expected {
    /// Fills `image` with the page, or returns false.
    pub(crate) fn read(&self, number: u32, image: &mut [u8]) -> bool {
        let offset = u64::from(number - 1) * image.len() as u64;
        // If the disk has failed, the node notices that when it is asked for the page.
        let is_read = |file: &File| file.read_exact_at(image, offset).is_ok();
        self.file.file.as_ref().is_some_and(is_read) && page_hash(number, image) == self.hash
    }
}

struct Block {
    since: u64,
    /// Empty until the node has sent them.
    hashes: Box<[Option<NonZeroU64>]>,
    misses_left: u32,
}

impl Default for Block {
    fn default() -> Self {
        Self {
            since: 0,
            hashes: Box::default(),
            misses_left: MISSES_BEFORE_FIRST_REQUEST,
        }
    }
}

/// The hashes of some of a database's pages. The owner knows for which states they are valid.
///
/// A full table accepts no other block. A request for hashes costs more than one for a page, so
/// replacing blocks would make the random reads of a huge database slower.
#[derive(Default)]
pub(crate) struct Hashes {
    blocks: BTreeMap<u32, Block>,
    /// The total size of the hashes.
    bytes: usize,
    file: Option<Arc<DatabaseFile>>,
}

impl Hashes {
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn get(&self, number: u32) -> Option<Expected> {
        let (block, position) = locate(number);
        let block = self.blocks.get(&block)?;
        let hash = (*block.hashes.get(position)?)?;
        let file = self.file.as_ref().filter(|it| !it.owner.is_inherited())?;
        Some(Expected {
            since: block.since,
            hash: hash.get(),
            file: file.clone(),
        })
    }

    fn has_room(&self, block: u32, bytes_max: usize) -> bool {
        let is_stored = |block: &Block| !block.hashes.is_empty();
        self.blocks.get(&block).is_some_and(is_stored) || self.bytes + BLOCK_BYTES <= bytes_max
    }

    /// Records that the hash of page `number` was missing, so that `count` pages are requested.
    /// Returns whether to request the hashes of its block first.
    pub(crate) fn record_miss(&mut self, number: u32, count: u32, bytes_max: usize) -> bool {
        let (block, _) = locate(number);
        if !self.has_room(block, bytes_max) {
            return false;
        }
        let block = self.blocks.entry(block).or_default();
        let left = block.misses_left.checked_sub(count);
        block.misses_left = left.unwrap_or(MISSES_BEFORE_LATER_REQUEST);
        left.is_none()
    }

    /// Stores the hashes of a state that has the log index `since`.
    pub(crate) fn insert(&mut self, received: &Received, since: u64, bytes_max: usize) {
        if !self.has_room(received.block, bytes_max) {
            return;
        }
        let block = self.blocks.entry(received.block).or_default();
        self.bytes -= size_of_val(&*block.hashes);
        block.hashes = received
            .hashes
            .iter()
            .copied()
            .map(NonZeroU64::new)
            .collect();
        block.since = since;
        self.bytes += size_of_val(&*block.hashes);
        self.file = Some(received.file.clone());
    }

    pub(crate) fn remove(&mut self, number: u32) {
        let (block, position) = locate(number);
        let block = self.blocks.get_mut(&block);
        if let Some(hash) = block.and_then(|block| block.hashes.get_mut(position)) {
            *hash = None;
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn received(block: u32, hashes: Vec<u64>, contents: &[u8]) -> Received {
        let file = tempfile::tempfile().unwrap();
        file.write_all_at(contents, 0).unwrap();
        let file = DatabaseFile::new(file);
        Received {
            block,
            hashes,
            file,
        }
    }

    #[test]
    fn only_a_complete_page_with_the_expected_hash_is_read() {
        let pages = [[1; 512], [2; 512], [3; 512]];
        let expected = (1..).zip(&pages).map(|(number, it)| page_hash(number, it));
        let contents = [&pages[0][..], &[9; 512], &pages[2][..500]].concat();
        let mut hashes = Hashes::default();
        hashes.insert(&received(0, expected.collect(), &contents), 1, BLOCK_BYTES);
        let read = |number| {
            let mut image = [3; 512];
            let is_read = hashes.get(number)?.read(number, &mut image);
            is_read.then_some(image)
        };
        assert_eq!([1, 2, 3, 4].map(read), [Some(pages[0]), None, None, None]);
    }

    #[test]
    fn hashes_are_requested_after_several_misses_and_only_while_they_fit() {
        let mut hashes = Hashes::default();
        let mut requests = |misses| {
            let is_due = |_: &u32| hashes.record_miss(7, 1, BLOCK_BYTES);
            Vec::from_iter((1..=misses).filter(is_due))
        };
        assert_eq!(requests(140), [5, 70, 135]);
        for block in [0, 0, 1] {
            let full = received(block, vec![7; BLOCK_PAGES as usize], &[]);
            hashes.insert(&full, 1, BLOCK_BYTES);
        }
        assert_eq!(hashes.bytes(), BLOCK_BYTES);
        assert!(hashes.record_miss(7, 100, BLOCK_BYTES));
        assert!(!hashes.record_miss(BLOCK_PAGES + 1, 100, BLOCK_BYTES));
    }
}
