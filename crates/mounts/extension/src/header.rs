//! The database header, and the two fields of it by which SQLite validates its caches.
//!
//! SQLite assumes that its page cache is valid while the change counter is unchanged, and that its
//! schema is valid while the schema cookie is unchanged. A database that replaces another one, as
//! after a load, can have equal values in both fields.

use sqlrep_file_format::header::{
    CHANGE_COUNTER, FORMAT_VERSIONS, HEADER_BYTES, PAGE_COUNT, SCHEMA_COOKIE, VERSION_VALID_FOR,
    page_size,
};
use sqlrep_file_format::page::{set_u32, u32_at};
use sqlrep_pages_wire::State;

/// The page size that SQLite gives a new database.
pub(crate) const DEFAULT_PAGE_SIZE: u32 = 4096;

/// The length of the range at [`CHANGE_COUNTER`] that SQLite reads to validate its page cache.
pub(crate) const CACHE_TEST_BYTES: usize = 16;

/// Returns whether two images of page 1 are equal, apart from the format versions and the fields
/// that every commit sets. If the database was empty, `old` consists of zeros.
pub(crate) fn has_same_contents(old: &[u8], new: &[u8]) -> bool {
    let is_same = |range: std::ops::Range<usize>| old[range.clone()] == new[range];
    match page_size(old) {
        0 => is_same(PAGE_COUNT + 4..VERSION_VALID_FOR),
        _ => is_same(PAGE_COUNT..VERSION_VALID_FOR) && is_same(HEADER_BYTES..old.len()),
    }
}

/// Gives page 1 the values that the cluster requires of a commit. Returns whether it had others.
///
/// A restore from a WAL database copies that database's format versions, and SQLite increments the
/// change counter only once in exclusive locking mode.
pub(crate) fn normalize(page: &mut [u8], base_counter: u32) -> bool {
    let before = page[..HEADER_BYTES].to_vec();
    page[FORMAT_VERSIONS].fill(1);
    set_u32(page, CHANGE_COUNTER, base_counter.wrapping_add(1));
    set_u32(page, VERSION_VALID_FOR, base_counter.wrapping_add(1));
    before != page[..HEADER_BYTES]
}

/// What one SQLite connection has cached.
#[derive(Default)]
pub(crate) struct CacheValidity {
    /// The state of the connection's previous transaction.
    state: Option<State>,
    is_stale: bool,
    /// The bytes that SQLite compares with its cache test.
    expected: [u8; CACHE_TEST_BYTES],
    /// The amount by which SQLite sees a higher schema cookie than the database has.
    cookie_shift: u32,
    /// The highest schema cookie that SQLite has seen.
    cookie_max: u32,
    was_replaced: bool,
}

impl CacheValidity {
    /// Records that a transaction begins on `state`.
    pub(crate) fn begin(&mut self, state: State) {
        if let Some(previous) = self.state.replace(state)
            && !previous.has_same_pages(&state)
        {
            self.is_stale = true;
            if previous.generation != state.generation {
                self.was_replaced = true;
                self.cookie_shift = 0;
            }
        }
    }

    /// Records the connection's own commit, and the resulting state if it is known.
    pub(crate) fn commit(&mut self, state: Option<State>) {
        match state {
            Some(state) => self.state = Some(state),
            None => self.invalidate(),
        }
    }

    /// Makes SQLite drop its page cache at the start of its next transaction.
    pub(crate) fn invalidate(&mut self) {
        self.is_stale = true;
    }

    /// Returns the result of SQLite's cache test.
    pub(crate) fn test(&mut self) -> [u8; CACHE_TEST_BYTES] {
        let mask = if self.is_stale { 0x5a } else { 0 };
        self.is_stale = false;
        self.expected.map(|byte| byte ^ mask)
    }

    /// Converts page 1 from the database's form to the form that SQLite reads.
    pub(crate) fn show(&mut self, page: &mut [u8]) {
        let cookie = u32_at(page, SCHEMA_COOKIE);
        if std::mem::take(&mut self.was_replaced) && cookie <= self.cookie_max {
            self.cookie_shift = (self.cookie_max - cookie).wrapping_add(1);
        }
        set_u32(page, SCHEMA_COOKIE, cookie.wrapping_add(self.cookie_shift));
        self.observe(page);
    }

    /// Converts page 1 from the form that SQLite writes to the database's form.
    pub(crate) fn store(&mut self, page: &mut [u8]) {
        self.observe(page);
        let cookie = u32_at(page, SCHEMA_COOKIE).wrapping_sub(self.cookie_shift);
        set_u32(page, SCHEMA_COOKIE, cookie);
    }

    fn observe(&mut self, page: &[u8]) {
        let tested = &page[CHANGE_COUNTER..CHANGE_COUNTER + CACHE_TEST_BYTES];
        self.expected.copy_from_slice(tested);
        self.cookie_max = self.cookie_max.max(u32_at(page, SCHEMA_COOKIE));
    }
}
