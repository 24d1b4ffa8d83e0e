//! The pages that a connection has written on top of its pinned state.

use std::collections::BTreeMap;

use sqlrep_pages_wire::page_digest;

use crate::error::Result;
use crate::scratch::Scratch;

#[derive(Clone, Copy)]
struct Stored {
    offset: u64,
    digest: u64,
}

/// Two layers of pages of equal size.
///
/// A connection with an open cursor continues to read after its COMMIT. The node can pin only its
/// newest state, which may already include later commits, so the connection keeps its old pin and
/// its own committed pages.
#[derive(Default)]
pub(crate) struct Overlay {
    written: BTreeMap<u32, Stored>,
    committed: BTreeMap<u32, Stored>,
    storage: Scratch,
    free_offsets: Vec<u64>,
}

impl Overlay {
    /// Returns the number of uncommitted pages.
    pub(crate) fn written_count(&self) -> usize {
        self.written.len()
    }

    /// Returns the numbers of the uncommitted pages in ascending order.
    pub(crate) fn written_numbers(&self) -> Vec<u32> {
        self.written.keys().copied().collect()
    }

    pub(crate) fn is_written(&self, number: u32) -> bool {
        self.written.contains_key(&number)
    }

    /// Returns the digest that the uncommitted pages had when SQLite wrote them.
    pub(crate) fn digest(&self) -> u64 {
        let digests = self.written.values().map(|stored| stored.digest);
        digests.fold(0, u64::wrapping_add)
    }

    /// Reads the newest image of a page. Returns false if neither layer has the page.
    pub(crate) fn read(&mut self, number: u32, image: &mut [u8]) -> Result<bool> {
        match self.written.get(&number) {
            Some(stored) => self.storage.read(stored.offset, image),
            None => self.read_committed(number, image),
        }
    }

    /// Like [`read`](Self::read), but ignores the uncommitted pages.
    pub(crate) fn read_committed(&mut self, number: u32, image: &mut [u8]) -> Result<bool> {
        match self.committed.get(&number) {
            Some(stored) => self.storage.read(stored.offset, image),
            None => Ok(false),
        }
    }

    pub(crate) fn write(&mut self, number: u32, image: &[u8]) -> Result<()> {
        let offset = (self.written.get(&number).map(|stored| stored.offset))
            .or_else(|| self.free_offsets.pop())
            .unwrap_or(self.storage.len());
        self.storage.write(offset, image)?;
        let digest = page_digest(number, image);
        self.written.insert(number, Stored { offset, digest });
        Ok(())
    }

    /// Discards the uncommitted pages after the first `size` pages of the database.
    pub(crate) fn truncate(&mut self, size: u32) {
        let removed = self.written.split_off(&size.saturating_add(1));
        let offsets = removed.values().map(|stored| stored.offset);
        self.free_offsets.extend(offsets);
    }

    /// Moves the uncommitted pages to the committed layer.
    pub(crate) fn commit(&mut self) {
        for (number, stored) in std::mem::take(&mut self.written) {
            let replaced = self.committed.insert(number, stored);
            self.free_offsets.extend(replaced.map(|old| old.offset));
        }
    }
}
