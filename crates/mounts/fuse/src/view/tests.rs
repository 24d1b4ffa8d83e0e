//! Replays SQLite's requests against a view, without FUSE. The node is the extension's stand-in.

mod cache;
#[path = "../../../extension/tests/extension/stand_in.rs"]
#[allow(dead_code, reason = "the extension's tests use the rest")]
mod stand_in;

use std::cell::RefCell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use sqlrep_extension::direct::read_marker;
use sqlrep_file_format::page::{set_u32, u32_at};
use sqlrep_file_format::wal::{self, Chain};

use super::line::tests::{stalled, stopped};
use super::locks::{CHECKPOINT, READ_FIRST, SHARED, WRITE};
use super::*;
use crate::names::Kind;
use stand_in::{Fault, Node};

const PAGE: usize = 512;

/// The header in shared memory.
#[derive(Clone)]
struct Header(Rc<RefCell<IndexHeader>>);

impl Index for Header {
    fn reset(&mut self, change: u32, state: &State) -> io::Result<()> {
        let mut header = self.0.borrow_mut();
        (header.change, header.frames, header.pages) = (change, 0, state.pages.max(1));
        Ok(())
    }

    fn set_read_mark(&mut self, frames: u32) -> io::Result<()> {
        assert_eq!(frames, self.0.borrow().frames);
        Ok(())
    }

    fn header(&mut self) -> io::Result<IndexHeader> {
        Ok(self.0.borrow().clone())
    }
}

/// Makes the requests that a SQLite connection makes.
struct Sqlite {
    view: View<Header>,
    header: Header,
    /// The transaction counter of the header for which SQLite has cached pages.
    seen: u32,
    is_page_first: bool,
}

fn start() -> (Node, Arc<Shared>) {
    let node = Node::with_page_size(512);
    let marker = node.marker("db", |marker| marker.wait = Duration::from_millis(100));
    let shared = Shared::new(read_marker(&marker).unwrap(), Caches::new(512, 512));
    (node, Arc::new(shared))
}

impl Sqlite {
    fn unlocked(shared: &Arc<Shared>, told: Option<u64>) -> Self {
        let header = Header(Rc::new(RefCell::new(IndexHeader::parse(&[0; 48]))));
        let shape = State {
            page_size: 512,
            ..State::default()
        };
        let opening = Opening {
            shape,
            is_read_only: true,
            is_cached: false,
            told,
            application: None,
            generation: None,
        };
        Self {
            view: View::new(shared.clone(), header.clone(), opening),
            header,
            seen: 0,
            is_page_first: false,
        }
    }

    fn open(shared: &Arc<Shared>) -> Self {
        let mut sqlite = Self::unlocked(shared, None);
        sqlite.view.open_wal();
        sqlite
            .view
            .lock_database(SHARED, Lock::Shared, Instant::now)
            .unwrap();
        sqlite
    }

    fn lock(&mut self, byte: u64, lock: Lock) -> Result<()> {
        self.view.lock_index(0, byte..=byte, lock, Instant::now)
    }

    /// Takes the read lock, and returns whether SQLite must drop its cache.
    fn begin(&mut self) -> bool {
        let before = self.header.0.borrow().change;
        self.lock(READ_FIRST, Lock::Shared).unwrap();
        let was_reset = self.header.0.borrow().change != before;
        if was_reset {
            self.lock(READ_FIRST, Lock::None).unwrap();
            self.lock(READ_FIRST, Lock::Shared).unwrap();
        }
        let change = self.header.0.borrow().change;
        std::mem::replace(&mut self.seen, change) != change
    }

    fn begin_write(&mut self) {
        self.begin();
        self.lock(WRITE, Lock::Exclusive).unwrap();
        if self.header.0.borrow().frames == 0 {
            let header = Chain::start(512, [1; 8]).1;
            self.view.write(Kind::Wal, 0, &header).unwrap();
        }
    }

    fn end(&mut self) {
        self.lock(WRITE, Lock::None).unwrap();
        self.lock(READ_FIRST, Lock::None).unwrap();
    }

    fn write_header(&mut self, frame: u32, page: u32, size: u32) -> Result<()> {
        let mut header = [0; 24];
        set_u32(&mut header, 0, page);
        set_u32(&mut header, 4, size);
        self.view.write(Kind::Wal, wal::size(PAGE, frame), &header)
    }

    fn write_page(&mut self, frame: u32, fill: u8) -> Result<()> {
        let offset = wal::size(PAGE, frame) + 24;
        self.view.write(Kind::Wal, offset, &[fill; PAGE])
    }

