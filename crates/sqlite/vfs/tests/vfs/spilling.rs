//! Spilling to scratch files changes neither bytes nor results, and a scratch file failure is never
//! an SQL error.

use crate::fixture::{Fixture, Limits, is_intact, one, run};
use crate::script::Script;
use proptest::prelude::*;
use sqlrep_disk::{Fault, Operation};
use sqlrep_store::StoreError;
use sqlrep_vfs::{Connection, Kind};

/// A workload with each kind of large operation: inserts, committed and rolled-back updates, sorts,
/// an index and a truncation.
const WORKLOAD: [&str; 9] = [
    "CREATE TABLE t(id INTEGER PRIMARY KEY, v TEXT UNIQUE, n INT)",
    "INSERT INTO t WITH RECURSIVE i(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM i WHERE i < 2000) \
     SELECT i, printf('%0200d', i * 7919 % 2003), i FROM i",
    "SAVEPOINT s; UPDATE t SET v = v || 'x'; ROLLBACK TO s; DELETE FROM t WHERE id % 3 = 0; RELEASE s",
    "BEGIN; UPDATE t SET n = n + 1; DELETE FROM t; ROLLBACK",
    "CREATE TABLE sorted AS SELECT v, sum(n) OVER (ORDER BY v DESC) AS total FROM t ORDER BY v",
    "CREATE INDEX by_n ON t(n, v)",
    "UPDATE OR IGNORE t SET v = (SELECT max(v) FROM t) WHERE id % 2",
    "BEGIN; DELETE FROM sorted WHERE rowid % 2; DROP INDEX by_n; COMMIT",
    "VACUUM",
];

fn fixture(bytes_max: u64, page_bytes: u32) -> (Fixture, Connection) {
    let fixture = Fixture::with(page_bytes, Limits::Transaction(bytes_max));
    let writer = fixture.writer();
    run(&writer, "PRAGMA cache_size=10");
    (fixture, writer)
}

/// Rule 33: the amount of transaction memory, and thus what is spilled, does not affect any byte of
/// the database.
#[test]
fn databases_are_equal_whatever_was_spilled() {
    for page_bytes in [1024, 16384] {
        let (mut files, mut spilled) = (Vec::new(), Vec::new());
        for (bytes_max, journal) in [
            (0, "delete"),
            (200_000, "delete"),
            (1 << 30, "delete"),
            // SQLite's own in-memory journal.
            (1 << 30, "memory"),
        ] {
            let (fixture, writer) = fixture(bytes_max, page_bytes);
            run(&writer, &format!("PRAGMA journal_mode={journal}"));
            WORKLOAD.iter().for_each(|sql| run(&writer, sql));
            assert!(is_intact(&writer));
            let bytes = writer.transaction_bytes();
            assert!(
                bytes.memory_most <= bytes_max && bytes.memory == 0,
                "{bytes:?}"
            );
            spilled.push(bytes.scratch_written);
            files.push(fixture.file());
        }
        assert!(files.iter().all(|file| *file == files[0]));
        assert!(spilled[0] > 2_000_000 && spilled[1] > 0 && spilled[1] < spilled[0]);
        assert_eq!(spilled[2..], [0, 0]);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(8))]

    /// Rule 33: the bytes are also equal for random histories and any memory limit.
    #[test]
    fn random_databases_are_equal_whatever_was_spilled(seed: u64, bytes_max in 0..400_000_u64, cache in 1..40_u32) {
        let script = Script::generate(seed, 60);
        let files = [bytes_max, u64::MAX].map(|bytes_max| {
            let (fixture, writer) = fixture(bytes_max, 4096);
            run(&writer, &format!("PRAGMA cache_size={cache}"));
            for unit in script.entries.iter().flatten() {
                unit.run(writer.sqlite()).unwrap();
            }
            fixture.file()
        });
        prop_assert!(files[0] == files[1]);
    }
}

/// Runs the workload with `fault` injected. A statement that hits the fault must report a store
/// error and have no effect, and is then retried.
fn run_workload_with_fault(
    fixture: &Fixture,
    writer: &Connection,
    fault: &Fault,
    failures: &mut u32,
) {
    for sql in WORKLOAD {
        let before = fixture.store.newest();
        let injected = fixture.disk.injected();
        fixture.disk.inject(fault.clone());
        let done = writer.sqlite().execute_batch(sql);
        let noted = writer.take_store_error();
        fixture.disk.heal();
        if done.is_ok() {
            continue;
        }
        assert!(fixture.disk.injected() > injected, "{sql}: {done:?}");
        assert!(
            matches!(noted, Some(StoreError::Disk(_))),
            "{sql}: {done:?}, {noted:?}"
        );
        *failures += 1;
        if !writer.sqlite().is_autocommit() {
            run(writer, "ROLLBACK");
        }
        assert_eq!(fixture.store.newest(), before);
        run(writer, sql);
    }
}

/// Rule 36: a scratch file error at any call is a node-local failure. The final results are
/// unchanged, and the connection stays usable.
#[test]
fn scratch_file_failure_is_a_node_local_failure() {
    let (plain, writer) = fixture(1 << 30, 1024);
    WORKLOAD.iter().for_each(|sql| run(&writer, sql));
    let expected = (digest_of(&writer), plain.file().len());
    let mut failures = 0;
    for nth in [1, 2, 3, 10, 100, 500, 1000, 2000] {
        let faults = [
            Fault::full(nth).only(Operation::Write),
            Fault::io(nth).only(Operation::Write),
            Fault::io(nth).only(Operation::Read),
            Fault::full(nth).only(Operation::Open),
        ];
        for fault in faults {
            let (fixture, writer) = fixture(0, 1024);
            run_workload_with_fault(
                &fixture,
                &writer,
                &fault.under("tmp/scratch"),
                &mut failures,
            );
            assert!(is_intact(&writer));
            assert_eq!(
                (digest_of(&writer), fixture.file().len()),
                expected,
                "{nth}"
            );
            assert_eq!(writer.transaction_bytes().memory, 0);
        }
    }
    assert!(failures > 50, "{failures}");
}

fn digest_of(writer: &Connection) -> String {
    let sql = "SELECT (SELECT group_concat(v || n) FROM t) || (SELECT group_concat(v || total) FROM sorted)";
    one(writer, sql)
}

/// A private writer's later transactions can read the spilled pages of its earlier commits.
#[test]
fn a_private_writer_spills_too() {
    let digests = [0, 100_000, 1 << 30].map(|bytes_max| {
        let (fixture, writer) = fixture(bytes_max, 1024);
        WORKLOAD[..2].iter().for_each(|sql| run(&writer, sql));
        fixture.commit();
        let private = fixture.open(Kind::Private(fixture.pin()));
        run(&private, "PRAGMA cache_size=10");
        WORKLOAD[2..].iter().for_each(|sql| run(&private, sql));
        WORKLOAD[2..].iter().for_each(|sql| run(&writer, sql));
        assert!(is_intact(&private));
        assert_eq!(digest_of(&private), digest_of(&writer));
        digest_of(&private)
    });
    assert!(digests.iter().all(|digest| *digest == digests[0]));
}
