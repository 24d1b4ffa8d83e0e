//! The write-ahead log (WAL): a header, followed by frames that each hold one page.
//!
//! A frame repeats the header's salts, and its checksum covers the header and all earlier frames.
//! This distinguishes current frames from those written before the last restart of the WAL.

use crate::page::{is_page_size, set_u32, u32_at};

pub const HEADER_BYTES: usize = 32;
pub const FRAME_HEADER_BYTES: usize = 24;

/// The lowest bit is added if checksums read big-endian words.
const MAGIC: u32 = 0x377f_0682;
/// The only format version of the WAL and its index.
pub(crate) const VERSION: u32 = 3_007_000;
pub(crate) const IS_HOST_BIG_ENDIAN: bool = cfg!(target_endian = "big");

/// Returns the size of a WAL that has `frames` frames.
pub fn size(page_bytes: usize, frames: u32) -> u64 {
    HEADER_BYTES as u64 + u64::from(frames) * (FRAME_HEADER_BYTES + page_bytes) as u64
}

/// The content of a frame.
#[non_exhaustive]
pub struct Frame<'a> {
    pub page: u32,
    /// The number of pages in the database if this frame commits a transaction, and otherwise 0.
    pub commit_size: u32,
    pub image: &'a [u8],
}

/// The state after the header or a frame, on which the next frame depends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Chain {
    pub page_size: u32,
    pub salts: (u32, u32),
    pub(crate) sums: (u32, u32),
    pub(crate) is_big_endian: bool,
}

impl Chain {
    /// Parses a WAL header. Returns `None` if it is invalid or torn.
    pub fn parse(header: &[u8; HEADER_BYTES]) -> Option<Self> {
        let chain = Self::unchecked(header);
        let is_valid = u32_at(header, 0) & !1 == MAGIC && is_page_size(chain.page_size);
        (is_valid && chain.sums == pair_at(header, 24)).then_some(chain)
    }

    /// Starts a new WAL, and returns its header too.
    pub fn start(page_size: u32, salts: [u8; 8]) -> (Self, [u8; HEADER_BYTES]) {
        let mut header = [0; HEADER_BYTES];
        set_u32(&mut header, 0, MAGIC | u32::from(IS_HOST_BIG_ENDIAN));
        set_pair(&mut header, 4, (VERSION, page_size));
        header[16..24].copy_from_slice(&salts);
        let chain = Self::unchecked(&header);
        set_pair(&mut header, 24, chain.sums);
        (chain, header)
    }

    fn unchecked(header: &[u8; HEADER_BYTES]) -> Self {
        let is_big_endian = u32_at(header, 0) & 1 == 1;
        Self {
            page_size: u32_at(header, 8),
            salts: pair_at(header, 16),
            sums: checksum((0, 0), is_big_endian, &header[..24]),
            is_big_endian,
        }
    }

    /// Returns the state after any frame that has this WAL's salts, and trusts its checksum.
    pub fn after(self, frame_header: &[u8]) -> Option<Self> {
        let sums = pair_at(frame_header, 16);
        (pair_at(frame_header, 8) == self.salts).then_some(Self { sums, ..self })
    }

    /// Advances past `frame` if it is a valid next frame.
    pub fn read<'a>(&mut self, frame: &'a [u8]) -> Option<Frame<'a>> {
        let (header, image) = frame.split_at(FRAME_HEADER_BYTES);
        let next = self.after(header);
        *self = next.filter(|next| next.sums == self.sums_with(header, image))?;
        Some(Frame {
            page: u32_at(header, 0),
            commit_size: u32_at(header, 4),
            image,
        })
    }

    /// Advances past a new frame, and returns the header that precedes `image`.
    pub fn append(
        &mut self,
        page: u32,
        commit_size: u32,
        image: &[u8],
    ) -> [u8; FRAME_HEADER_BYTES] {
        let mut header = [0; FRAME_HEADER_BYTES];
        set_pair(&mut header, 0, (page, commit_size));
        set_pair(&mut header, 8, self.salts);
        self.sums = self.sums_with(&header, image);
        set_pair(&mut header, 16, self.sums);
        header
    }

    fn sums_with(&self, frame_header: &[u8], image: &[u8]) -> (u32, u32) {
        let sums = checksum(self.sums, self.is_big_endian, &frame_header[..8]);
        checksum(sums, self.is_big_endian, image)
    }
}

pub(crate) fn pair_at(bytes: &[u8], at: usize) -> (u32, u32) {
    (u32_at(bytes, at), u32_at(bytes, at + 4))
}

pub(crate) fn set_pair(bytes: &mut [u8], at: usize, pair: (u32, u32)) {
    set_u32(bytes, at, pair.0);
    set_u32(bytes, at + 4, pair.1);
}

/// Continues the checksum `sums` over pairs of 32-bit words.
pub(crate) fn checksum(mut sums: (u32, u32), is_big_endian: bool, bytes: &[u8]) -> (u32, u32) {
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
