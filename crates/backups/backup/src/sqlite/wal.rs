//! Scans SQLite's write-ahead log to find the pages committed after a given position.

use super::checksum::hash_page;
use sqlrep_file_format::wal::{self, Chain, FRAME_HEADER_BYTES};
use sqlrep_ltx::PageSize;
use std::collections::BTreeMap;
use std::fs::File;
use std::io;

/// Size of the WAL header, and thus the offset of the first frame.
pub(super) const WAL_HEADER_BYTES: u64 = wal::HEADER_BYTES as u64;

/// Number of bytes of changed pages after which a scan stops at the next commit. This limits the
/// size of one backup file.
pub(super) const SCAN_BYTES: u64 = 64 << 20;

/// A frame boundary in one WAL cycle (the contents of the WAL between two restarts).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Position {
    pub(super) salts: (u32, u32),
    pub(super) at: u64,
    pub(super) page_size: PageSize,
    chain: Chain,
}

/// The location and hash of a page image in the WAL.
#[derive(Clone, Copy)]
pub(super) struct Frame {
    /// Offset of the image.
    pub(super) at: u64,
    /// Hash of the image when the WAL was scanned.
    pub(super) hash: u64,
}

/// The transactions committed after a position.
pub(super) struct Scan {
    /// Position after the last commit.
    pub(super) end: Position,
    /// Number of pages in the database after the last commit.
    pub(super) pages: u32,
    /// The newest image of each changed page.
    pub(super) frames: BTreeMap<u32, Frame>,
    /// Whether the scan stopped at the size limit, so that more commits may follow.
    pub(super) is_partial: bool,
}

/// Reads until `into` is full or the file ends, and returns the number of bytes read.
pub(super) fn read_at(file: &File, at: u64, into: &mut [u8]) -> io::Result<usize> {
    let mut read = 0;
    while read < into.len() {
        #[cfg(unix)]
        let more = std::os::unix::fs::FileExt::read_at(file, &mut into[read..], at + read as u64);
        #[cfg(windows)]
        let more =
            std::os::windows::fs::FileExt::seek_read(file, &mut into[read..], at + read as u64);
        match more {
            Ok(0) => break,
            Ok(more) => read += more,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(read)
}

impl Position {
    /// Returns the start of the current WAL cycle, or `None` if the WAL is empty or its header is
    /// being written.
    pub(super) fn first(wal: &File) -> io::Result<Option<Self>> {
        let mut header = [0; wal::HEADER_BYTES];
        if read_at(wal, 0, &mut header)? < header.len() {
            return Ok(None);
        }
        Ok(Chain::parse(&header).and_then(|chain| {
            Some(Self {
                salts: chain.salts,
                at: WAL_HEADER_BYTES,
                page_size: PageSize::new(chain.page_size).ok()?,
                chain,
            })
        }))
    }

    fn frame_bytes(&self) -> usize {
        FRAME_HEADER_BYTES + self.page_size.length()
    }

    /// Returns the position at offset `at` in the same cycle, where an earlier run stopped. Returns
    /// `None` if no frame of this cycle ends there.
    pub(super) fn seek(self, wal: &File, at: u64) -> io::Result<Option<Self>> {
        let frames = at
            .checked_sub(WAL_HEADER_BYTES)
            .filter(|bytes| bytes % self.frame_bytes() as u64 == 0);
        if frames.is_none() || at == WAL_HEADER_BYTES {
            return Ok((at == WAL_HEADER_BYTES).then_some(self));
        }
        let mut header = [0; FRAME_HEADER_BYTES];
        let read = read_at(wal, at - self.frame_bytes() as u64, &mut header)?;
        let chain = self.chain.after(&header).filter(|_| read == header.len());
        Ok(chain.map(|chain| Self { at, chain, ..self }))
    }

    /// Returns whether the WAL is unchanged up to this position. SQLite overwrites a transaction
    /// whose sync failed.
    pub(super) fn is_intact(&self, wal: &File) -> io::Result<bool> {
        let first = Self {
            at: WAL_HEADER_BYTES,
            ..*self
        };
        Ok(
            self.at == WAL_HEADER_BYTES
                || first.seek(wal, self.at)?.is_some_and(|now| now == *self),
        )
    }

    /// Returns the size of a WAL that has `frames` frames of this WAL's page size.
    pub(super) fn wal_bytes(self, frames: u32) -> u64 {
        wal::size(self.page_size.length(), frames)
    }

    /// Finds the commits after this position. Returns `None` if there are none. The scan ends
    /// with the commit at which the changed pages reach `bytes_max`.
    pub(super) fn scan(self, wal: &File, bytes_max: u64) -> io::Result<Option<Scan>> {
        self.scan_within(wal, u64::MAX, bytes_max)
    }

    /// Like [`scan`](Self::scan), but stops at offset `until`, which must be the end of a
    /// transaction.
    pub(super) fn scan_until(self, wal: &File, until: u64) -> io::Result<Option<Scan>> {
        self.scan_within(wal, until, SCAN_BYTES)
    }

    fn scan_within(self, wal: &File, until: u64, bytes_max: u64) -> io::Result<Option<Scan>> {
        let mut found = Scan {
            end: self,
            pages: 0,
            frames: BTreeMap::new(),
            is_partial: false,
        };
        let (mut at, mut open) = (self, Vec::new());
        let mut frame = vec![0; self.frame_bytes()];
        while at.at < until && read_at(wal, at.at, &mut frame)? == frame.len() {
            let Some(read) = at.chain.read(&frame) else {
                break;
            };
            let image = Frame {
                at: at.at + FRAME_HEADER_BYTES as u64,
                hash: hash_page(read.page, read.image),
            };
            open.push((read.page, image));
            at.at += frame.len() as u64;
            if read.commit_size > 0 {
                found.frames.extend(open.drain(..));
                (found.pages, found.end) = (read.commit_size, at);
                found.is_partial = (found.frames.len() * read.image.len()) as u64 >= bytes_max;
                if found.is_partial {
                    break;
                }
            }
        }
        found
            .frames
            .retain(|page, _| (1..=found.pages).contains(page));
        Ok((found.pages > 0).then_some(found))
    }
}
