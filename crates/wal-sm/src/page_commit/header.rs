//! Validates the database header that a transaction has written
//! (<https://sqlite.org/fileformat2.html>, section 1.3).
//!
//! A header with other values would make the database unreadable for the nodes or for other
//! applications, or would leave outdated pages in their caches.

use sqlrep_store::PageCount;

/// Size of the database header at the start of page 1.
pub(super) const HEADER_BYTES: usize = 100;

const MAGIC: &[u8] = b"SQLite format 3\0";

fn field(page: &[u8], offset: usize) -> u32 {
    u32::from_be_bytes([0, 1, 2, 3].map(|byte| page[offset + byte]))
}

/// Returns the number that SQLite increments when the schema changes.
pub(super) fn schema_cookie(page: &[u8]) -> u32 {
    field(page, 40)
}

/// Returns the size of the database in pages.
pub(super) fn page_count(page: &[u8]) -> u32 {
    field(page, 28)
}

/// Returns the number of bytes at the end of each page that b-trees don't use.
pub(super) fn reserved_bytes(page: &[u8]) -> usize {
    page[20].into()
}

/// Checks the new image of page 1. `old` is the previous image, unless the database was empty.
pub(super) fn check(new: &[u8], old: Option<&[u8]>, count: PageCount) -> Result<(), String> {
    if !new.starts_with(MAGIC) {
        return Err("page 1 doesn't start with a SQLite header".to_owned());
    }
    // The two bytes hold bits 8 to 23 of the size, in little-endian order.
    let page_bytes = usize::from(new[16]) << 8 | usize::from(new[17]) << 16;
    if page_bytes != new.len() {
        let ours = new.len();
        return Err(format!(
            "the page size can't change from {ours} to {page_bytes}"
        ));
    }
    let counter = old.map_or(0, |old| field(old, 24)).wrapping_add(1);
    let reserved = old.map_or(0, |old| old[20]).into();
    let fractions = field(new, 20) & 0x00ff_ffff;
    for (name, found, allowed) in [
        ("write version", new[18].into(), 1..=1),
        ("read version", new[19].into(), 1..=1),
        (
            "number of reserved bytes",
            new[20].into(),
            reserved..=reserved,
        ),
        ("payload fraction field", fractions, 0x40_2020..=0x40_2020),
        ("change counter", field(new, 24), counter..=counter),
        ("database size", page_count(new), count.0..=count.0),
        ("first freelist page", field(new, 32), 0..=count.0),
        ("freelist size", field(new, 36), 0..=count.0),
        ("schema format", field(new, 44), 0..=4),
        (
            "version-valid-for number",
            field(new, 92),
            counter..=counter,
        ),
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
    match field(new, 56) {
        0 | 1 => Ok(()),
        _ => Err("the text encoding must be UTF-8".to_owned()),
    }
}
