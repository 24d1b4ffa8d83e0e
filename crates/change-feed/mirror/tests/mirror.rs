//! Tests in which a mirror follows a changing SQLite database while another connection reads it.
#![allow(clippy::unwrap_used, reason = "tests report failures by panicking")]

use proptest::prelude::*;
use rusqlite::Connection;
use sqlrep_mirror::{Mirror, MirrorError, Source, SourceError};
use std::cell::Cell;
use std::path::{Path, PathBuf};
use tempfile::TempDir;

const PAGE_BYTES: u32 = 1024;

/// A snapshot of a database file.
struct Pages {
    bytes: Vec<u8>,
    /// Number of reads that succeed before reads start to fail.
    reads_left: Cell<usize>,
}

impl Pages {
    fn of(path: &Path) -> Self {
        Self {
            bytes: std::fs::read(path).unwrap(),
            reads_left: Cell::new(usize::MAX),
        }
    }

    fn page(&self, page: u32) -> Option<&[u8]> {
        let pages = self.bytes.as_chunks::<{ PAGE_BYTES as usize }>().0;
        pages.get(page as usize - 1).map(|image| &image[..])
    }

    fn changed_since(&self, before: &Self) -> Vec<u32> {
        let differs = |page: &u32| self.page(*page) != before.page(*page);
        (1..=self.pages()).filter(differs).collect()
    }
}

impl Source for Pages {
    fn pages(&self) -> u32 {
        u32::try_from(self.bytes.len() / PAGE_BYTES as usize).unwrap()
    }

    fn read(&self, page: u32, into: &mut [u8]) -> Result<(), SourceError> {
        let left = self
            .reads_left
            .get()
            .checked_sub(1)
            .ok_or("injected read failure")?;
        self.reads_left.set(left);
        into.copy_from_slice(self.page(page).unwrap());
        Ok(())
    }

    fn equals(&self, page: u32, image: &[u8]) -> Result<bool, SourceError> {
        Ok(self.page(page) == Some(image))
    }
}

/// A database and its mirror.
struct Fixture {
    directory: TempDir,
    /// Incremented whenever the database is replaced. Used as its file name.
    number: u32,
    database: Connection,
}

impl Fixture {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let database = Self::database(directory.path(), 0);
        Self {
            directory,
            number: 0,
            database,
        }
    }

    fn database(directory: &Path, number: u32) -> Connection {
        let database = Connection::open(directory.join(number.to_string())).unwrap();
        let begin = format!(
            "PRAGMA page_size={PAGE_BYTES}; CREATE TABLE t (id INTEGER PRIMARY KEY, n, x{number});
             INSERT INTO t VALUES (1, 100, 'x'), (2, 0, 'y')"
        );
        database.execute_batch(&begin).unwrap();
        database
    }

    fn replace(&mut self) {
        self.number += 1;
        self.database = Self::database(self.directory.path(), self.number);
    }

    fn pages(&self) -> Pages {
        Pages::of(&self.directory.path().join(self.number.to_string()))
    }

    fn path(&self) -> PathBuf {
        self.directory.path().join("mirror.db")
    }

    fn open(&self) -> Mirror {
        Mirror::open(&self.path(), "cluster", PAGE_BYTES).unwrap()
    }

    fn sql(&self, sql: &str) {
        self.database.execute_batch(sql).unwrap();
    }

    fn grow(&self, rows: u32) {
        self.sql(&format!(
            "WITH RECURSIVE c(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM c WHERE i < {rows})
             INSERT INTO t SELECT NULL, 0, randomblob(300) FROM c"
        ));
    }
}

/// Returns the schema and all rows of a database.
fn content(database: &Connection) -> Vec<String> {
    let mut rows = Vec::new();
    let mut schema = database
        .prepare("SELECT name, sql FROM sqlite_schema WHERE type = 'table' ORDER BY name")
        .unwrap();
    let tables = schema.query_map([], |row| Ok((row.get(0)?, row.get(1)?)));
    let tables: Vec<(String, String)> = tables.unwrap().map(Result::unwrap).collect();
    for (name, sql) in tables {
        rows.push(sql);
        let all = format!("SELECT * FROM {name} ORDER BY rowid");
        let mut all = database.prepare(&all).unwrap();
        let columns = all.column_count();
        let row = |row: &rusqlite::Row<'_>| {
            let values = (0..columns).map(|at| row.get::<_, rusqlite::types::Value>(at));
            Ok(format!("{:?}", values.collect::<Result<Vec<_>, _>>()?))
        };
        rows.extend(all.query_map([], row).unwrap().map(Result::unwrap));
    }
    rows
}

