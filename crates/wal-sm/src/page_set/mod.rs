//! Page sets, the payload of a page mode entry: the pages that its transactions changed, each
//! encoded as a delta against an explicit base.
//!
//! | size | field |
//! | ---: | --- |
//! | 1 | format version, 1 |
//! | 1 | encoding of the changes, 0 to 2 (see the `encoding` module) |
//! | 1 | base-2 logarithm of the page size: 9 to 16 |
//! | varint | number of this part, starting at 1 |
//! | varint | total number of parts |
//! | 1 | 1 if a predecessor follows, otherwise 0 |
//! | 4 varints | the predecessor: term, node, epoch, sequence |
//! | 4 varints | this set: the term in which it was created, node, epoch, sequence |
//! | 8 | database checksum before the set |
//! | 8 | database checksum after the set |
//! | varint | number of pages in the database after the set |
//! | varint | number of changes in this part |
//! | n | the changes, in ascending page order |
//! | 8 | xxh3 of all preceding bytes |
//!
//! Varints are defined in the `bytes` module. An encoded part is at most [`PART_BYTES_MAX`] long,
//! and its decoded images total at most [`PART_IMAGE_BYTES_MAX`], however well they compress. This
//! bounds the memory needed to decode a part, and guarantees that incompressible pages still fit.
//! [`encode`] splits larger sets. All parts have the same header except for the part number, each
//! page is in exactly one part, and parts are in ascending page order.
//!
//! **Invariant.** The set states the base of each page explicitly: the previous image, zeros or
//! none. A page that was truncated and recreated within one set has zeros as its base, even though
//! the database had an image of it before the set.

mod apply;
pub(crate) mod bytes;
mod change;
mod donors;
mod encoding;
mod read;
mod runs;
mod types;
mod write;

pub use apply::{AppliedPageSet, PageSetApplier, PageSource, apply};
pub use change::PageChange;
pub use types::{
    Base, NewPage, PART_BYTES_MAX, PART_IMAGE_BYTES_MAX, PageSetHeader, Part, PreviousImage,
};
pub use write::ENCODE_BYTES_MAX;

use crate::error::malformed;
use crate::{PageModeError, Tail};
use bytes::{Reader, put_length, put_varint};
use encoding::Encoding;
use sqlrep_core::{NodeId, Term};
use sqlrep_store::{Checksum, Image, PageCount, PageNumber, PageSize};
use std::collections::BTreeMap;
use types::page_bytes;
use xxhash_rust::xxh3::xxh3_64;

const FORMAT: u8 = 1;
const HASH_BYTES: usize = 8;

/// A decoded page set, or one part of it. It is well-formed, and its pages lie within the database
/// size that it declares. The caller must then check that it continues the tail ([`Tail::accepts`])
/// and matches the database ([`PageSetApplier`]), in that order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PageSet {
    header: PageSetHeader,
    part: Part,
    changes: Vec<PageChange>,
}

impl PageSet {
    /// Returns the header.
    #[must_use]
    pub fn header(&self) -> &PageSetHeader {
        &self.header
    }

    /// Returns the term in which the leader created the set.
    #[must_use]
    pub fn made_in(&self) -> Term {
        self.header.tail.term
    }

    /// Returns the position of this part within the set.
    #[must_use]
    pub fn part(&self) -> Part {
        self.part
    }

    /// Returns the changes in ascending page order.
    #[must_use]
    pub fn changes(&self) -> &[PageChange] {
        &self.changes
    }

    /// Decodes only the header and part number. The node that created the set needs nothing else
    /// from it.
    ///
    /// # Errors
    ///
    /// See [`decode`](Self::decode).
    pub fn decode_header(set: &[u8]) -> Result<(PageSetHeader, Part), PageModeError> {
        let mut reader = Reader::new(verify_hash(set)?);
        check_format(reader.byte()?)?;
        Encoding::of(reader.byte()?)?;
        take_header(&mut reader)
    }

    /// Decodes a part produced by [`encode`] on any node. Allocations are bounded by the changes
    /// actually present: at most [`PART_IMAGE_BYTES_MAX`] worth of pages, and at most
    /// [`PART_BYTES_MAX`] of decompressed runs.
    ///
    /// # Errors
    ///
    /// Returns [`PageModeError::Malformed`] if the input is invalid or was written by a newer
    /// release.
    pub fn decode(set: &Image) -> Result<Self, PageModeError> {
        let mut reader = Reader::new(verify_hash(set)?);
        check_format(reader.byte()?)?;
        let encoding = Encoding::of(reader.byte()?)?;
        let (header, part) = take_header(&mut reader)?;
        let changes = reader.length(pages_max(header.page_size))?;
        let body = set.slice_ref(reader.rest());
        let changes = read::decode(encoding, &header, changes, body)?;
        Ok(Self {
            header,
            part,
            changes,
        })
    }
}

fn check_format(format: u8) -> Result<(), PageModeError> {
    if format == FORMAT {
        Ok(())
    } else {
        Err(malformed(format!(
            "unsupported format {format}; this release reads {FORMAT}"
        )))
    }
}

/// Verifies the trailing hash and returns the bytes before it.
fn verify_hash(set: &[u8]) -> Result<&[u8], PageModeError> {
    if set.len() > PART_BYTES_MAX {
        return Err(malformed(format!(
            "part of {} bytes exceeds the limit of {PART_BYTES_MAX}",
            set.len()
        )));
    }
    let (bytes, hash) = set
        .split_last_chunk::<HASH_BYTES>()
        .ok_or_else(|| malformed("unexpected end of input"))?;
    if xxh3_64(bytes) == u64::from_le_bytes(*hash) {
        Ok(bytes)
    } else {
        Err(malformed("hash mismatch"))
    }
}

