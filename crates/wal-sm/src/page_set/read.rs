//! Decodes the changes of a part. The input is untrusted, and allocations are bounded by its size.

use super::bytes::Reader;
use super::donors::{DONORS_MAX, Donors};
use super::encoding::{Delta, Encoding, PageNumberCodec, check_decompressed};
use super::runs::Runs;
use super::{Base, PART_BYTES_MAX, PageChange, PageSetHeader, page_bytes};
use crate::PageModeError;
use crate::error::malformed;
use lz4_flex::block::decompress_into;
use sqlrep_store::{Image, PageNumber};

/// Maximum expansion ratio of LZ4 decompression.
const LZ4_GROWTH_MAX: usize = 255;

/// Decodes the changes of a part.
pub(super) fn decode(
    encoding: Encoding,
    header: &PageSetHeader,
    changes: usize,
    body: Image,
) -> Result<Vec<PageChange>, PageModeError> {
    let body = match encoding {
        Encoding::CompressedRuns => decompress(&body)?,
        Encoding::Runs | Encoding::Blocks => body,
    };
    let delta = match encoding {
        Encoding::Blocks => take_block,
        Encoding::Runs | Encoding::CompressedRuns => take_runs,
    };
    if changes > body.len() {
        return Err(malformed(format!(
            "cannot fit {changes} changes in {} bytes",
            body.len()
        )));
    }
    let mut list = Vec::with_capacity(changes);
    let mut reader = Reader::new(&body);
    let mut page_numbers = PageNumberCodec::default();
    for _ in 0..changes {
        let (page, base) = page_numbers.take(&mut reader)?;
        if !header.count.contains(page) || page == header.page_size.lock_page() {
            return Err(malformed(format!(
                "invalid page {page} in a database of {} pages",
                header.count.0
            )));
        }
        let delta = delta(&mut reader, &body, base, page_bytes(header.page_size))?;
        list.push(PageChange { page, base, delta });
    }
    if reader.rest().is_empty() {
        Ok(list)
    } else {
        Err(malformed("trailing bytes after the last change"))
    }
}

fn decompress(body: &[u8]) -> Result<Image, PageModeError> {
    let mut reader = Reader::new(body);
    let length = reader.length(PART_BYTES_MAX)?;
    let block = reader.rest();
    if length > block.len().saturating_mul(LZ4_GROWTH_MAX) {
        return Err(malformed(format!(
            "cannot fit {length} bytes in a block of {} compressed bytes",
            block.len()
        )));
    }
    let mut runs = vec![0; length];
    check_decompressed(decompress_into(block, &mut runs), length)?;
    Ok(runs.into())
}

fn take_runs(
    reader: &mut Reader<'_>,
    body: &Image,
    base: Base,
    page_bytes: usize,
) -> Result<Delta, PageModeError> {
    if base == Base::Whole {
        return Ok(Delta::Image(body.slice_ref(reader.bytes(page_bytes)?)));
    }
    let from = reader.rest();
    Runs::new(reader, page_bytes).skip()?;
    let length = from.len() - reader.rest().len();
    Ok(Delta::Runs(body.slice_ref(&from[..length])))
}

fn take_block(
    reader: &mut Reader<'_>,
    body: &Image,
    base: Base,
    page_bytes: usize,
) -> Result<Delta, PageModeError> {
    let both = reader.length(page_bytes << 2 | DONORS_MAX)?;
    let (length, count) = (both >> 2, both & 3);
    let mut donors = Donors::default();
    for donor in donors.iter_mut().take(count) {
        let page = PageNumber::new(reader.small()?);
        *donor = Some(page.ok_or_else(|| malformed("invalid donor page 0"))?);
    }
    if (length == 0 || length == page_bytes) && count > 0 {
        return Err(malformed("uncompressed change has donors"));
    }
    match (length, base) {
        (0, Base::Whole) => Err(malformed("whole-image change is empty")),
        (0, _) => take_runs(reader, body, base, page_bytes),
        _ => {
            let block = body.slice_ref(reader.bytes(length)?);
            let is_image = length == page_bytes;
            Ok(if is_image {
                Delta::Image(block)
            } else {
                Delta::Block { block, donors }
            })
        }
    }
}
