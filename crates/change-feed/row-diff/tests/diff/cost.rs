//! The cost of a comparison, measured in page reads.

use crate::database::{Database, fill, written};
use sqlrep_row_diff::{Image, Page, Pages, ReadError, RowDiffer};
use std::cell::Cell;

pub(crate) struct Counted<'a> {
    image: Image<'a>,
    reads: Cell<usize>,
}

impl<'a> Counted<'a> {
    pub(crate) fn new(bytes: &'a [u8]) -> Self {
        Self {
            image: Image::new(bytes),
            reads: Cell::new(0),
        }
    }

    pub(crate) fn reads(&self) -> usize {
        self.reads.get()
    }
}

impl Pages for Counted<'_> {
    fn page_size(&self) -> u32 {
        self.image.page_size()
    }

    fn page_count(&self) -> u32 {
        self.image.page_count()
    }

    fn read(&self, page: u32) -> Result<Page<'_>, ReadError> {
        self.reads.update(|reads| reads + 1);
        self.image.read(page)
    }
}

/// Returns a database of about 3000 pages with trees of three levels, and a differ without caches.
fn large(pragmas: &str) -> Database {
    let empty = Database::new("");
    let tables: Vec<_> = (0..60).map(|n| format!("CREATE TABLE o{n}(a);")).collect();
    Database::from_image(empty.run(&format!(
        "PRAGMA page_size = 512; {pragmas}; {} CREATE TABLE r(k INTEGER PRIMARY KEY, a);
         CREATE TABLE w(k PRIMARY KEY, a) WITHOUT ROWID; CREATE TABLE big(a); {} {} {}",
        tables.concat(),
        fill("r", 10_000, "i * 2, zeroblob(60)"),
        fill("w", 10_000, "i * 2, zeroblob(10)"),
        fill("big", 300, "zeroblob(2000)"),
    )))
}

/// Commits `sql`, and returns the numbers of page reads, written pages and row changes.
fn measure(database: &mut Database, sql: &str) -> (usize, usize, usize) {
    let image = database.run(sql);
    let (before, after) = (Counted::new(&database.image), Counted::new(&image));
    let mut pages = written(&database.image, &image);
    pages.extend(before.page_count() + 1..=after.page_count());
    let changes = database.differ.diff(&before, &after, &pages, usize::MAX);
    let rows = changes
        .unwrap()
        .tables
        .iter()
        .map(|table| table.rows.len())
        .sum();
    let reads = before.reads() + after.reads();
    database.image = image;
    (reads, pages.len(), rows)
}

const OVERWRITE: &str = "UPDATE big SET a = CAST(zeroblob(1999) || char(rowid % 100) AS BLOB)";

#[test]
fn the_first_commit_reads_interior_pages_and_later_commits_one_path() {
    let mut database = large("");
    let (reads, ..) = measure(&mut database, "UPDATE r SET a = 1 WHERE k = 5000");
    assert!(reads < 250, "{reads}");
    for table in ["r", "w"] {
        let update = format!("UPDATE {table} SET a = 2 WHERE k = 9000");
        let (reads, _, rows) = measure(&mut database, &update);
        assert!(reads <= 10 && rows == 1, "{table}: {reads}");
    }
    // The leaf of a deleted row leads to its overflow pages without a scan.
    let (reads, ..) = measure(&mut database, "DELETE FROM big WHERE rowid = 9");
    assert!(reads < 80, "{reads}");
}

#[test]
fn scans_are_not_repeated() {
    for pragmas in ["", "PRAGMA auto_vacuum = FULL"] {
        let mut database = large(pragmas);
        let (reads, ..) = measure(&mut database, &format!("{OVERWRITE} WHERE rowid = 1"));
        assert!(reads > 3000, "{reads}");
        for step in 0..300_usize {
            let (key, row) = (step * 7919 % 19_000, step + 2);
            let sql = match step % 10 {
                0 => format!("REPLACE INTO r VALUES ({key} + 1, zeroblob(400))"),
                1 => format!("REPLACE INTO w VALUES ({key}, zeroblob(700))"),
                2 => format!("DELETE FROM r WHERE k BETWEEN {key} AND {key} + 40"),
                3 => format!("DELETE FROM w WHERE k BETWEEN {key} AND {key} + 90"),
                4 => format!("{OVERWRITE} WHERE rowid = {row}"),
                5 => format!("DELETE FROM big WHERE rowid = {row}"),
                6 => "INSERT INTO big VALUES (zeroblob(2000))".into(),
                7 => format!("{OVERWRITE} WHERE rowid = last_insert_rowid()"),
                8 => fill("r", 30, "NULL, zeroblob(100)"),
                _ => format!("INSERT INTO o{} VALUES (zeroblob(300))", step % 60),
            };
            let (reads, pages, _) = measure(&mut database, &sql);
            assert!(
                reads <= 20 + 10 * pages,
                "{sql}: {reads} reads for {pages} pages"
            );
        }
    }
}

