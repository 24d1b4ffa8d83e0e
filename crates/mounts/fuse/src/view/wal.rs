//! A view's write-ahead log, which recognizes commits in SQLite's writes.
//!
//! SQLite writes the header and the page of a frame separately. Most versions write the header
//! first, but 3.55 writes the page first. SQLite also replaces pages of the open transaction in
//! place, reuses frames after ROLLBACK TO, and corrects checksums after the commit frame. Any other
//! write is an error, because it might hide a commit.

use sqlrep_extension::direct::Scratch;
use sqlrep_file_format::page::u32_at;
use sqlrep_file_format::wal::{self, Chain, FRAME_HEADER_BYTES, HEADER_BYTES};

use super::{Result, unknown};

/// The length of the page number and the commit size, with which a frame starts.
const LABEL_BYTES: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Half {
    Header,
    Page,
}

/// A transaction whose frames are complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Commit {
    /// The number of frames in the WAL, up to and including the commit frame.
    pub end: u32,
    /// The number of pages in the database.
    pub size: u32,
}

pub(super) struct Wal {
    bytes: Scratch,
    page_size: usize,
    /// The number of frames that the cluster has committed. They never change.
    committed: u32,
    /// The half that this SQLite writes first. The first frame of the WAL shows it.
    first_half: Option<Half>,
    /// The previous write, if it may be the first half of a frame.
    begun: Option<(u32, Half)>,
    /// The offset of the rest of a half. SQLite splits a write if it syncs in the middle.
    rest: Option<u64>,
}

impl Wal {
    pub(super) fn new(page_size: u32) -> Self {
        Self {
            bytes: Scratch::default(),
            page_size: page_size as usize,
            committed: 0,
            first_half: None,
            begun: None,
            rest: None,
        }
    }

    /// Returns the size of the file. SQLite would take an empty file for an absent one.
    pub(super) fn len(&self) -> u64 {
        self.bytes.len().max(HEADER_BYTES as u64)
    }

    pub(super) fn committed(&self) -> u32 {
        self.committed
    }

    /// Returns the number of frames that the open transaction has written.
    pub(super) fn uncommitted(&self) -> usize {
        let bytes = self.bytes.len().saturating_sub(self.start(self.committed));
        usize::try_from(bytes / self.frame_bytes()).unwrap_or(usize::MAX)
    }

    fn frame_bytes(&self) -> u64 {
        (FRAME_HEADER_BYTES + self.page_size) as u64
    }

    /// Returns the offset of a frame. The first frame is 0.
    fn start(&self, frame: u32) -> u64 {
        wal::size(self.page_size, frame)
    }

    pub(super) fn read(&mut self, offset: u64, buffer: &mut [u8]) -> Result<()> {
        self.bytes.read(offset, buffer).map(drop)
    }

    fn label(&mut self, frame: u32) -> Result<[u8; LABEL_BYTES]> {
        let mut label = [0; LABEL_BYTES];
        self.read(self.start(frame), &mut label)?;
        Ok(label)
    }

    /// Reads the image of a frame, and returns its page number.
    pub(super) fn read_frame(&mut self, frame: u32, image: &mut [u8]) -> Result<u32> {
        self.read(self.start(frame) + FRAME_HEADER_BYTES as u64, image)?;
        match u32_at(&self.label(frame)?, 0) {
            0 => Err(unknown("a frame without a page number")),
            number => Ok(number),
        }
    }

    /// Discards all frames, and starts again with `header`.
    pub(super) fn restart(&mut self, header: &[u8]) -> Result<()> {
        let chain = header.try_into().ok().and_then(Chain::parse);
        let chain = chain.filter(|chain| chain.page_size as usize == self.page_size);
        *self = Self::new(
            chain
                .ok_or_else(|| unknown("another WAL header"))?
                .page_size,
        );
        self.bytes.write(0, header)
    }

    /// Stores a write after the WAL's header. If that completes a transaction, the caller must
    /// [`confirm`](Self::confirm) or [`discard`](Self::discard) it.
    pub(super) fn write(&mut self, offset: u64, data: &[u8]) -> Result<Option<Commit>> {
        let unexpected = || unknown(&format!("a WAL write of {} bytes at {offset}", data.len()));
        let (frame, half, range) = self.locate(offset).ok_or_else(unexpected)?;
        let (end, expected) = (offset + data.len() as u64, self.rest.take());
        if offset != expected.unwrap_or(range.start) || end > range.end {
            return Err(unexpected());
        }
        if frame < self.committed {
            let is_checksum = half == Half::Header && (offset..end) == range;
            return match is_checksum && data[..LABEL_BYTES] == self.label(frame)? {
                true => self.bytes.write(offset, data).map(|()| None),
                false => Err(unexpected()),
            };
        }
        let (start, len) = (self.start(frame), self.bytes.len());
        // Every version writes the header first in the padding after a commit.
        let may_be_padding = half == Half::Header && frame > 0 && frame == self.committed;
        let is_first = *self.first_half.get_or_insert(half) == half || may_be_padding;
        if len < start || (len == start && !is_first) {
            return Err(unexpected());
        }
        self.bytes.write(offset, data)?;
        if end < range.end {
            self.rest = Some(end);
            return Ok(None);
        }
        match self.begun.take() {
            Some((begun, other)) if begun == frame && other != half => {
                return self.finish_frame(frame);
            }
            Some((_, Half::Header)) => return Err(unexpected()),
            _ if is_first => self.begun = Some((frame, half)),
            _ if half == Half::Header => return Err(unexpected()),
            // The page replaces an earlier image.
            _ => {}
        }
        Ok(None)
    }

    /// Returns the half of a frame that contains `offset`, and its range.
    fn locate(&self, offset: u64) -> Option<(u32, Half, std::ops::Range<u64>)> {
        let frame = offset.checked_sub(HEADER_BYTES as u64)? / self.frame_bytes();
        let frame = u32::try_from(frame).ok()?;
        let page = self.start(frame) + FRAME_HEADER_BYTES as u64;
        Some(match offset < page {
            true => (frame, Half::Header, self.start(frame)..page),
            false => (frame, Half::Page, page..page + self.page_size as u64),
        })
    }

    fn finish_frame(&mut self, frame: u32) -> Result<Option<Commit>> {
        let size = u32_at(&self.label(frame)?, 4);
        if size == 0 {
            return Ok(None);
        }
        let end = frame + 1;
        // Without powersafe overwrite, SQLite repeats the commit frame up to the end of a sector.
        if frame > 0 && frame == self.committed && self.repeats_previous(frame)? {
            self.committed = end;
            return Ok(None);
        }
        Ok(Some(Commit { end, size }))
    }

    fn repeats_previous(&mut self, frame: u32) -> Result<bool> {
        if self.label(frame)? != self.label(frame - 1)? {
            return Ok(false);
        }
        let (mut own, mut previous) = (vec![0; self.page_size], vec![0; self.page_size]);
        self.read_frame(frame, &mut own)?;
        self.read_frame(frame - 1, &mut previous)?;
        Ok(own == previous)
    }

    pub(super) fn confirm(&mut self, commit: Commit) {
        self.committed = commit.end;
    }

    /// Discards the frames that aren't committed.
    pub(super) fn discard(&mut self) -> Result<()> {
        (self.begun, self.rest) = (None, None);
        self.bytes.truncate(self.start(self.committed))
    }
}
