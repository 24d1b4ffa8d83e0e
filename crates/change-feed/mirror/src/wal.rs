//! Appends frames to SQLite's write-ahead log (WAL), and adds them to the WAL index that readers
//! use.
//!
//! The caller must hold SQLite's write lock, so that no other connection writes to either file past
//! the last frame.
//!
//! Invariant: frames are written first, then their index entries, then the index header. Readers
//! ignore the new frames and entries until the header is written.

use sqlrep_file_format::wal::{self, Chain};
use sqlrep_file_format::wal_index::{BLOCK_BYTES, Block, HEADER_BYTES, IndexHeader, locate};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// Number of bytes of frames that are buffered for one write.
const WRITE_BYTES: usize = 1 << 20;

/// Returns `path` with `suffix` appended to its file name.
pub(crate) fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

/// Reads the index header. The caller holds the write lock, so the header cannot be torn.
pub(crate) fn read_header(index: &File) -> io::Result<IndexHeader> {
    let mut bytes = [0; HEADER_BYTES];
    index.read_exact_at(&mut bytes, 0)?;
    Ok(IndexHeader::parse(&bytes))
}

/// Returns the page number of every frame in the WAL, including duplicates.
pub(crate) fn pages_in(index: &File, header: &IndexHeader) -> io::Result<Vec<u32>> {
    let (mut pages, mut number) = (Vec::new(), 0);
    while let left @ 1.. = header.frames as usize - pages.len() {
        pages.extend(read_block(index, number)?.pages().take(left));
        number += 1;
    }
    Ok(pages)
}

fn read_block(index: &File, number: usize) -> io::Result<Block> {
    let mut block = Block::empty(number);
    index.read_exact_at(&mut block.bytes, (number * BLOCK_BYTES) as u64)?;
    Ok(block)
}

fn write_block(index: &File, block: &Block) -> io::Result<()> {
    // The start of the first block holds state that readers and checkpoints share.
    let (start, from) = (block.number * BLOCK_BYTES, block.first() * 4);
    index.write_all_at(&block.bytes[from..], (start + from) as u64)?;
    // On systems with 64 KiB memory pages, SQLite maps two blocks at a time, so the file must
    // contain both.
    let end = (start + BLOCK_BYTES) as u64;
    if index.metadata()?.len() == end && !end.is_multiple_of(65_536) {
        index.write_all_at(&[0; BLOCK_BYTES], end)?;
    }
    Ok(())
}

/// A transaction that is being appended to the WAL. It is invisible to readers until
/// [`commit`](Self::commit).
pub(crate) struct WalTransaction<'a> {
    log: &'a File,
    index: &'a File,
    header: IndexHeader,
    /// The page number of each frame, in order.
    pages: Vec<u32>,
    buffer: Vec<u8>,
    /// The WAL offset at which `buffer` will be written.
    at: u64,
}

impl<'a> WalTransaction<'a> {
    /// Starts a transaction after the last frame of the WAL. An empty WAL is restarted with `salt`,
    /// which invalidates any old frames in the file.
    pub(crate) fn begin(
        log: &'a File,
        index: &'a File,
        mut header: IndexHeader,
        page_bytes: usize,
        salt: [u8; 8],
    ) -> io::Result<Self> {
        if header.frames == 0 {
            let page_size = u32::try_from(page_bytes).expect("the page size is at most 65,536");
            let (chain, bytes) = Chain::start(page_size, salt);
            header.chain = chain;
            log.write_all_at(&bytes, 0)?;
            // Sync the header, as SQLite does. If new frames survived a power loss but the header
            // did not, they would be mistaken for frames of the previous WAL.
            log.sync_data()?;
        }
        let at = wal::size(page_bytes, header.frames);
        Ok(Self {
            log,
            index,
            header,
            pages: Vec::new(),
            buffer: Vec::with_capacity(WRITE_BYTES),
            at,
        })
    }

    /// Appends a frame. `size` is the database size in pages for the commit frame, and 0 for all
    /// other frames.
    pub(crate) fn put(&mut self, page: u32, image: &[u8], size: u32) -> io::Result<()> {
        let header = self.header.chain.append(page, size, image);
        self.buffer.extend(header);
        self.buffer.extend(image);
        self.pages.push(page);
        if size > 0 {
            self.header.pages = size;
        }
        if self.buffer.len() >= WRITE_BYTES {
            self.flush()?;
        }
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.log.write_all_at(&self.buffer, self.at)?;
        self.at += self.buffer.len() as u64;
        self.buffer.clear();
        Ok(())
    }

    /// Flushes the buffered frames and adds all frames to the index.
    pub(crate) fn write_index(&mut self) -> io::Result<()> {
        self.flush()?;
        let mut current: Option<Block> = None;
        for (frame, page) in (self.header.frames + 1..).zip(&self.pages) {
            let (number, position) = locate(frame);
            let mut block = match current.take() {
                Some(block) if block.number == number => block,
                before => {
                    if let Some(before) = before {
                        write_block(self.index, &before)?;
                    }
                    self.open(number, position)?
                }
            };
            block.put(position, *page);
            current = Some(block);
        }
        current.map_or(Ok(()), |last| write_block(self.index, &last))
    }

    /// Returns block `number` with its entries cleared from `position` onward.
    fn open(&self, number: usize, position: usize) -> io::Result<Block> {
        let mut block = Block::empty(number);
        if position > block.first() {
            block = read_block(self.index, number)?;
            block.clear_from(position);
        }
        Ok(block)
    }

    /// Writes the index header, which makes the transaction visible to new readers.
    pub(crate) fn commit(mut self) -> io::Result<IndexHeader> {
        let frames = u32::try_from(self.pages.len()).map_err(io::Error::other)?;
        self.header.frames += frames;
        self.header.change = self.header.change.wrapping_add(1);
        // Readers read the first copy first, so write it last. A reader that finds both copies
        // equal then has a complete header.
        let bytes = self.header.encode();
        self.index.write_all_at(&bytes, HEADER_BYTES as u64)?;
        self.index.write_all_at(&bytes, 0)?;
        Ok(self.header)
    }
}
