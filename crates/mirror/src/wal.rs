//! Appends frames to SQLite's write-ahead log (WAL), and adds them to the WAL index that readers
//! use.
//!
//! Integers are big-endian in the WAL and in native byte order in the index. The caller must hold
//! SQLite's write lock, so that no other connection writes to either file past the last frame.
//!
//! Invariant: frames are written first, then their index entries, then the index header. Readers
//! ignore the new frames and entries until the header is written.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// Sizes in bytes of the WAL header and of a frame header.
const WAL_HEADER_BYTES: usize = 32;
const FRAME_HEADER_BYTES: usize = 24;

/// The index starts with two copies of its header, followed by the state that readers and
/// checkpoints share. This module must not write that shared state.
const HEADER_BYTES: usize = 48;
const INDEX_HEADER_BYTES: usize = 136;

/// An index block holds the page numbers of `BLOCK_FRAMES` frames, followed by a hash table with
/// twice as many slots.
const BLOCK_BYTES: usize = 32_768;
const BLOCK_FRAMES: usize = 4096;
const SLOTS: usize = 2 * BLOCK_FRAMES;
/// Number of page-number entries in the first block that the index header displaces.
const HEADER_FRAMES: usize = INDEX_HEADER_BYTES / 4;

/// The format version of the WAL and its index. SQLite has only ever had this version.
const FORMAT: u32 = 3_007_000;
const MAGIC: u32 = 0x377f_0682;

/// Number of bytes of frames that are buffered for one write.
const WRITE_BYTES: usize = 1 << 20;

/// Returns `path` with `suffix` appended to its file name.
pub(crate) fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

/// Computes SQLite's WAL checksum of `bytes`, continuing from `sums`.
fn checksum(big_endian: bool, bytes: &[u8], sums: [u32; 2]) -> [u32; 2] {
    let [mut first, mut second] = sums;
    let word = |bytes: &[u8]| {
        let bytes = bytes.try_into().expect("the slice is four bytes long");
        if big_endian {
            u32::from_be_bytes(bytes)
        } else {
            u32::from_le_bytes(bytes)
        }
    };
    for pair in bytes.chunks_exact(8) {
        first = first.wrapping_add(word(&pair[..4])).wrapping_add(second);
        second = second.wrapping_add(word(&pair[4..])).wrapping_add(first);
    }
    [first, second]
}

const NATIVE: bool = cfg!(target_endian = "big");

/// The header of the WAL index.
#[derive(Clone, Debug)]
pub(crate) struct IndexHeader {
    /// The transaction counter.
    pub(crate) change: u32,
    big_endian: bool,
    /// The page size, with 65,536 encoded as 1.
    page_code: u16,
    /// Number of valid frames in the WAL.
    pub(crate) frames: u32,
    pages: u32,
    sums: [u32; 2],
    salt: [u8; 8],
}

impl IndexHeader {
    /// Reads the header. The caller holds the write lock, so the header cannot be torn.
    pub(crate) fn read(index: &File) -> io::Result<Self> {
        let mut bytes = [0; HEADER_BYTES];
        index.read_exact_at(&mut bytes, 0)?;
        let word = |at: usize| u32::from_ne_bytes(bytes[at..at + 4].try_into().expect("four"));
        Ok(Self {
            change: word(8),
            big_endian: bytes[13] != 0,
            page_code: u16::from_ne_bytes([bytes[14], bytes[15]]),
            frames: word(16),
            pages: word(20),
            sums: [word(24), word(28)],
            salt: bytes[32..40]
                .try_into()
                .expect("the slice is eight bytes long"),
        })
    }

    fn write(&self, index: &File) -> io::Result<()> {
        let mut bytes = [0; HEADER_BYTES];
        let mut put = |at: usize, word: u32| bytes[at..at + 4].copy_from_slice(&word.to_ne_bytes());
        put(0, FORMAT);
        put(8, self.change);
        put(16, self.frames);
        put(20, self.pages);
        put(24, self.sums[0]);
        put(28, self.sums[1]);
        bytes[12] = 1;
        bytes[13] = u8::from(self.big_endian);
        bytes[14..16].copy_from_slice(&self.page_code.to_ne_bytes());
        bytes[32..40].copy_from_slice(&self.salt);
        let sums = checksum(NATIVE, &bytes[..40], [0, 0]);
        bytes[40..44].copy_from_slice(&sums[0].to_ne_bytes());
        bytes[44..].copy_from_slice(&sums[1].to_ne_bytes());
        // Readers read the first copy first, so write it last. A reader that finds both copies
        // equal then has a complete header.
        index.write_all_at(&bytes, HEADER_BYTES as u64)?;
        index.write_all_at(&bytes, 0)
    }
}

/// Returns the page number of every frame in the WAL, including duplicates.
pub(crate) fn pages_in(index: &File, header: &IndexHeader) -> io::Result<Vec<u32>> {
    let mut pages = Vec::new();
    for frame in 1..=header.frames {
        let (block, position) = locate(frame);
        if position == 0 || frame == 1 {
            let (block, from) = (Block::read(index, block)?, position);
            let left = (header.frames - frame + 1) as usize;
            let count = (BLOCK_FRAMES - from).min(left);
            pages.extend((from..from + count).map(|position| block.page(position)));
        }
    }
    Ok(pages)
}

