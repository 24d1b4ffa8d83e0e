//! Decodes a record that is too large for an event, without holding it in memory.
//!
//! Such a row must still be compared, because it may only have moved, or lost its large column.
//! Its large values are therefore replaced with their digests, in the form of partial blobs.

use crate::error::{Result, corrupt};
use crate::file::File;
use crate::record::take_value;
use ring::digest::{Context, SHA256};
use sqlrep_changes::Value;
use sqlrep_file_format::btree::Cell;
use sqlrep_file_format::page::next_page;
use sqlrep_file_format::record::{Encoding, VARINT_BYTES_MAX, stored_bytes, take_varint};

/// Shorter values are always kept, because they may have to be compared with a column's default.
const DIGESTED_BYTES_MIN: usize = 4096;

/// Returns whether a value stands for one that was too large. The table must not hold vectors.
pub(crate) fn is_digest(value: &Value) -> bool {
    matches!(value, Value::PartialBlob { .. })
}

/// Decodes at most `fields_max` fields, with a digest for each value above `bytes_max`.
///
/// With `is_cumulative`, the preceding values count too. Equal rows then have equal results only if
/// their fields are in the same order.
pub(crate) fn decode(
    cell: &Cell<'_>,
    file: &File<'_>,
    fields_max: usize,
    bytes_max: usize,
    is_cumulative: bool,
) -> Result<Vec<Value>> {
    let malformed = || corrupt("a record is malformed");
    let header_bytes = take_varint(&mut { cell.local }).and_then(|bytes| bytes.try_into().ok());
    let header_bytes: usize = header_bytes.ok_or_else(malformed)?;
    let mut payload = Payload::new(cell, file);
    let header = payload.take(header_bytes.min((1 + fields_max) * VARINT_BYTES_MAX))?;
    payload.read(header_bytes - header.len(), |_| {})?;
    let mut types = &header[..];
    take_varint(&mut types).ok_or_else(malformed)?;

    let (mut values, mut total) = (Vec::new(), 0_usize);
    while !types.is_empty() && values.len() < fields_max {
        let serial_type = take_varint(&mut types).ok_or_else(malformed)?;
        let length = stored_bytes(serial_type).ok_or_else(malformed)?;
        if length >= DIGESTED_BYTES_MIN {
            // Text can shrink to half its size when it is converted to UTF-8.
            let may_shrink = serial_type % 2 == 1 && file.encoding != Encoding::Utf8;
            let size = if may_shrink { length / 2 } else { length };
            total = total.saturating_add(size);
            if size > bytes_max || (is_cumulative && total > bytes_max) {
                values.push(payload.digest(serial_type, length)?);
                continue;
            }
        }
        let value = take_value(serial_type, &mut &payload.take(length)?[..], file.encoding);
        values.push(value.ok_or_else(malformed)?);
    }
    Ok(values)
}

/// Reads the payload of a cell one page at a time.
struct Payload<'a> {
    file: &'a File<'a>,
    /// The current page's part of the payload, of which `offset` bytes have been read.
    part: Vec<u8>,
    offset: usize,
    next_page: u32,
    bytes_left: usize,
}

impl<'a> Payload<'a> {
    fn new(cell: &Cell<'_>, file: &'a File<'a>) -> Self {
        Self {
            file,
            part: cell.local.to_vec(),
            offset: 0,
            next_page: cell.overflow.unwrap_or(0),
            bytes_left: cell.payload_bytes,
        }
    }

    fn read(&mut self, mut length: usize, mut consume: impl FnMut(&[u8])) -> Result<()> {
        let left = self.bytes_left.checked_sub(length);
        self.bytes_left = left.ok_or_else(|| corrupt("a value is longer than its record"))?;
        while length > 0 {
            if self.offset == self.part.len() {
                self.file.visit(1)?;
                let page = self.file.read(self.next_page)?;
                page[4..self.file.usable].clone_into(&mut self.part);
                (self.offset, self.next_page) = (0, next_page(&page));
            }
            let count = length.min(self.part.len() - self.offset);
            consume(&self.part[self.offset..][..count]);
            self.offset += count;
            length -= count;
        }
        Ok(())
    }

    fn take(&mut self, length: usize) -> Result<Vec<u8>> {
        let mut bytes = Vec::with_capacity(length);
        self.read(length, |part| bytes.extend_from_slice(part))?;
        Ok(bytes)
    }

    /// The hash is cryptographic, so that a crafted value can't hide a change.
    fn digest(&mut self, serial_type: u64, length: usize) -> Result<Value> {
        let mut hash = Context::new(&SHA256);
        hash.update(&serial_type.to_be_bytes());
        self.read(length, |part| hash.update(part))?;
        let digest = hash.finish().as_ref().to_vec();
        Ok(Value::PartialBlob {
            length: digest.len(),
            ranges: vec![(0, digest)],
        })
    }
}
