//! The kernel's page cache of a view's database file, as an extension of SQLite's own cache.
//!
//! The daemon doesn't see a read that hits this cache, so the cache follows these rules:
//!
//! - Every reset of the index also drops the cache, before the request gets its reply. A
//!   transaction therefore finds pages in it only if SQLite may use its own cache too.
//! - The kernel doesn't read ahead, and its reads are synchronous. Every request thus belongs to a
//!   system call that is still waiting, and the daemon stores further pages before it replies.
//! - A view that holds the writer keeps only [`WINDOW_BYTES`]. Its reads must reach the daemon,
//!   because they extend the writer's time limit.
//! - A database with smaller pages than the kernel's has no cache. A read of page 1 would hide
//!   those of the next pages, which show what a connection does with its locks.
//! - Only a view's own requests change its cache. A notification waits for locked pages, and a
//!   daemon that is killed during that wait would leave the mount hanging.
//!
//! The caches of a mount hold up to [`MOUNT_BYTES_MAX`], and one window for each view beyond that.
//!
//! This module only records what the kernel must be told. See [`crate::cached_inode`] for the order
//! in which that happens.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};

/// Maximum size of one read-ahead.
pub(super) const WINDOW_BYTES: u64 = 256 << 10;

/// Maximum size of one view's cache, so that one large scan leaves room for other connections.
pub(super) const VIEW_BYTES_MAX: u64 = 64 << 20;

pub(super) const MOUNT_BYTES_MAX: u64 = 256 << 20;

/// A change of the kernel's cache.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Notice {
    /// Drops the pages from an offset up to another, or else up to the end.
    Drop(u64, Option<u64>),
    /// Adds pages at an offset. If it fails, the kernel requests them.
    Store(u64, Vec<u8>),
    /// Makes the kernel request pages beyond this size too, instead of ending reads before them.
    Extend(u64),
    /// Makes the kernel pass the attributes in the reply to the program without adopting them.
    IgnoreReply,
}

/// What the caches of a mount have in common.
pub(crate) struct Caches {
    /// The size of the kernel's pages.
    page_bytes: u64,
    bytes: AtomicU64,
    is_enabled: AtomicBool,
}

impl Caches {
    pub(crate) fn new(kernel_page_bytes: u64, database_page_bytes: u32) -> Self {
        Self {
            page_bytes: kernel_page_bytes,
            bytes: AtomicU64::new(0),
            is_enabled: AtomicBool::new(u64::from(database_page_bytes) >= kernel_page_bytes),
        }
    }

    /// Returns whether new views may have a cache.
    pub(crate) fn is_enabled(&self) -> bool {
        self.is_enabled.load(SeqCst)
    }

    pub(crate) fn disable(&self) {
        self.is_enabled.store(false, SeqCst);
    }
}

pub(super) struct Cache {
    all: Arc<Caches>,
    /// An upper bound for the size of the cached pages. It is 0 only if there are none.
    bytes: u64,
    notices: Vec<Notice>,
}

impl Cache {
    pub(super) fn new(all: Arc<Caches>) -> Self {
        Self {
            all,
            bytes: 0,
            notices: Vec::new(),
        }
    }

    /// Returns the size of the kernel's pages.
    pub(super) fn page_bytes(&self) -> u64 {
        self.all.page_bytes
    }

    pub(super) fn notify(&mut self, notice: Notice) {
        self.notices.push(notice);
    }

    pub(super) fn has_notices(&self) -> bool {
        !self.notices.is_empty()
    }

    pub(super) fn take_notices(&mut self) -> Vec<Notice> {
        std::mem::take(&mut self.notices)
    }

    /// Records that the kernel caches the pages that contain `range`.
    pub(super) fn add(&mut self, range: &Range<u64>) {
        let pages = self.pages_of(range);
        self.bytes += pages.end - pages.start;
        self.all.bytes.fetch_add(pages.end - pages.start, SeqCst);
    }

    fn pages_of(&self, range: &Range<u64>) -> Range<u64> {
        let page = self.page_bytes();
        range.start / page * page..range.end.next_multiple_of(page)
    }

    fn forget(&mut self) {
        let bytes = std::mem::take(&mut self.bytes);
        self.all.bytes.fetch_sub(bytes, SeqCst);
    }

    /// Drops all pages. The present request must not be a read or a write of the file.
    pub(super) fn clear(&mut self) {
        if self.bytes > 0 {
            self.forget();
            self.notify(Notice::Drop(0, None));
        }
    }

    /// Returns whether the cache must shrink before it can take `more` bytes.
    pub(super) fn is_full(&self, more: u64, holds_writer: bool) -> bool {
        let is_mount_full = self.all.bytes.load(SeqCst) + more > MOUNT_BYTES_MAX;
        let limit = match holds_writer || is_mount_full {
            true => WINDOW_BYTES,
            false => VIEW_BYTES_MAX,
        };
        self.bytes > 0 && self.bytes + more > limit
    }

    /// Drops all pages but those of a read or write of `range`, which are locked until its reply.
    pub(super) fn clear_around(&mut self, range: &Range<u64>) {
        let locked = self.pages_of(range);
        self.forget();
        if locked.start > 0 {
            self.notify(Notice::Drop(0, Some(locked.start)));
        }
        self.notify(Notice::Drop(locked.end, None));
    }
}

impl Drop for Cache {
    fn drop(&mut self) {
        self.forget();
    }
}