    /// Writes a frame. If it has a size, it commits.
    fn write(&mut self, frame: u32, page: u32, fill: u8, size: u32) -> Result<()> {
        if self.is_page_first {
            self.write_page(frame, fill)?;
        }
        self.write_header(frame, page, size)?;
        if !self.is_page_first {
            self.write_page(frame, fill)?;
        }
        if size > 0 {
            self.header.0.borrow_mut().frames = frame + 1;
        }
        Ok(())
    }

    /// Commits a database whose page 2 is filled with `fill`.
    fn commit(&mut self, fill: u8) -> Result<()> {
        self.begin_write();
        let frame = self.header.0.borrow().frames;
        let result = self.write(frame, 2, fill, 2);
        self.end();
        result
    }

    fn read(&mut self, page: u64) -> Result<u8> {
        let image = self.view.read(Kind::Database, (page - 1) * 512, PAGE)?;
        Ok(image[0])
    }
}

/// Returns the first byte of each page after page 1, as a new connection sees it.
fn stored(shared: &Arc<Shared>) -> Vec<u8> {
    let mut sqlite = Sqlite::open(shared);
    sqlite.begin();
    let pages = sqlite.header.0.borrow().pages.into();
    (2..=pages).map(|page| sqlite.read(page).unwrap()).collect()
}

#[test]
fn commit_has_the_last_image_of_each_page_in_either_order_of_writes() {
    for is_page_first in [false, true] {
        let (_node, shared) = start();
        let mut sqlite = Sqlite::open(&shared);
        sqlite.is_page_first = is_page_first;
        sqlite.begin_write();
        for (frame, page) in [(0, 2), (1, 9), (2, 4), (3, 4)] {
            sqlite.write(frame, page, 1, 0).unwrap();
        }
        // A page is replaced in place, and ROLLBACK TO returns to frame 2.
        sqlite.write_page(0, 2).unwrap();
        sqlite.write_page(2, 2).unwrap();
        assert!(stored(&shared).is_empty());
        sqlite.write(2, 3, 3, 4).unwrap();
        assert_eq!(stored(&shared), [2, 3, 0]);

        // SQLite pads the WAL, with a sync in the middle, and corrects the checksums.
        sqlite.write_header(3, 3, 4).unwrap();
        let offset = wal::size(PAGE, 3) + 24;
        (sqlite.view.write(Kind::Wal, offset, &[3; 12])).unwrap();
        (sqlite.view.write(Kind::Wal, offset + 12, &[3; 500])).unwrap();
        sqlite.header.0.borrow_mut().frames = 4;
        sqlite.write_header(0, 2, 0).unwrap();
        sqlite.end();
        sqlite.begin();
        let first = sqlite.view.read(Kind::Database, 0, 100).unwrap();
        assert_eq!((u32_at(&first, 24), first[18]), (1, 2));
    }
}

#[test]
fn unknown_writes_fail_and_commit_nothing() {
    let cases: [fn(&mut Sqlite) -> Result<()>; 7] = [
        |it| {
            it.view
                .write(Kind::Wal, wal::size(PAGE, 1), &[1; 24 + PAGE])
        },
        |it| it.write_page(1, 9),
        |it| it.write(2, 2, 9, 2),
        |it| it.write_page(0, 9),
        |it| it.write_header(0, 3, 2),
        |it| it.write_header(1, 2, 2).and(it.write_header(1, 2, 2)),
        |it| it.view.write(Kind::Database, 512, &[9; PAGE]),
    ];
    for (number, case) in cases.into_iter().enumerate() {
        let (_node, shared) = start();
        let mut sqlite = Sqlite::open(&shared);
        sqlite.commit(1).unwrap();
        sqlite.begin_write();
        assert!(case(&mut sqlite).is_err(), "case {number}");
        sqlite.end();
        assert_eq!(stored(&shared), [1]);
        sqlite.commit(2).unwrap();
    }
}

#[test]
fn a_commit_that_only_the_index_shows_disables_every_view() {
    let (_node, shared) = start();
    let (mut sqlite, mut other) = (Sqlite::open(&shared), Sqlite::open(&shared));
    sqlite.begin_write();
    sqlite.header.0.borrow_mut().frames = 1;
    sqlite.end();
    assert!(other.begin());
    assert!(other.read(1).is_err());
}