/// Returns the maximum number of pages in one part.
fn pages_max(size: PageSize) -> usize {
    PART_IMAGE_BYTES_MAX / page_bytes(size)
}

fn take_header(reader: &mut Reader<'_>) -> Result<(PageSetHeader, Part), PageModeError> {
    let size = reader.byte()?;
    let page_size = 1u32.checked_shl(u32::from(size)).and_then(PageSize::new);
    let page_size = page_size.ok_or_else(|| malformed(format!("invalid page size 2^{size}")))?;
    let (number, of) = (reader.small()?, reader.small()?);
    if number == 0 || number > of {
        return Err(malformed(format!("invalid part {number} of {of}")));
    }
    let predecessor = match reader.byte()? {
        0 => None,
        1 => Some(take_tail(reader)?),
        other => return Err(malformed(format!("invalid predecessor flag {other}"))),
    };
    let header = PageSetHeader {
        predecessor,
        tail: take_tail(reader)?,
        page_size,
        base: Checksum(reader.fixed()?),
        post: Checksum(reader.fixed()?),
        count: PageCount(reader.small()?),
    };
    Ok((header, Part { number, of }))
}

fn take_tail(reader: &mut Reader<'_>) -> Result<Tail, PageModeError> {
    let range = |error: sqlrep_core::OutOfRange| malformed(error.to_string());
    Ok(Tail {
        term: Term::try_from(reader.number()?).map_err(range)?,
        node: NodeId::try_from(reader.number()?).map_err(range)?,
        epoch: reader.number()?,
        sequence: reader.number()?,
    })
}

fn put_header(out: &mut Vec<u8>, encoding: Encoding, header: &PageSetHeader, part: Part) {
    let size = header.page_size.bytes().ilog2();
    out.extend([FORMAT, encoding.id(), size.to_le_bytes()[0]]);
    put_varint(out, part.number.into());
    put_varint(out, part.of.into());
    out.push(u8::from(header.predecessor.is_some()));
    for tail in header.predecessor.iter().chain([&header.tail]) {
        let numbers = [tail.term.0, tail.node.into(), tail.epoch, tail.sequence];
        numbers
            .into_iter()
            .for_each(|number| put_varint(out, number));
    }
    out.extend(header.base.0.to_le_bytes());
    out.extend(header.post.0.to_le_bytes());
    put_varint(out, header.count.0.into());
}

/// Encodes a page set and returns one entry payload per part, in order. There is a single part if
/// the images total at most [`PART_IMAGE_BYTES_MAX`]. Each part uses the shortest encoding that can
/// be tried within [`ENCODE_BYTES_MAX`]. The output is deterministic.
///
/// # Panics
///
/// Panics if an image is not exactly one page long, or if a page is beyond the end of the database
/// or is the lock page. No transaction changes such a page.
#[must_use]
pub fn encode(header: &PageSetHeader, pages: &BTreeMap<PageNumber, NewPage>) -> Vec<Image> {
    let pages: Vec<(PageNumber, &NewPage)> = pages.iter().map(|(page, new)| (*page, new)).collect();
    let parts = parts(&pages, header.page_size, PART_IMAGE_BYTES_MAX);
    let part = |(part, pages): (Part, &[_])| encode_part(header, part, pages);
    parts.into_iter().map(part).collect()
}

/// Splits `pages` into parts that each hold at most `image_bytes_max` bytes of images, but at least
/// one page. Returns a single empty part if there are no pages.
pub(crate) fn parts<T>(pages: &[T], size: PageSize, image_bytes_max: usize) -> Vec<(Part, &[T])> {
    assert!(
        image_bytes_max <= PART_IMAGE_BYTES_MAX,
        "parts must not exceed the limit that decoders enforce"
    );
    let pages_max = (image_bytes_max / page_bytes(size)).max(1);
    let mut parts: Vec<&[T]> = pages.chunks(pages_max).collect();
    if parts.is_empty() {
        parts.push(&[]);
    }
    let of = u32::try_from(parts.len()).expect("the number of parts fits in 32 bits");
    let numbered = (1..).zip(parts);
    numbered
        .map(|(number, pages)| (Part { number, of }, pages))
        .collect()
}

fn check(header: &PageSetHeader, page: PageNumber, change: &NewPage) {
    assert!(
        header.count.contains(page) && page != header.page_size.lock_page(),
        "page {page} is beyond the database or is the lock page"
    );
    let old = match &change.old {
        PreviousImage::Image(image) => Some(image),
        PreviousImage::Zeros | PreviousImage::Unknown => None,
    };
    for image in old.into_iter().chain([&change.new]) {
        assert_eq!(
            image.len(),
            page_bytes(header.page_size),
            "an image must be exactly one page long"
        );
    }
}

/// Encodes one part as an entry payload. Panics under the same conditions as [`encode`].
pub(crate) fn encode_part(
    header: &PageSetHeader,
    part: Part,
    pages: &[(PageNumber, &NewPage)],
) -> Image {
    for (page, change) in pages {
        check(header, *page, change);
    }
    let (encoding, changes) = write::encode(page_bytes(header.page_size), pages);
    let mut out = Vec::with_capacity(128 + changes.len());
    put_header(&mut out, encoding, header, part);
    put_length(&mut out, pages.len());
    out.extend(changes);
    let hash = xxh3_64(&out);
    out.extend(hash.to_le_bytes());
    assert!(
        out.len() <= PART_BYTES_MAX,
        "the encoded part exceeds its uncompressed size limit"
    );
    out.into()
}

#[cfg(test)]
mod tests;
