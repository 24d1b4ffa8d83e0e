//! The page index, which records the offset of each page so that a single page can be read.
//!
//! Each entry consists of three LEB128 numbers: the page number, the offset of its frame and the
//! length of its frame. The entries are followed by a zero and by the total length of the index in
//! 8 bytes. Readers locate the index from the end of the file.

use crate::error::{LtxError, invalid};
use crate::header::array;
use crate::{BLOCK, FRAME_HEADER_BYTES, PageSize, TRAILER_BYTES};

/// Number of bytes after the index: its length field and the trailer.
const SUFFIX_BYTES: usize = 8 + TRAILER_BYTES;

/// The location of a page in a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Frame {
    /// The page number.
    pub page: u32,
    /// Offset in the file.
    pub offset: u64,
    /// Length of the frame, including its header.
    pub bytes: u64,
}

/// The result of parsing the end of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum IndexTail {
    /// The whole index.
    Frames(Vec<Frame>),
    /// More data is required: the index needs this many bytes from the end of the file.
    Needs(u64),
}

/// Parses the page index from the last bytes of a file.
///
/// # Errors
///
/// Fails if the index is malformed.
pub fn page_index(tail: &[u8]) -> Result<IndexTail, LtxError> {
    let Some(end) = tail.len().checked_sub(SUFFIX_BYTES) else {
        return Ok(IndexTail::Needs(SUFFIX_BYTES as u64));
    };
    let bytes = u64::from_be_bytes(array(&tail[end..]));
    let Some(begin) = usize::try_from(bytes)
        .ok()
        .and_then(|bytes| end.checked_sub(bytes))
    else {
        return Ok(IndexTail::Needs(bytes.saturating_add(SUFFIX_BYTES as u64)));
    };
    let mut rest = &tail[begin..end];
    let mut frames = Vec::new();
    loop {
        let mut number = || leb128(|| rest.split_off_first().copied());
        let page = number()?;
        if page == 0 {
            break;
        }
        let page = u32::try_from(page)
            .map_err(|_| invalid("invalid page index: a page number is out of range"))?;
        let (offset, bytes) = (number()?, number()?);
        frames.push(Frame {
            page,
            offset,
            bytes,
        });
    }
    if !rest.is_empty() {
        return Err(invalid(
            "invalid page index: unexpected data after the last entry",
        ));
    }
    Ok(IndexTail::Frames(frames))
}

/// Decompresses one frame, as located by [`page_index`], into `page`, and returns the page's
/// number.
///
/// The contents are not verified, because only the file as a whole has a checksum.
///
/// # Errors
///
/// Fails if `frame` is not a frame with a valid LZ4 block.
pub fn page_of_frame(frame: &[u8], size: PageSize, page: &mut [u8]) -> Result<u32, LtxError> {
    let Some((frame_header, block)) = frame.split_at_checked(FRAME_HEADER_BYTES + 4) else {
        return Err(LtxError::Short { part: "page frame" });
    };
    let number = u32::from_be_bytes(array(frame_header));
    if u16::from_be_bytes(array(&frame_header[4..])) != BLOCK || page.len() != size.length() {
        return Err(invalid(format!(
            "page {number} is not an LZ4 block for a page of {} bytes",
            page.len()
        )));
    }
    decompress(number, block, page)?;
    Ok(number)
}

/// Decompresses an LZ4 block, which must fill `page` exactly.
pub(crate) fn decompress(number: u32, block: &[u8], page: &mut [u8]) -> Result<(), LtxError> {
    let codec_error = |why: String| LtxError::Packed { page: number, why };
    let bytes = lz4_flex::block::decompress_into(block, page)
        .map_err(|error| codec_error(error.to_string()))?;
    if bytes != page.len() {
        return Err(codec_error(format!(
            "decompressed to {bytes} bytes instead of {}",
            page.len()
        )));
    }
    Ok(())
}

/// Decodes an unsigned LEB128 number of at most 64 bits.
pub(crate) fn leb128(mut next: impl FnMut() -> Option<u8>) -> Result<u64, LtxError> {
    let mut number = 0u64;
    for shift in (0..64).step_by(7) {
        let byte = next().ok_or(LtxError::Short { part: "page index" })?;
        let bits = u64::from(byte & 0x7f);
        if bits << shift >> shift != bits {
            break;
        }
        number |= bits << shift;
        if byte < 0x80 {
            return Ok(number);
        }
    }
    Err(invalid("invalid page index: a number exceeds 64 bits"))
}

/// Appends `number` in LEB128 encoding.
pub(crate) fn put_leb128(mut number: u64, to: &mut Vec<u8>) {
    while number >= 0x80 {
        to.push((number & 0x7f) as u8 | 0x80);
        number >>= 7;
    }
    to.push(number.to_le_bytes()[0]);
}
