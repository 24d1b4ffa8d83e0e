//! SQLite's memory allocator: the C library's `malloc`, with every allocation charged to the
//! [`Meter`] that is active on the calling thread.
//!
//! Like SQLite's default allocator, it stores the requested size in front of each block. The size
//! that the C library really reserved is never used, because it differs between nodes. Threads
//! without an active meter, such as an embedding application's, are neither counted nor limited.
//!
//! `malloc` keeps freed memory in per-thread arenas, so the memory of large statements on different
//! threads would add up even if they never ran at the same time. When such a statement frees a
//! block, its pages are therefore returned to the operating system.
//!
//! SQLite accepts an allocator only before it is initialized, and an application may open its own
//! connection before it starts a node. The allocator is therefore installed when the program is
//! loaded.

use crate::meter::Meter;
use rusqlite::ffi;
use std::cell::Cell;
use std::ffi::{c_int, c_void};
use std::ptr;
use std::sync::Once;

/// The size of a block's header. It also preserves the alignment that SQLite requires.
const HEADER_BYTES: usize = 8;

/// Minimum size of a block whose pages are returned to the operating system. Smaller blocks contain
/// too few whole pages to be worth a system call.
const DISCARD_BYTES_MIN: c_int = 32 << 10;

thread_local! {
    /// The active meter, or null. It is non-null only during [`with_meter`].
    static ACTIVE: Cell<*const Meter> = const { Cell::new(ptr::null()) };
}

#[used]
#[cfg_attr(
    target_vendor = "apple",
    unsafe(link_section = "__DATA,__mod_init_func")
)]
#[cfg_attr(
    all(unix, not(target_vendor = "apple")),
    unsafe(link_section = ".init_array")
)]
static INSTALL_AT_LOAD: extern "C" fn() = install;

/// Installs the allocator, unless SQLite is already initialized. See [`is_installed`].
pub(crate) extern "C" fn install() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let methods = ffi::sqlite3_mem_methods {
            xMalloc: Some(x_malloc),
            xFree: Some(x_free),
            xRealloc: Some(x_realloc),
            xSize: Some(x_size),
            xRoundup: Some(x_roundup),
            xInit: Some(x_init),
            xShutdown: Some(x_shutdown),
            pAppData: ptr::null_mut(),
        };
        // SAFETY: this option takes a pointer to the methods, which SQLite copies. An initialized
        // SQLite returns SQLITE_MISUSE and keeps its allocator.
        let code = unsafe { ffi::sqlite3_config(ffi::SQLITE_CONFIG_MALLOC, &raw const methods) };
        debug_assert!(matches!(code, ffi::SQLITE_OK | ffi::SQLITE_MISUSE));
    });
}

/// Returns whether this allocator is in use. If the application replaced it, no memory limit is
/// enforced.
pub(crate) fn is_installed() -> bool {
    let meter = Meter::default();
    meter.count(|| {
        // SAFETY: `sqlite3_malloc` has no preconditions.
        let block = unsafe { ffi::sqlite3_malloc(1) };
        let counted = meter.held() > 0;
        // SAFETY: the block is null or was just allocated.
        unsafe { ffi::sqlite3_free(block) };
        counted
    })
}

/// Runs `act` with `meter` active on this thread.
pub(crate) fn with_meter<T>(meter: &Meter, act: impl FnOnce() -> T) -> T {
    with_active(Some(meter), act)
}

/// Runs `act` without an active meter on this thread.
pub(crate) fn without_meter<T>(act: impl FnOnce() -> T) -> T {
    with_active(None, act)
}

fn with_active<T>(meter: Option<&Meter>, act: impl FnOnce() -> T) -> T {
    struct Restore(*const Meter);
    impl Drop for Restore {
        fn drop(&mut self) {
            ACTIVE.set(self.0);
        }
    }
    let _restore = Restore(ACTIVE.replace(meter.map_or(ptr::null(), ptr::from_ref)));
    act()
}

