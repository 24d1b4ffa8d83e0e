//! Page sizes, integers in pages, and the pages that belong to no b-tree.

/// Minimum size of a page without its reserved bytes.
pub const USABLE_BYTES_MIN: usize = 480;

/// Returns whether SQLite supports pages of this size.
pub const fn is_page_size(bytes: u32) -> bool {
    matches!(bytes, 512..=65_536) && bytes.is_power_of_two()
}

/// Returns the big-endian integer at `offset`, or 0 if it is out of bounds. No page has that
/// number.
#[inline]
pub fn u32_at(bytes: &[u8], offset: usize) -> u32 {
    let field = bytes.get(offset..).and_then(<[u8]>::first_chunk);
    field.map_or(0, |field| u32::from_be_bytes(*field))
}

/// Stores a big-endian integer at `offset`.
pub fn set_u32(bytes: &mut [u8], offset: usize, value: u32) {
    bytes[offset..offset + 4].copy_from_slice(&value.to_be_bytes());
}

/// Returns the page at offset 1 GiB, which holds no data because SQLite's file locks use it.
#[inline]
pub const fn lock_page(page_size: u32) -> u32 {
    (1 << 30) / page_size + 1
}

/// Returns whether `page` is a pointer map in a database with `auto_vacuum`.
#[inline]
pub fn is_pointer_map(page: u32, page_size: u32, usable: usize) -> bool {
    let interval = usable as u64 / 5 + 1;
    let map = u64::from(page.saturating_sub(2)) / interval * interval + 2;
    u64::from(page) == map + u64::from(map == u64::from(lock_page(page_size)))
}

/// Returns the successor of an overflow page or a freelist trunk page, or 0.
#[inline]
pub fn next_page(page: &[u8]) -> u32 {
    u32_at(page, 0)
}

/// Returns the free pages that are listed in the usable bytes of a freelist trunk page.
#[inline]
pub fn freelist_leaves(trunk: &[u8]) -> impl Iterator<Item = u32> {
    let count = (u32_at(trunk, 4) as usize).min(trunk.len() / 4 - 2);
    (0..count).map(|index| u32_at(trunk, 8 + 4 * index))
}
