//! The notices of a view whose database file the kernel caches. The kernel has pages of 512 bytes.

use super::super::cache::{Cache, MOUNT_BYTES_MAX, VIEW_BYTES_MAX, WINDOW_BYTES};
use super::super::cached_file::MAPPED_BYTES;
use super::super::locks::IN_USE;
use super::*;

/// Returns a connection in a transaction on a database of 40 pages.
fn begin_cached(shared: &Arc<Shared>) -> Sqlite {
    let mut writer = Sqlite::open(shared);
    writer.begin_write();
    writer.write(0, 40, 1, 40).unwrap();
    writer.end();
    let mut sqlite = Sqlite::open(shared);
    sqlite.view.file = Some(CachedFile::new(shared.caches.clone()));
    sqlite.begin();
    sqlite
}

fn fill(sqlite: &mut Sqlite, page: u64, may_notify: bool) -> Result<Vec<Notice>> {
    (sqlite.view).read_for_cache((page - 1) * 512, PAGE, may_notify)?;
    Ok(sqlite.view.take_notices())
}

#[test]
fn only_a_scan_reads_ahead_and_only_if_it_may_notify() {
    let (_node, shared) = start();
    let mut sqlite = begin_cached(&shared);
    for page in [1, 2, 30] {
        assert_eq!(fill(&mut sqlite, page, true).unwrap(), []);
    }
    assert_eq!(fill(&mut sqlite, 3, false).unwrap(), []);
    let stored = Notice::Store(4 * 512, vec![0; 3 * PAGE]);
    assert_eq!(fill(&mut sqlite, 4, true).unwrap(), [stored]);
}

#[test]
fn a_read_outside_a_transaction_makes_the_next_one_drop_the_cache() {
    let (_node, shared) = start();
    let mut sqlite = begin_cached(&shared);
    fill(&mut sqlite, 2, true).unwrap();
    sqlite.end();
    assert!(!sqlite.begin());
    assert_eq!(sqlite.view.take_notices(), []);
    sqlite.end();
    fill(&mut sqlite, 30, true).unwrap();
    assert!(sqlite.begin());
    assert_eq!(sqlite.view.take_notices(), [Notice::Drop(0, None)]);
}

#[test]
fn the_kernels_repetition_of_a_failed_read_does_not_wait_for_the_node() {
    let (node, shared) = start();
    // Without a transaction, nothing else remembers the failure.
    let mut sqlite = Sqlite::unlocked(&shared, None);
    sqlite.view.file = Some(CachedFile::new(shared.caches.clone()));
    node.shared().is_down = true;
    assert!(fill(&mut sqlite, 1, true).is_err());
    node.shared().is_down = false;
    assert!(fill(&mut sqlite, 1, true).is_err());
    assert_eq!(node.shared().begins, 0);
    fill(&mut sqlite, 1, true).unwrap();
}

#[test]
fn a_restart_of_the_node_fails_no_read_in_exclusive_mode() {
    let (node, shared) = start();
    let mut sqlite = begin_cached(&shared);
    (sqlite.view.lock_database(SHARED, Lock::Exclusive, stopped)).unwrap();
    assert_eq!(sqlite.view.report_size(SizeUse::Stat).unwrap(), 40 * 512);
    node.shared().restart();
    // The process has cached only the first pages of its commit.
    fill(&mut sqlite, 38, true).unwrap();
    assert!(node.shared().reads > 0 && !shared.is_disabled());

    // A failed read of a mapped page must not reach the program.
    node.shared().restart();
    node.shared().is_down = true;
    assert!(fill(&mut sqlite, 34, true).is_err());
    assert!(shared.is_disabled());
}

#[test]
fn only_a_connection_that_shares_the_index_gets_a_false_size() {
    let (_node, shared) = start();
    let mut sqlite = begin_cached(&shared);
    assert_eq!(sqlite.view.report_size(SizeUse::Stat).unwrap(), 40 * 512);
    sqlite.lock(IN_USE, Lock::Shared).unwrap();
    let size = sqlite.view.report_size(SizeUse::Stat).unwrap();
    assert_eq!(size, MAPPED_BYTES);
    assert_eq!(sqlite.view.take_notices(), [Notice::IgnoreReply]);
    assert_eq!(sqlite.view.report_size(SizeUse::Kernel).unwrap(), 40 * 512);
}

#[test]
fn the_kernel_keeps_the_exact_size_for_a_connection_with_its_own_index() {
    let (_node, shared) = start();
    let mut sqlite = begin_cached(&shared);
    let notices = |sqlite: &mut Sqlite| {
        sqlite.view.take_notices();
        assert_eq!(sqlite.view.report_size(SizeUse::Kernel).unwrap(), 40 * 512);
        sqlite.view.take_notices()
    };
    assert_eq!(notices(&mut sqlite), []);
    sqlite.lock(IN_USE, Lock::Shared).unwrap();
    assert_eq!(notices(&mut sqlite), [Notice::Extend(40 * 512)]);
}

#[test]
fn a_lost_cache_fails_every_lock_and_leaves_other_views_working() {
    let (node, shared) = start();
    let mut sqlite = begin_cached(&shared);
    sqlite.lock(WRITE, Lock::Exclusive).unwrap();
    sqlite.view.lose_cache(&io::ErrorKind::OutOfMemory.into());
    assert_eq!(node.shared().claims(), 0);
    assert!(fill(&mut sqlite, 2, true).is_err());
    assert!(sqlite.lock(READ_FIRST, Lock::Shared).is_err());
    assert!((sqlite.view.lock_database(SHARED, Lock::Exclusive, stopped)).is_err());
    assert!(!shared.caches.is_enabled());
    Sqlite::open(&shared).commit(2).unwrap();
}

#[test]
fn a_cache_is_full_at_its_own_limit_or_with_one_window_in_a_full_mount() {
    let caches = Arc::new(Caches::new(512, 512));
    let filled = |bytes| {
        let mut cache = Cache::new(caches.clone());
        cache.add(&(0..bytes));
        cache
    };
    let (small, mut large) = (filled(WINDOW_BYTES - 512), filled(VIEW_BYTES_MAX));
    assert!(large.is_full(512, false) && !small.is_full(1024, false));
    assert!(small.is_full(1024, true) && !small.is_full(512, true));
    let others = filled(MOUNT_BYTES_MAX - VIEW_BYTES_MAX);
    assert!(small.is_full(1024, false) && !small.is_full(512, false));
    drop(others);
    assert!(!small.is_full(1024, false));

    large.clear_around(&(1000..1100));
    let drops = [Notice::Drop(0, Some(512)), Notice::Drop(1536, None)];
    assert_eq!(large.take_notices(), drops);
    assert!(!large.is_full(512, false));
}