/// Passes this thread's active meter to `act`.
pub(crate) fn active_meter<T>(act: impl FnOnce(Option<&Meter>) -> T) -> T {
    // SAFETY: a non-null pointer was stored by a call of `with_meter` further up this thread's
    // stack, which borrows the meter until it has restored the previous pointer.
    act(unsafe { ACTIVE.get().as_ref() })
}

/// Charges a change in size, which may be negative. Returns false if the meter rejects it.
pub(crate) fn charge(bytes: i64) -> bool {
    active_meter(|meter| meter.is_none_or(|meter| meter.charge(bytes)))
}

pub(crate) fn refund(bytes: i64) {
    active_meter(|meter| meter.map(|meter| meter.add(-bytes)));
}

/// Returns the number of bytes that a block occupies, including its header.
fn cost(size: c_int) -> i64 {
    i64::from(size) + HEADER_BYTES as i64
}

fn length(size: c_int) -> usize {
    usize::try_from(size).unwrap_or(0)
}

fn header_of(block: *mut c_void) -> *mut c_void {
    block.wrapping_byte_sub(HEADER_BYTES)
}

fn should_discard(size: c_int) -> bool {
    size >= DISCARD_BYTES_MIN && active_meter(|meter| meter.is_some_and(Meter::is_large))
}

/// Returns the whole pages within `bytes` bytes at `start` to the operating system.
///
/// # Safety
///
/// The caller owns the range and no longer needs its contents.
unsafe fn discard(start: *mut c_void, bytes: usize) {
    // SAFETY: `sysconf` has no preconditions.
    let Ok(page @ 1..) = usize::try_from(unsafe { libc::sysconf(libc::_SC_PAGESIZE) }) else {
        return;
    };
    let skipped = start.addr().next_multiple_of(page) - start.addr();
    let length = bytes.saturating_sub(skipped) / page * page;
    let first = start.wrapping_byte_add(skipped);
    // SAFETY: the pages lie within the caller's range. If the call fails they stay resident.
    unsafe { libc::madvise(first, length, libc::MADV_DONTNEED) };
}

/// Resizes the allocation at `header`, charges the difference to `old_cost`, and returns the new
/// block. Returns null and leaves the allocation unchanged on failure.
///
/// # Safety
///
/// `header` is null, or the header of a live block.
unsafe fn resize(header: *mut c_void, old_cost: i64, size: c_int) -> *mut c_void {
    let growth = cost(size) - old_cost;
    let Ok(total) = usize::try_from(cost(size)) else {
        return ptr::null_mut();
    };
    if size <= 0 || !charge(growth) {
        return ptr::null_mut();
    }
    let header = if header.is_null() {
        // SAFETY: `malloc` has no preconditions.
        unsafe { libc::malloc(total) }
    } else {
        // SAFETY: the caller guarantees that the C library allocated `header`.
        unsafe { libc::realloc(header, total) }
    };
    if header.is_null() {
        refund(growth);
        return ptr::null_mut();
    }
    // SAFETY: the allocation is larger than the header, and aligned for any integer.
    unsafe { header.cast::<c_int>().write(size) };
    header.wrapping_byte_add(HEADER_BYTES)
}

extern "C" fn x_malloc(size: c_int) -> *mut c_void {
    // SAFETY: null requests a new allocation.
    unsafe { resize(ptr::null_mut(), 0, size) }
}