/// Returns the index block of `frame` and the frame's position among that block's page numbers.
fn locate(frame: u32) -> (usize, usize) {
    let at = frame as usize - 1 + HEADER_FRAMES;
    (at / BLOCK_FRAMES, at % BLOCK_FRAMES)
}

/// A block of the WAL index. Its hash slots hold frame positions, counted from 1 at the block's
/// first frame.
struct Block {
    number: usize,
    bytes: Vec<u8>,
}

impl Block {
    fn read(index: &File, number: usize) -> io::Result<Self> {
        let mut bytes = vec![0; BLOCK_BYTES];
        index.read_exact_at(&mut bytes, (number * BLOCK_BYTES) as u64)?;
        Ok(Self { number, bytes })
    }

    /// Returns the position of the block's first frame.
    fn first(&self) -> usize {
        if self.number == 0 { HEADER_FRAMES } else { 0 }
    }

    fn page(&self, position: usize) -> u32 {
        let at = position * 4;
        u32::from_ne_bytes(
            self.bytes[at..at + 4]
                .try_into()
                .expect("the slice is four bytes long"),
        )
    }

    fn slot(&mut self, slot: usize) -> &mut [u8] {
        let at = BLOCK_FRAMES * 4 + slot * 2;
        &mut self.bytes[at..at + 2]
    }

    /// Removes the entries at and after `position`, which an interrupted writer may have left.
    fn clear_from(&mut self, position: usize) {
        self.bytes[position * 4..BLOCK_FRAMES * 4].fill(0);
        let kept = position - self.first();
        for slot in 0..SLOTS {
            let slot = self.slot(slot);
            if usize::from(u16::from_ne_bytes([slot[0], slot[1]])) > kept {
                slot.fill(0);
            }
        }
    }

    fn put(&mut self, position: usize, page: u32) {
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

    fn write(&self, index: &File) -> io::Result<()> {
        let from = self.first() * 4;
        index.write_all_at(
            &self.bytes[from..],
            (self.number * BLOCK_BYTES + from) as u64,
        )?;
        // On systems with 64 KiB memory pages, SQLite maps two blocks at a time, so the file must
        // contain both.
        let end = ((self.number + 1) * BLOCK_BYTES) as u64;
        if index.metadata()?.len() == end && !end.is_multiple_of(65_536) {
            index.write_all_at(&[0; BLOCK_BYTES], end)?;
        }
        Ok(())
    }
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
        let mut buffer = Vec::with_capacity(WRITE_BYTES);
        if header.frames == 0 {
            header.salt = salt;
            header.big_endian = NATIVE;
            header.page_code = u16::try_from(page_bytes).unwrap_or(1);
            let page_bytes = u32::try_from(page_bytes).expect("the page size is at most 65,536");
            for word in [MAGIC | u32::from(NATIVE), FORMAT, page_bytes, 0] {
                buffer.extend(word.to_be_bytes());
            }
            buffer.extend(header.salt);
            header.sums = checksum(NATIVE, &buffer, [0, 0]);
            buffer.extend(header.sums.iter().flat_map(|sum| sum.to_be_bytes()));
            log.write_all_at(&buffer, 0)?;
            // Sync the header, as SQLite does. If new frames survived a power loss but the header
            // did not, they would be mistaken for frames of the previous WAL.
            log.sync_data()?;
            buffer.clear();
        }
        let frame_bytes = (FRAME_HEADER_BYTES + page_bytes) as u64;
        let at = WAL_HEADER_BYTES as u64 + u64::from(header.frames) * frame_bytes;
        Ok(Self {
            log,
            index,
            header,
            pages: Vec::new(),
            buffer,
            at,
        })
    }

    /// Appends a frame. `size` is the database size in pages for the commit frame, and 0 for all
    /// other frames.
    pub(crate) fn put(&mut self, page: u32, image: &[u8], size: u32) -> io::Result<()> {
        let mut header = [0; FRAME_HEADER_BYTES];
        header[..4].copy_from_slice(&page.to_be_bytes());
        header[4..8].copy_from_slice(&size.to_be_bytes());
        header[8..16].copy_from_slice(&self.header.salt);
        let sums = checksum(self.header.big_endian, &header[..8], self.header.sums);
        self.header.sums = checksum(self.header.big_endian, image, sums);
        header[16..20].copy_from_slice(&self.header.sums[0].to_be_bytes());
        header[20..].copy_from_slice(&self.header.sums[1].to_be_bytes());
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
                        before.write(self.index)?;
                    }
                    self.open(number, position)?
                }
            };
            block.put(position, *page);
            current = Some(block);
        }
        current.map_or(Ok(()), |last| last.write(self.index))
    }

    /// Returns block `number` with its entries cleared from `position` onward.
    fn open(&self, number: usize, position: usize) -> io::Result<Block> {
        let mut block = Block {
            number,
            bytes: vec![0; BLOCK_BYTES],
        };
        if position > block.first() {
            block = Block::read(self.index, number)?;
            block.clear_from(position);
        }
        Ok(block)
    }

    /// Writes the index header, which makes the transaction visible to new readers.
    pub(crate) fn commit(mut self) -> io::Result<IndexHeader> {
        let frames = u32::try_from(self.pages.len()).map_err(io::Error::other)?;
        self.header.frames += frames;
        self.header.change = self.header.change.wrapping_add(1);
        self.header.write(self.index)?;
        Ok(self.header)
    }
}