fn assert_consistent(reader: &Connection) {
    let found: String = reader
        .query_row("PRAGMA integrity_check", [], |row| row.get(0))
        .unwrap();
    assert_eq!(found, "ok");
    let sum: i64 = reader
        .query_row("SELECT sum(n) FROM t", [], |row| row.get(0))
        .unwrap();
    assert_eq!(sum, 100, "every transaction must preserve the sum");
}

#[derive(Clone, Debug)]
enum Step {
    Move(i64),
    Grow(u32),
    Shrink,
    Vacuum,
    Table(u8),
    Replace,
    Restart,
    /// The update fails after this number of page reads.
    FailAfter(usize),
    /// Another connection writes to the mirror.
    ForeignWrite,
    /// A slow reader starts a read transaction, or ends the one that it has open.
    Hold,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => (1i64..50).prop_map(Step::Move),
        3 => (1u32..3000).prop_map(Step::Grow),
        2 => Just(Step::Shrink),
        1 => Just(Step::Vacuum),
        2 => (0u8..4).prop_map(Step::Table),
        1 => Just(Step::Replace),
        1 => Just(Step::Restart),
        2 => (0usize..40).prop_map(Step::FailAfter),
        1 => Just(Step::ForeignWrite),
        2 => Just(Step::Hold),
    ]
}

fn change(fixture: &mut Fixture, step: &Step) {
    match step {
        Step::Move(by) => fixture.sql(&format!(
            "BEGIN; UPDATE t SET n = n - {by} WHERE id = 1; UPDATE t SET n = n + {by} WHERE id = 2; COMMIT"
        )),
        Step::Grow(rows) => fixture.grow(*rows),
        Step::Shrink => fixture.sql("DELETE FROM t WHERE id > 2 AND id % 3 > 0; VACUUM"),
        Step::Vacuum => fixture.sql("VACUUM"),
        Step::Table(name) => fixture.sql(&format!(
            "CREATE TABLE IF NOT EXISTS s{name} (a, b); INSERT INTO s{name} VALUES ({name}, 1);
             DROP TABLE IF EXISTS s{}",
            (name + 1) % 4
        )),
        Step::Replace => fixture.replace(),
        Step::FailAfter(_) => fixture.sql("UPDATE t SET n = n; INSERT INTO t VALUES (NULL, 0, zeroblob(9000))"),
        Step::Restart | Step::ForeignWrite | Step::Hold => {}
    }
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(8) })]

    #[test]
    fn readers_always_see_the_last_successful_update(
        steps in proptest::collection::vec(step(), 1..25),
    ) {
        let mut fixture = Fixture::new();
        let mut mirror = fixture.open();
        let mut last = fixture.pages();
        prop_assert!(!mirror.update(&last, None).unwrap());
        let reader = Connection::open(fixture.path()).unwrap();
        let slow = Connection::open(fixture.path()).unwrap();
        let mut held: Option<Vec<String>> = None;
        for step in steps {
            let before = content(&reader);
            change(&mut fixture, &step);
            let next = fixture.pages();
            let mut changed = Some(next.changed_since(&last));
            match step {
                Step::Replace => changed = None,
                Step::Restart => {
                    drop(mirror);
                    mirror = fixture.open();
                }
                Step::FailAfter(reads) => {
                    next.reads_left.set(reads);
                    if let Err(error) = mirror.update(&next, changed.as_deref()) {
                        prop_assert!(matches!(error, MirrorError::Source { .. }), "{error}");
                        prop_assert_eq!(content(&reader), before);
                        assert_consistent(&reader);
                    }
                    next.reads_left.set(usize::MAX);
                    drop(mirror);
                    mirror = fixture.open();
                }
                Step::ForeignWrite => reader.execute_batch("CREATE TABLE own (a); UPDATE t SET n = 7").unwrap(),
                Step::Hold if held.is_some() => {
                    held = None;
                    slow.execute_batch("COMMIT").unwrap();
                }
                Step::Hold => {
                    slow.execute_batch("BEGIN").unwrap();
                    held = Some(content(&slow));
                }
                _ => {}
            }
            let had_foreign_write = mirror.update(&next, changed.as_deref()).unwrap();
            prop_assert_eq!(had_foreign_write, matches!(step, Step::ForeignWrite));
            prop_assert_eq!(content(&reader), content(&fixture.database));
            assert_consistent(&reader);
            if let Some(held) = &held {
                prop_assert_eq!(&content(&slow), held, "an open read transaction must keep its snapshot");
            }
            last = next;
        }
        // Once all connections are closed, the mirror is an ordinary database without a WAL.
        drop((mirror, reader, slow));
        prop_assert!(!fixture.directory.path().join("mirror.db-wal").exists());
        assert_consistent(&Connection::open(fixture.path()).unwrap());
    }
}

