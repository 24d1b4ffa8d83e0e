//! Parses SQLite's write-ahead log to find the pages committed after a given position.
//!
//! SQLite documents the format in "Database File Format": a 32-byte header with two salts, followed
//! by frames that each consist of a 24-byte header and a page. Each frame's checksum covers all
//! earlier frames, which distinguishes current frames from those written before the last WAL
//! restart.

use super::checksum::hash_page;
use sqlrep_ltx::PageSize;
use std::collections::BTreeMap;
use std::fs::File;
use std::io;

/// Size of the WAL header, and thus the offset of the first frame.
pub(super) const WAL_HEADER_BYTES: u64 = 32;

/// Size of the header that precedes the page in each frame.
const FRAME_HEADER_BYTES: usize = 24;

/// Number of bytes of changed pages after which a scan stops at the next commit. This limits the
/// size of one backup file.
pub(super) const SCAN_BYTES: u64 = 64 << 20;

/// A frame boundary in one WAL cycle (the contents of the WAL between two restarts).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Position {
    pub(super) salts: (u32, u32),
    pub(super) at: u64,
    pub(super) page_size: PageSize,
    /// Cumulative checksum up to this position.
    sums: (u32, u32),
    /// Whether the checksum reads words as big-endian.
    is_big_endian: bool,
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

fn number(bytes: &[u8], at: usize) -> u32 {
    let mut number = [0; 4];
    number.copy_from_slice(&bytes[at..at + 4]);
    u32::from_be_bytes(number)
}

/// Computes SQLite's WAL checksum over pairs of 32-bit words, in the byte order that the WAL header
/// specifies.
fn sum(mut sums: (u32, u32), is_big_endian: bool, bytes: &[u8]) -> (u32, u32) {
    let (pairs, _) = bytes.as_chunks::<8>();
    for &[a, b, c, d, e, f, g, h] in pairs {
        let (one, other) = ([a, b, c, d], [e, f, g, h]);
        let (one, other) = if is_big_endian {
            (u32::from_be_bytes(one), u32::from_be_bytes(other))
        } else {
            (u32::from_le_bytes(one), u32::from_le_bytes(other))
        };
        sums.0 = sums.0.wrapping_add(one).wrapping_add(sums.1);
        sums.1 = sums.1.wrapping_add(other).wrapping_add(sums.0);
    }
    sums
}

impl Position {
    /// Returns the start of the current WAL cycle, or `None` if the WAL is empty or its header is
    /// being written.
    pub(super) fn first(wal: &File) -> io::Result<Option<Self>> {
        let mut header = [0; 32];
        if read_at(wal, 0, &mut header)? < header.len() {
            return Ok(None);
        }
        let is_big_endian = match number(&header, 0) {
            0x377f_0682 => false,
            0x377f_0683 => true,
            _ => return Ok(None),
        };
        let sums = sum((0, 0), is_big_endian, &header[..24]);
        let Ok(page_size) = PageSize::new(number(&header, 8)) else {
            return Ok(None);
        };
        let is_whole = sums == (number(&header, 24), number(&header, 28));
        Ok(is_whole.then_some(Self {
            salts: (number(&header, 16), number(&header, 20)),
            at: WAL_HEADER_BYTES,
            page_size,
            sums,
            is_big_endian,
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
        let is_there =
            read == header.len() && (number(&header, 8), number(&header, 12)) == self.salts;
        let sums = (number(&header, 16), number(&header, 20));
        Ok(is_there.then_some(Self { at, sums, ..self }))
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
        WAL_HEADER_BYTES + u64::from(frames) * self.frame_bytes() as u64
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
            let (header, page) = frame.split_at(FRAME_HEADER_BYTES);
            at.sums = sum(
                sum(at.sums, at.is_big_endian, &header[..8]),
                at.is_big_endian,
                page,
            );
            let salts = (number(header, 8), number(header, 12));
            if salts != at.salts || at.sums != (number(header, 16), number(header, 20)) {
                break;
            }
            let image = Frame {
                at: at.at + FRAME_HEADER_BYTES as u64,
                hash: hash_page(number(header, 0), page),
            };
            open.push((number(header, 0), image));
            at.at += frame.len() as u64;
            let pages = number(header, 4);
            if pages > 0 {
                found.frames.extend(open.drain(..));
                (found.pages, found.end) = (pages, at);
                found.is_partial = (found.frames.len() * page.len()) as u64 >= bytes_max;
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
