//! Validates the database header that a transaction has written
//! (<https://sqlite.org/fileformat2.html>, section 1.3).
//!
//! A header with other values would make the database unreadable for the nodes or for other
//! applications, or would leave outdated pages in their caches.

use sqlrep_file_format::header::{
    CHANGE_COUNTER, FORMAT_VERSIONS, FREELIST_COUNT, FREELIST_TRUNK, MAGIC, PAGE_COUNT,
    PAYLOAD_FRACTIONS, RESERVED_BYTES, SCHEMA_FORMAT, TEXT_ENCODING, VERSION_VALID_FOR, page_size,
};
use sqlrep_file_format::page::u32_at;
use sqlrep_store::PageCount;

/// Checks the new image of page 1. `old` is the previous image, unless the database was empty.
pub(super) fn check(new: &[u8], old: Option<&[u8]>, count: PageCount) -> Result<(), String> {
    if !new.starts_with(MAGIC) {
        return Err("page 1 doesn't start with a SQLite header".to_owned());
    }
    let page_bytes = page_size(new) as usize;
    if page_bytes != new.len() {
        let ours = new.len();
        return Err(format!(
            "the page size can't change from {ours} to {page_bytes}"
        ));
    }
    let field = |offset| u32_at(new, offset);
    let byte = |offset: usize| u32::from(new[offset]);
    let only = |value| value..=value;
    let counter = old.map_or(0, |old| u32_at(old, CHANGE_COUNTER));
    let counter = counter.wrapping_add(1);
    let reserved = only(old.map_or(0, |old| old[RESERVED_BYTES]).into());
    let fractions = field(RESERVED_BYTES) & 0x00ff_ffff;
    let valid_for = field(VERSION_VALID_FOR);
    for (name, found, allowed) in [
        ("write version", byte(FORMAT_VERSIONS.start), 1..=1),
        ("read version", byte(FORMAT_VERSIONS.start + 1), 1..=1),
        ("number of reserved bytes", byte(RESERVED_BYTES), reserved),
        ("payload fraction field", fractions, only(PAYLOAD_FRACTIONS)),
        ("change counter", field(CHANGE_COUNTER), only(counter)),
        ("database size", field(PAGE_COUNT), only(count.0)),
        ("first freelist page", field(FREELIST_TRUNK), 0..=count.0),
        ("freelist size", field(FREELIST_COUNT), 0..=count.0),
        ("schema format", field(SCHEMA_FORMAT), 0..=4),
        ("version-valid-for number", valid_for, only(counter)),
    ] {
        if !allowed.contains(&found) {
            let expected = match allowed.into_inner() {
                (min, max) if min == max => max.to_string(),
                (_, max) => format!("at most {max}"),
            };
            return Err(format!(
                "the {name} in the header is {found}, expected {expected}"
            ));
        }
    }
    // The encoding is 0 until the first table is created.
    match field(TEXT_ENCODING) {
        0 | 1 => Ok(()),
        _ => Err("the text encoding must be UTF-8".to_owned()),
    }
}
