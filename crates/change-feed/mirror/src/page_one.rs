//! Page 1 of a mirror. It equals page 1 of the database, except for the header fields that readers
//! need in WAL mode.

use sqlrep_file_format::header;
use sqlrep_file_format::page::{set_u32, u32_at};

/// Returns the schema cookie stored in page 1.
pub(crate) fn cookie(image: &[u8]) -> u32 {
    u32_at(image, header::SCHEMA_COOKIE)
}

/// Converts page 1 of the database into page 1 of the mirror.
pub(crate) fn adapt(image: &mut [u8], pages: u32, cookie: u32) {
    image[header::FORMAT_VERSIONS].fill(2);
    set_u32(image, header::PAGE_COUNT, pages);
    set_u32(image, header::SCHEMA_COOKIE, cookie);
    // SQLite trusts the size in the header only if this field equals the change counter.
    let counter = u32_at(image, header::CHANGE_COUNTER);
    set_u32(image, header::VERSION_VALID_FOR, counter);
}