/// # Safety
///
/// `block` is a live block of this allocator.
unsafe extern "C" fn x_realloc(block: *mut c_void, size: c_int) -> *mut c_void {
    // SAFETY: the caller guarantees that the block is live.
    let old_size = unsafe { x_size(block) };
    // `realloc` may free the old block without discarding its pages. It is still used for small
    // increases, because copying the block each time would take quadratic time.
    if size - old_size < old_size / 4 || !should_discard(old_size) {
        // SAFETY: as above.
        return unsafe { resize(header_of(block), cost(old_size), size) };
    }
    // SAFETY: null requests a new allocation. Only the growth is charged, as with `realloc`.
    let moved = unsafe { resize(ptr::null_mut(), cost(old_size), size) };
    if !moved.is_null() {
        // SAFETY: the blocks are distinct, and the new block is larger than the old block.
        unsafe { ptr::copy_nonoverlapping(block.cast::<u8>(), moved.cast(), length(old_size)) };
        // SAFETY: the old block is live, and SQLite no longer uses it.
        unsafe { release(block, old_size) };
    }
    moved
}

/// # Safety
///
/// `block` is a live block of this allocator. SQLite never passes null.
unsafe extern "C" fn x_free(block: *mut c_void) {
    // SAFETY: the caller guarantees that the block is live.
    let size = unsafe { x_size(block) };
    // SAFETY: as above.
    unsafe { release(block, size) };
    refund(cost(size));
}

/// Frees a block without crediting its size to the meter.
///
/// # Safety
///
/// `block` is a live block of `size` bytes, and isn't used afterwards.
unsafe fn release(block: *mut c_void, size: c_int) {
    if should_discard(size) {
        // SAFETY: the caller gives up the block.
        unsafe { discard(block, length(size)) };
    }
    // SAFETY: the header is the address that the C library returned.
    unsafe { libc::free(header_of(block)) };
}

/// # Safety
///
/// `block` is a live block of this allocator.
unsafe extern "C" fn x_size(block: *mut c_void) -> c_int {
    // SAFETY: `resize` wrote the size into the header.
    unsafe { header_of(block).cast::<c_int>().read() }
}

extern "C" fn x_roundup(size: c_int) -> c_int {
    size.saturating_add(7) & !7
}

extern "C" fn x_init(_: *mut c_void) -> c_int {
    ffi::SQLITE_OK
}

extern "C" fn x_shutdown(_: *mut c_void) {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_allocator_is_installed_before_the_application_uses_sqlite() {
        drop(rusqlite::Connection::open_in_memory().unwrap());
        assert!(is_installed());
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn discarding_touches_only_whole_pages_within_the_range() {
        let mut bytes = vec![1_u8; 1 << 20];
        let range = &mut bytes[100..(1 << 20) - 100];
        // SAFETY: the range is borrowed exclusively, and any contents are valid bytes.
        unsafe { discard(range.as_mut_ptr().cast(), range.len()) };
        assert_eq!(bytes[1 << 19], 0);
        assert_eq!(bytes[..100], [1; 100]);
        assert_eq!(bytes[(1 << 20) - 100..], [1; 100]);
    }

    #[test]
    fn a_block_of_a_large_request_keeps_its_contents_when_it_grows() {
        let sqlite = rusqlite::Connection::open_in_memory().unwrap();
        let sql = "WITH RECURSIVE c(i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM c LIMIT 100000) \
                   SELECT group_concat(i, '') FROM c";
        let meter = Meter::default();
        meter.set_request_limit(0);
        let text: String = meter.count(|| sqlite.query_row(sql, [], |row| row.get(0)).unwrap());
        assert!(text == String::from_iter((0..100_000).map(|i| i.to_string())));
        assert!(meter.held() < 100_000, "{}", meter.held());
    }

    #[test]
    fn everything_that_is_allocated_is_refunded() {
        drop(rusqlite::Connection::open_in_memory().unwrap());
        let meter = Meter::default();
        meter.count(|| {
            let sqlite = rusqlite::Connection::open_in_memory().unwrap();
            let sql = "CREATE TABLE t AS SELECT printf('%.*c', 3000000, 'x') || 'y'";
            sqlite.execute_batch(sql).unwrap();
            assert!(meter.held() > 3_000_000);
        });
        assert_eq!(meter.held(), 0);
    }
}