#[test]
fn long_wal_is_checkpointed() {
    let fixture = Fixture::new();
    let mut mirror = fixture.open();
    let mut last = fixture.pages();
    mirror.update(&last, None).unwrap();
    for _ in 0..1500 {
        fixture.sql("UPDATE t SET n = n");
        let next = fixture.pages();
        mirror
            .update(&next, Some(&next.changed_since(&last)))
            .unwrap();
        last = next;
    }
    let log = std::fs::metadata(fixture.directory.path().join("mirror.db-wal")).unwrap();
    assert!(log.len() < 1100 * 1100, "{} bytes", log.len());
}

#[test]
fn update_can_span_several_index_blocks() {
    let fixture = Fixture::new();
    let mut mirror = fixture.open();
    for rows in [10_000, 20_000] {
        fixture.grow(rows);
        mirror.update(&fixture.pages(), None).unwrap();
        let reader = Connection::open(fixture.path()).unwrap();
        assert_consistent(&reader);
        assert_eq!(content(&reader), content(&fixture.database));
    }
}

#[test]
fn foreign_file_is_not_modified() {
    let fixture = Fixture::new();
    let rejection = |path: &Path, cluster: &str| {
        let before = std::fs::read(path).unwrap();
        let error = Mirror::open(path, cluster, PAGE_BYTES).err().unwrap();
        assert_eq!(std::fs::read(path).unwrap(), before);
        error.to_string()
    };
    let own = fixture.directory.path().join("0");
    assert!(rejection(&own, "cluster").contains("is not a mirror"));
    let text = fixture.directory.path().join("text");
    std::fs::write(&text, "my notes").unwrap();
    assert!(rejection(&text, "cluster").contains("is not a mirror"));
    let mut mirror = fixture.open();
    mirror.update(&fixture.pages(), None).unwrap();
    let taken = Mirror::open(&fixture.path(), "cluster", PAGE_BYTES);
    assert!(matches!(taken.err().unwrap(), MirrorError::Taken { .. }));
    drop(mirror);
    assert!(rejection(&fixture.path(), "other").contains("another cluster"));
    let missing = fixture.directory.path().join("none/mirror.db");
    let error = Mirror::open(&missing, "cluster", PAGE_BYTES).err().unwrap();
    assert!(error.to_string().contains("none/mirror.db"), "{error}");
}

#[test]
fn removed_mirror_is_recreated() {
    let fixture = Fixture::new();
    let mut mirror = fixture.open();
    mirror.update(&fixture.pages(), None).unwrap();
    std::fs::remove_file(fixture.path()).unwrap();
    let error = mirror.update(&fixture.pages(), None).unwrap_err();
    assert!(matches!(error, MirrorError::Replaced { .. }), "{error}");
    drop(mirror);
    fixture.open().update(&fixture.pages(), None).unwrap();
    assert_consistent(&Connection::open(fixture.path()).unwrap());
}

#[test]
fn empty_source_produces_a_valid_database() {
    let fixture = Fixture::new();
    let mut mirror = fixture.open();
    mirror.update(&fixture.pages(), None).unwrap();
    let nothing = Pages {
        bytes: Vec::new(),
        reads_left: Cell::new(0),
    };
    mirror.update(&nothing, None).unwrap();
    let reader = Connection::open(fixture.path()).unwrap();
    assert!(content(&reader).is_empty());
    drop(mirror);
    reader.execute_batch("CREATE TABLE t (a)").unwrap();
}

#[test]
fn a_new_mirror_is_private_and_an_existing_file_keeps_its_permissions() {
    use std::os::unix::fs::PermissionsExt;
    for prepared in [None, Some(0o640)] {
        let fixture = Fixture::new();
        if let Some(mode) = prepared {
            let file = std::fs::File::create(fixture.path()).unwrap();
            file.set_permissions(PermissionsExt::from_mode(mode))
                .unwrap();
        }
        let mut mirror = fixture.open();
        mirror.update(&fixture.pages(), None).unwrap();
        for suffix in ["", "-wal", "-shm"] {
            let path = format!("{}{suffix}", fixture.path().display());
            let mode = std::fs::metadata(path).unwrap().permissions().mode();
            assert_eq!(mode & 0o777, prepared.unwrap_or(0o600), "{suffix}");
        }
    }
}