#[test]
fn the_search_for_an_overflow_page_stops_early_and_resumes() {
    let mut database = Database::from_image(Database::new("").run(&format!(
        "PRAGMA page_size = 512; CREATE TABLE early(a); CREATE INDEX i ON early(a);
         CREATE TABLE big(a); CREATE TABLE late(a); {} {} {}",
        fill("early", 1000, "zeroblob(90)"),
        fill("big", 100, "zeroblob(2000)"),
        fill("late", 10_000, "zeroblob(90)"),
    )));
    let mut overwrite = |row: usize| {
        let (reads, _, rows) = measure(&mut database, &format!("{OVERWRITE} WHERE rowid = {row}"));
        assert_eq!(rows, 1);
        reads
    };
    // Only `early` and the end of `big` are read. The index has another 250 pages.
    let reads = overwrite(99);
    assert!(reads < 300, "{reads}");
    for row in (1..99).rev().step_by(3).chain([30, 60]) {
        let reads = overwrite(row);
        // A search reads at most two leaves, with 40 overflow pages each.
        assert!(reads < 130, "row {row}: {reads}");
    }
}

#[test]
fn a_schema_change_reads_only_the_schema_rows_near_it() {
    let tables: Vec<_> = (0..1500)
        .map(|n| format!("CREATE TABLE o{n}(a);"))
        .collect();
    let setup = format!("PRAGMA page_size = 512; BEGIN; {} COMMIT", tables.concat());
    let mut database = Database::from_image(Database::new("").run(&setup));
    measure(
        &mut database,
        "CREATE TABLE first(a); INSERT INTO o1 VALUES (1)",
    );
    for (sql, expected) in [
        ("CREATE TABLE t(a); INSERT INTO o2 VALUES (1)", 1),
        ("INSERT INTO t VALUES (1)", 1),
        ("CREATE INDEX i ON t(a)", 0),
        ("ALTER TABLE o700 ADD b; INSERT INTO o700 VALUES (1, 2)", 1),
        ("ALTER TABLE o2 RENAME TO u", 0),
        ("DROP TABLE o1; DELETE FROM u", 1),
    ] {
        let (reads, _, rows) = measure(&mut database, sql);
        assert!(reads < 80 && rows == expected, "{sql}: {reads}, {rows}");
    }
}

#[test]
fn adding_and_renaming_do_not_read_the_table() {
    let mut database = large("");
    measure(&mut database, "UPDATE r SET a = 1 WHERE k = 2");
    for table in ["r", "w"] {
        for change in [
            "ADD b DEFAULT 1",
            "RENAME k TO id",
            &format!("RENAME TO {table}2"),
        ] {
            let (reads, _, rows) = measure(&mut database, &format!("ALTER TABLE {table} {change}"));
            assert!(reads < 60 && rows == 0, "{table} {change}: {reads}");
        }
    }
}

#[test]
fn a_commit_that_is_too_large_is_rejected_early() {
    let database = large("");
    for table in ["r", "w"] {
        let before = database.run("");
        let image = database.run(&format!("DELETE FROM {table}"));
        let (pages, counted) = (written(&before, &image), Counted::new(&before));
        let result = RowDiffer::new().diff(&counted, &Image::new(&image), &pages, 1000);
        assert!(
            result.is_err() && counted.reads() < 300,
            "{}",
            counted.reads()
        );
    }
}

/// A file that is longer than 1 GiB, of which all but the first pages are zeros.
struct Extended<'a>(Counted<'a>);

impl Pages for Extended<'_> {
    fn page_size(&self) -> u32 {
        self.0.page_size()
    }

    fn page_count(&self) -> u32 {
        1 << 21
    }

    fn read(&self, page: u32) -> Result<Page<'_>, ReadError> {
        let zeros = |_| Page::Shared(vec![0; self.page_size() as usize].into());
        Ok(self.0.read(page).unwrap_or_else(zeros))
    }
}

#[test]
fn the_lock_byte_page_and_pointer_maps_cause_no_search() {
    // With this page size, a pointer map would fall on the lock-byte page, and follows it instead.
    let setup = "PRAGMA page_size = 1024; PRAGMA auto_vacuum = FULL; CREATE TABLE t(a)";
    let mut image = Database::new(setup).image;
    image[28..32].copy_from_slice(&u32::to_be_bytes(1 << 21));
    let lock = (1 << 20) + 1;
    let reads = |pages: &[u32]| {
        let file = Extended(Counted::new(&image));
        let changes = RowDiffer::new().diff(&file, &file, pages, usize::MAX);
        assert!(changes.unwrap().is_empty());
        file.0.reads()
    };
    assert_eq!(reads(&[2, 207, lock, lock + 1, lock + 205]), 2);
    assert!(reads(&[lock + 2]) > 2);
}
