//! Compares random histories with plain SQLite, with concurrent readers and interleaved
//! checkpoints.

use crate::fixture::{Fixture, Limits, is_intact, one, run};
use crate::runner::{Counts, Runner};
use crate::script::{MONEY, Script, digest};
use sqlrep_store::StoreError;
use sqlrep_vfs::Connection;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

/// State shared with the reader threads.
#[derive(Default)]
struct Readers {
    stop: AtomicBool,
    reads: AtomicU32,
    /// Number of reads whose pin the store revoked to free memory.
    ended: AtomicU32,
}

impl Readers {
    /// Checks in one transaction that the balances add up and that the snapshot does not change.
    fn read(&self, reader: &Connection, number: u32) -> rusqlite::Result<()> {
        let sqlite = reader.sqlite();
        sqlite.execute_batch("BEGIN")?;
        let money: Option<i64> =
            sqlite.query_row("SELECT sum(money) FROM account", [], |row| row.get(0))?;
        assert_eq!(money, Some(MONEY));
        let length = "SELECT count(*) || '/' || total(length(v)) || '/' || total(id) FROM t";
        let before: String = sqlite.query_row(length, [], |row| row.get(0))?;
        if number.is_multiple_of(20) {
            // FTS5 checks its cached view of the index unless a query has refreshed it. Plain
            // SQLite does the same.
            let words = "SELECT count(*) FROM words WHERE words MATCH 'all'";
            sqlite.query_row(words, [], |row| row.get::<_, i64>(0))?;
            let check: String = sqlite.query_row("PRAGMA integrity_check", [], |row| row.get(0))?;
            if check != "ok" {
                // A revoked pin can also show up in the result of the check.
                return Err(rusqlite::Error::UserFunctionError(check.into()));
            }
        }
        std::thread::yield_now();
        let after: String = sqlite.query_row(length, [], |row| row.get(0))?;
        assert_eq!(before, after, "the snapshot changed");
        sqlite.execute_batch("COMMIT")
    }

    fn run(&self, reader: &Connection) {
        run(reader, "PRAGMA cache_size=20");
        let mut number = 0;
        // Always run a few reads, because on a busy host the script may finish before a reader
        // starts.
        while number < 6 || !self.stop.load(Ordering::Acquire) {
            number += 1;
            if let Err(error) = self.read(reader, number) {
                let reason = reader.take_store_error();
                assert!(
                    matches!(reason, Some(StoreError::PinEnded)),
                    "{error}: {reason:?}"
                );
                self.ended.fetch_add(1, Ordering::Relaxed);
                // Without a pause, two readers that retry immediately can starve the writer for
                // minutes.
                std::thread::park_timeout(Duration::from_millis(20));
                if !reader.sqlite().is_autocommit() {
                    run(reader, "ROLLBACK");
                }
            }
            self.reads.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// Stops the readers on drop, even if an assertion fails.
struct StopAtEnd<'a>(&'a Readers);

impl Drop for StopAtEnd<'_> {
    fn drop(&mut self) {
        self.0.stop.store(true, Ordering::Release);
    }
}

fn fuzz(seed: u64, page_bytes: u32, limits: Limits) -> (Counts, u32) {
    let script = Script::generate(seed, 250);
    let fixture = Fixture::with(page_bytes, limits);
    let readers = Readers::default();
    let mut runner = Runner::start(&fixture).unwrap();
    std::thread::scope(|scope| {
        let _stop = StopAtEnd(&readers);
        for _ in 0..2 {
            let reader = fixture.reader();
            scope.spawn(|| {
                let reader = reader;
                readers.run(&reader);
            });
        }
        let fresh = fixture.reader();
        let check = |index: u64| {
            let expected = script.digests[usize::try_from(index).unwrap()];
            assert_eq!(
                digest(fresh.sqlite()),
                expected,
                "entry {index} of seed {seed}"
            );
        };
        runner.run(&script, check).unwrap();
    });
    let counts = runner.counts;
    drop(runner);
    fixture.store.abort();
    let writer = fixture.writer();
    assert_eq!(Some(&digest(writer.sqlite())), script.digests.last());
    assert!(is_intact(&writer));
    assert_eq!(one::<i64>(&writer, "SELECT sum(money) FROM account"), MONEY);
    fixture.check_copy(*script.digests.last().unwrap());
    assert!(readers.reads.load(Ordering::Relaxed) > 10);
    (counts, readers.ended.load(Ordering::Relaxed))
}

#[test]
fn random_histories_match_plain_sqlite() {
    let mut total = Counts::default();
    for (seed, page_bytes) in [
        (1, 4096),
        (2, 512),
        (3, 1024),
        (4, 4096),
        (5, 16384),
        (6, 4096),
    ] {
        let (counts, _) = fuzz(seed, page_bytes, Limits::Default);
        total.commits += counts.commits;
        total.rollbacks += counts.rollbacks;
        total.rejections += counts.rejections;
        total.aborts += counts.aborts;
        total.entries += counts.entries;
        total.checkpoints += counts.checkpoints;
        total.vacuums += counts.vacuums;
    }
    println!("{total:?}");
    assert!(
        total.commits > 300 && total.rollbacks > 20 && total.rejections > 5,
        "{total:?}"
    );
    assert!(
        total.aborts > 10 && total.entries > 100 && total.vacuums > 5,
        "{total:?}"
    );
    assert!(total.checkpoints > 20, "{total:?}");
}

/// Rule 11: with little memory and spill space for versions, old reads are aborted, and no read
/// returns wrong bytes.
#[test]
fn random_histories_are_correct_with_little_version_memory() {
    for (seed, page_bytes) in [(11, 4096), (12, 1024)] {
        let (counts, ended) = fuzz(seed, page_bytes, Limits::Tight);
        println!("seed {seed}: {counts:?}, {ended} reads ended");
    }
}

/// Rule 26: some or all of each transaction's pages, journals and VACUUM database are in scratch
/// files.
#[test]
fn random_histories_are_correct_with_little_transaction_memory() {
    let mut total = Counts::default();
    for (seed, page_bytes, memory_bytes) in [
        (31, 4096, 0),
        (32, 512, 0),
        (33, 65536, 0),
        (34, 16384, 0),
        (35, 4096, 70_000),
        (36, 65536, 1_000_000),
    ] {
        let (counts, _) = fuzz(seed, page_bytes, Limits::Transaction(memory_bytes));
        assert!(counts.scratch_bytes > 500_000, "{counts:?}");
        total.rollbacks += counts.rollbacks;
        total.rejections += counts.rejections;
        total.aborts += counts.aborts;
        total.vacuums += counts.vacuums;
    }
    println!("{total:?}");
    assert!(total.rollbacks > 20 && total.rejections > 5, "{total:?}");
    assert!(total.aborts > 10 && total.vacuums > 5, "{total:?}");
}