#[test]
fn a_commit_that_sqlite_rolls_back_ends_its_transaction_and_its_cache() {
    let (_node, shared) = start();
    let mut sqlite = Sqlite::open(&shared);
    sqlite.begin_write();
    sqlite.write(0, 2, 1, 2).unwrap();
    sqlite.header.0.borrow_mut().frames = 0;
    sqlite.lock(WRITE, Lock::None).unwrap();
    assert!(sqlite.read(2).is_err());
    sqlite.end();
    assert!(sqlite.begin());
    assert_eq!(sqlite.read(2).unwrap(), 1);
}

#[test]
fn a_reader_keeps_its_state_and_drops_its_cache_only_after_another_commit() {
    let (node, shared) = start();
    let (mut reader, mut writer) = (Sqlite::open(&shared), Sqlite::open(&shared));
    reader.commit(1).unwrap();
    assert!(!reader.begin());
    writer.commit(2).unwrap();
    assert_eq!(reader.read(2).unwrap(), 1);
    let rejected = reader.lock(WRITE, Lock::Exclusive);
    assert!(matches!(rejected, Err(Error::Busy)));
    reader.end();

    // The retry gets the writer first, and returns it once it turns out to be a read.
    assert!(reader.begin());
    reader.read(1).unwrap();
    assert_eq!(node.shared().claims(), 1);
    assert_eq!(reader.read(2).unwrap(), 2);
    assert_eq!(node.shared().claims(), 0);
}

#[test]
fn a_write_lock_before_the_read_lock_gets_the_newest_state() {
    let (_node, shared) = start();
    let (mut blocking, mut other) = (Sqlite::open(&shared), Sqlite::open(&shared));
    blocking.commit(1).unwrap();
    other.commit(2).unwrap();
    blocking.lock(WRITE, Lock::Exclusive).unwrap();
    assert_eq!(blocking.header.0.borrow().frames, 0);
    let change = blocking.header.0.borrow().change;
    assert!(blocking.begin());
    assert_eq!(blocking.seen, change);
    assert_eq!(blocking.read(2).unwrap(), 2);
    assert!(other.lock(WRITE, Lock::Exclusive).is_err());
}

#[test]
fn an_outage_fails_the_read_instead_of_the_lock() {
    let (node, shared) = start();
    let mut sqlite = Sqlite::open(&shared);
    sqlite.commit(1).unwrap();
    node.shared().faults.push_back(Fault::CrashAfter);
    assert!(matches!(sqlite.commit(2), Err(Error::Unknown(_))));
    assert!(sqlite.begin());
    assert!(sqlite.read(1).is_err());
    sqlite.end();
    node.shared().is_down = false;
    assert!(sqlite.begin());
    assert_eq!(sqlite.read(2).unwrap(), 2);
}

#[test]
fn a_checkpoint_finds_an_empty_wal() {
    let (_node, shared) = start();
    let mut sqlite = Sqlite::open(&shared);
    sqlite.commit(1).unwrap();
    sqlite.lock(CHECKPOINT, Lock::Exclusive).unwrap();
    assert_eq!(sqlite.header.0.borrow().frames, 0);
    sqlite.lock(CHECKPOINT, Lock::None).unwrap();
    assert!(sqlite.begin());
    assert_eq!(sqlite.read(2).unwrap(), 1);
}

#[test]
fn a_process_that_loses_its_locks_frees_the_writer_and_commits_nothing() {
    let (node, shared) = start();
    let mut sqlite = Sqlite::open(&shared);
    sqlite.begin_write();
    sqlite.view.abandon();
    assert_eq!(node.shared().claims(), 0);
    assert!(sqlite.write(0, 2, 1, 2).is_err());
    assert!(stored(&shared).is_empty());
}

#[test]
fn a_retry_queues_only_behind_another_process() {
    let (node, shared) = start();
    let mut writer = Sqlite::open(&shared);
    writer.begin_write();
    // A view that has queued pins a second state.
    for (process, pins) in [(0, 1), (1, 2)] {
        let mut waiter = Sqlite::open(&shared);
        waiter.view.set_process(process);
        waiter.begin();
        assert!(waiter.lock(WRITE, Lock::Exclusive).is_err());
        waiter.lock(READ_FIRST, Lock::None).unwrap();
        let before = node.shared().begins;
        waiter.begin();
        assert_eq!(node.shared().begins - before, pins, "process {process}");
    }
}

