//! The database header at the start of page 1. A constant that is named after a field is the offset
//! of that field, which is a 32-bit integer unless stated otherwise.

use crate::page::u32_at;
use std::ops::Range;

/// Size of the header.
pub const HEADER_BYTES: usize = 100;
/// The first bytes of every database.
pub const MAGIC: &[u8] = b"SQLite format 3\0";
/// The write version and the read version: 1 with a rollback journal, and 2 in WAL mode.
pub const FORMAT_VERSIONS: Range<usize> = 18..20;
/// One byte with the unused space at the end of each page, followed by the payload fractions.
pub const RESERVED_BYTES: usize = 20;
/// The only valid value of the three payload fractions.
pub const PAYLOAD_FRACTIONS: u32 = 0x40_2020;
pub const CHANGE_COUNTER: usize = 24;
pub const PAGE_COUNT: usize = 28;
pub const FREELIST_TRUNK: usize = 32;
pub const FREELIST_COUNT: usize = 36;
pub const SCHEMA_COOKIE: usize = 40;
pub const SCHEMA_FORMAT: usize = 44;
/// The field is 0 without `auto_vacuum`.
pub const LARGEST_ROOT: usize = 52;
pub const TEXT_ENCODING: usize = 56;
pub const VERSION_VALID_FOR: usize = 92;
pub const SQLITE_VERSION: usize = 96;

/// Returns the declared page size, which may be invalid. It is 0 if `header` is too short.
pub fn page_size(header: &[u8]) -> u32 {
    let field = header.get(16..).and_then(<[u8]>::first_chunk);
    field.map_or(0, |field| decode_page_size(u16::from_be_bytes(*field)))
}

pub fn set_page_size(header: &mut [u8], bytes: u32) {
    header[16..18].copy_from_slice(&encode_page_size(bytes).to_be_bytes());
}

pub(crate) fn decode_page_size(field: u16) -> u32 {
    if field == 1 { 65_536 } else { field.into() }
}

pub(crate) fn encode_page_size(bytes: u32) -> u16 {
    bytes.try_into().unwrap_or(1)
}

/// Returns the size of a page without its reserved bytes.
pub fn usable_bytes(page_one: &[u8]) -> usize {
    page_one.len() - usize::from(page_one[RESERVED_BYTES])
}

pub fn is_in_wal_mode(header: &[u8]) -> bool {
    header[FORMAT_VERSIONS] == [2, 2]
}

/// Returns the number of pages, unless the last writer was too old to update it.
pub fn valid_page_count(header: &[u8]) -> Option<u32> {
    let is_current = u32_at(header, CHANGE_COUNTER) == u32_at(header, VERSION_VALID_FOR);
    Some(u32_at(header, PAGE_COUNT)).filter(|count| *count > 0 && is_current)
}
