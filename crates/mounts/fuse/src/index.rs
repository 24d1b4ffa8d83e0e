//! A view's WAL index. SQLite maps the file, so its current contents are in the kernel's cache.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use fuser::Notifier;
use sqlrep_extension::direct::Scratch;
use sqlrep_file_format::wal::Chain;
use sqlrep_file_format::wal_index::{BLOCK_BYTES, HEADER_BYTES, IndexHeader};
use sqlrep_pages_wire::State;

use crate::names::{Kind, Node};
use crate::probe::Probe;
use crate::view::{Index, Result, available};

/// The length of both copies of the header, the read marks and the locks.
const HEAD_BYTES: usize = 136;

/// The offset of read mark 1.
const MARK: u64 = 104;

/// The offsets of the read marks 2 to 4, in which all bits set mean that the mark is unused.
const UNUSED_MARKS: std::ops::Range<usize> = 108..120;

/// What the kernel reads after it has evicted the index. It has its own lock, because the kernel's
/// reads and write-backs must never wait for the node.
#[derive(Default)]
pub(crate) struct Backing(Mutex<Contents>);

#[derive(Default)]
struct Contents {
    bytes: Scratch,
    /// The transaction counter of the last reset.
    change: u32,
}

impl Backing {
    fn contents(&self) -> MutexGuard<'_, Contents> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn len(&self) -> u64 {
        self.contents().bytes.len().max(BLOCK_BYTES as u64)
    }

    pub(crate) fn read(&self, offset: u64, length: usize) -> Result<Vec<u8>> {
        let mut data = vec![0; available(self.len(), offset, length)];
        self.contents().bytes.read(offset, &mut data)?;
        Ok(data)
    }

    /// Stores a write-back. A late one must not restore a header from before the last reset.
    pub(crate) fn write(&self, offset: u64, data: &[u8]) -> Result<()> {
        let mut contents = self.contents();
        let header = data.first_chunk().filter(|_| offset == 0);
        let age = |header| {
            IndexHeader::parse(header)
                .change
                .wrapping_sub(contents.change)
        };
        let skipped = match header.is_some_and(|header| age(header).cast_signed() <= 0) {
            true => HEAD_BYTES.min(data.len()),
            false => 0,
        };
        (contents.bytes).write(offset + skipped as u64, &data[skipped..])
    }

    /// Stores and returns the start of an index without frames.
    fn reset(&self, change: u32, state: &State) -> Result<[u8; HEAD_BYTES]> {
        let mut header = IndexHeader::parse(&[0; HEADER_BYTES]);
        (header.change, header.pages) = (change, state.pages.max(1));
        header.chain = Chain::start(state.page_size, u64::from(change).to_be_bytes()).0;
        let mut head = [0; HEAD_BYTES];
        head[..2 * HEADER_BYTES].copy_from_slice([header.encode(); 2].as_flattened());
        head[UNUSED_MARKS].fill(0xff);
        let mut contents = self.contents();
        contents.change = change;
        contents.bytes.write(0, &head)?;
        Ok(head)
    }
}

/// The daemon's access to the index of one view.
pub(crate) struct MappedIndex {
    pub view: u64,
    pub backing: Arc<Backing>,
    pub notifier: Notifier,
    pub probe: Probe,
}

impl Index for MappedIndex {
    fn reset(&mut self, change: u32, state: &State) -> io::Result<()> {
        let head = (self.backing.reset(change, state)).map_err(io::Error::other)?;
        let inode = Node::File(self.view, Kind::Index).inode();
        self.notifier.store(inode, 0, &head)
    }

    fn set_read_mark(&mut self, frames: u32) -> io::Result<()> {
        // If the kernel evicts the mark, SQLite sets it again.
        let inode = Node::File(self.view, Kind::Index).inode();
        self.notifier.store(inode, MARK, &frames.to_ne_bytes())
    }

    fn header(&mut self) -> io::Result<IndexHeader> {
        Ok(IndexHeader::parse(&self.probe.read(self.view)?))
    }
}

impl Drop for MappedIndex {
    fn drop(&mut self) {
        self.probe.close(self.view);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_write_back_keeps_the_header_of_the_last_reset() {
        let state = State {
            page_size: 4096,
            ..State::default()
        };
        let page = |change| {
            let mut page = Backing::default().reset(change, &state).unwrap().to_vec();
            page.resize(4096, 7);
            page
        };
        let backing = Backing::default();
        backing.reset(u32::MAX, &state).unwrap();
        backing.write(0, &page(u32::MAX - 1)).unwrap();
        assert_eq!(backing.read(0, 4096).unwrap(), page(u32::MAX));
        backing.write(0, &page(0)).unwrap();
        assert_eq!(backing.read(0, 4096).unwrap(), page(0));
    }
}