#[test]
fn the_node_is_asked_for_a_taken_writer_only_once_its_holder_stalls() {
    let (node, shared) = start();
    let (mut holder, mut other) = (Sqlite::open(&shared), Sqlite::open(&shared));
    holder.view.seat = Seat::new(&shared.line, stopped);
    other.view.seat = Seat::new(&shared.line, stopped);
    holder.begin_write();
    // From now on, the node would grant the writer.
    node.shared().restart();
    other.begin();
    assert!(matches!(
        other.lock(WRITE, Lock::Exclusive),
        Err(Error::Busy)
    ));
    other.view.seat = Seat::new(&shared.line, stalled);
    other.lock(WRITE, Lock::Exclusive).unwrap();
    assert_eq!(node.shared().claims(), 1);
}

#[test]
fn an_outdated_reader_is_reset_at_its_end_and_again_only_for_another_size() {
    for size in [2, 3] {
        let (_node, shared) = start();
        let (mut reader, mut writer) = (Sqlite::open(&shared), Sqlite::open(&shared));
        reader.commit(1).unwrap();
        reader.begin();
        writer.begin_write();
        writer.write(0, 2, 2, size).unwrap();
        writer.end();
        reader.end();
        let change = reader.header.0.borrow().change;
        assert!(reader.begin());
        assert_eq!(reader.seen == change, size == 2);
        assert_eq!(reader.header.0.borrow().pages, size);
        assert_eq!(reader.read(2).unwrap(), 2);
        reader.end();
        writer.commit(3).unwrap();
        assert!(reader.begin());
    }
}

#[test]
fn a_copy_has_one_state_or_fails() {
    let (_node, shared) = start();
    let mut writer = Sqlite::open(&shared);
    writer.commit(1).unwrap();
    let (mut whole, mut peeking) = (
        Sqlite::unlocked(&shared, Some(1024)),
        Sqlite::unlocked(&shared, None),
    );
    assert_eq!(whole.view.size(Kind::Database), Some(1024));
    peeking.view.read(Kind::Database, 0, 100).unwrap();
    writer.commit(2).unwrap();
    assert_eq!(whole.read(2).unwrap(), 1);
    assert!(peeking.read(2).is_err());
    // A connection with `immutable=1` reads the header again.
    peeking.read(1).unwrap();
    assert_eq!(peeking.read(2).unwrap(), 2);
    assert!(Sqlite::unlocked(&shared, Some(512)).read(1).is_err());
}

#[test]
fn a_connection_that_has_another_wal_reads_nothing() {
    let (_node, shared) = start();
    let mut old = Sqlite::unlocked(&shared, None);
    old.view
        .lock_database(SHARED, Lock::Shared, Instant::now)
        .unwrap();
    assert!(old.read(1).is_err());
}

#[test]
fn old_and_new_views_follow_the_read_level_of_a_restarted_node() {
    let (node, shared) = start();
    let mut old = Sqlite::open(&shared);
    for level in [Level::Local, Level::Linearizable] {
        node.marker("db", |marker| marker.level = level);
        node.shared().restart();
        for sqlite in [&mut old, &mut Sqlite::open(&shared)] {
            node.shared().level = None;
            sqlite.begin();
            assert_eq!(node.shared().level, Some(level));
            sqlite.lock(READ_FIRST, Lock::None).unwrap();
        }
    }
}

/// The stand-in lacks exclusive locks, like a node of an earlier release.
#[test]
fn exclusive_mode_has_the_writer_again_after_a_commit_and_a_restart() {
    let (node, shared) = start();
    let mut owner = Sqlite::unlocked(&shared, None);
    (owner
        .view
        .lock_database(SHARED, Lock::Exclusive, Instant::now))
    .unwrap();
    assert_eq!(node.shared().claims(), 1);
    owner.view.open_wal();
    (owner.view.write(Kind::Wal, 0, &Chain::start(512, [1; 8]).1)).unwrap();
    // The state after the first commit isn't reported.
    node.shared().faults.push_back(Fault::DisconnectAfter);
    for frame in 0..2 {
        owner
            .write(frame, 2, 7 + u8::try_from(frame).unwrap(), 2)
            .unwrap();
        assert_eq!(node.shared().claims(), 1);
    }
    node.shared().restart();
    owner.view.check_exclusion();
    assert_eq!((node.shared().claims(), shared.is_disabled()), (1, false));

    node.shared().restart();
    Sqlite::open(&shared).commit(9).unwrap();
    owner.view.check_exclusion();
    assert_eq!((node.shared().claims(), shared.is_disabled()), (0, true));
    assert!(owner.read(2).is_err());
}
