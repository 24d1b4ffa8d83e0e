//! The blobs in which sqlite-vec stores vectors.

use crate::cost::Counted;
use crate::database::{Database, describe, diff, written};
use sqlrep_changes::Value;
use sqlrep_row_diff::{Image, RowDiffer};

const TABLE: &str = "v_vector_chunks00";

/// The statement with which sqlite-vec creates the table.
const CREATE: &str =
    r#"CREATE TABLE "main"."v_vector_chunks00"(rowid PRIMARY KEY,vectors BLOB NOT NULL);"#;

fn insert(database: &Database, length: usize) {
    database.run(&format!(
        "INSERT INTO {TABLE} VALUES (1, zeroblob({length}))"
    ));
}

fn write(database: &Database, offset: usize, bytes: &[u8]) {
    let blob = database
        .sqlite
        .blob_open("main", TABLE, "vectors", 1, false);
    blob.unwrap().write_at(bytes, offset).unwrap();
}

#[track_caller]
fn expect(database: &mut Database, sql: &str, change: &str) {
    database.expect(sql, &[&format!("{TABLE}#1 {change}")]);
}

#[test]
fn a_chunk_is_reported_in_part() {
    let mut database = Database::new(CREATE);
    insert(&database, 10_000);
    write(&database, 5, &[1; 100]);
    expect(&mut database, "", "() -> (1, <[5..105] of 10000>)");

    // The first write changes a single byte, and the next two are close to each other.
    write(&database, 5, &[1, 1, 0, 1]);
    write(&database, 5000, &[2]);
    write(&database, 5060, &[3]);
    write(&database, 9999, &[4]);
    let image = "(1, <[7..8, 5000..5061, 9999..10000] of 10000>)";
    expect(&mut database, "", &format!("{image} -> {image}"));

    let image = "(1, <[5..105, 5000..5061, 9999..10000] of 10000>)";
    expect(
        &mut database,
        &format!("DELETE FROM {TABLE}"),
        &format!("{image} -> ()"),
    );
}

#[test]
fn other_changes_of_a_chunk_lose_nothing() {
    let mut database = Database::new(CREATE);
    insert(&database, 100);
    expect(&mut database, "", "() -> (1, <[] of 100>)");
    for (value, change) in [
        ("x'0001'", "(1, <100 bytes>) -> (1, [0, 1])"),
        ("'ab'", "(1, [0, 1]) -> (1, 'ab')"),
        ("x'0001'", "(1, 'ab') -> (1, [0, 1])"),
    ] {
        expect(
            &mut database,
            &format!("UPDATE {TABLE} SET vectors = {value}"),
            change,
        );
    }
    database.expect(
        &format!("UPDATE {TABLE} SET rowid = x'07', vectors = x'0100'"),
        &[
            "v_vector_chunks00#1 (1, <[1..2] of 2>) -> ()",
            "v_vector_chunks00#1 () -> ([7], <[0..1] of 2>)",
        ],
    );
}

#[test]
fn a_vector_counts_as_its_own_size() {
    const VECTOR_BYTES: usize = 1536 * 4;
    let mut database = Database::new(CREATE);
    insert(&database, 1024 * VECTOR_BYTES);
    for images in [1, 2] {
        write(&database, images * VECTOR_BYTES, &[7; VECTOR_BYTES]);
        let (before, after) = (&database.image, &database.run(""));
        let (old, new, pages) = (
            Image::new(before),
            Image::new(after),
            written(before, after),
        );
        let bytes_max = images * VECTOR_BYTES + 200;
        let changes = RowDiffer::new().diff_encoded(&old, &new, &pages, bytes_max);
        let changes = changes.unwrap().unwrap();
        assert!((images * VECTOR_BYTES..=changes.size).contains(&changes.bytes.len()));
        assert!(diff(&mut RowDiffer::new(), before, after, changes.size - 1).is_err());
        database.commit("");
    }
}

#[test]
fn writes_at_every_alignment_replay_exactly() {
    let mut database = Database::new(CREATE);
    insert(&database, 700);
    for step in 0..130_u8 {
        let number = usize::from(step);
        write(&database, number * 37 % 560, &vec![step % 3; number + 1]);
        write(&database, 699 - number, &[step + 1]);
        assert_eq!(database.commit("").tables.len(), 1);
    }
    database.commit(&format!("DELETE FROM {TABLE}"));
}

#[test]
fn an_overwritten_vector_does_not_assemble_its_blob() {
    let mut database = Database::new(CREATE);
    insert(&database, 1000 * 4096);
    database.commit("");
    for page in [0, 10, 990] {
        write(&database, page * 4096, &[7; 6144]);
        let after = database.run("");
        let pages = written(&database.image, &after);
        let (old, new) = (Counted::new(&database.image), Counted::new(&after));
        let memory = allocation_counter::measure(|| {
            database
                .differ
                .diff(&old, &new, &pages, usize::MAX)
                .unwrap();
        });
        // Only the chain's earlier pages show which row a written page belongs to.
        let reads = old.reads() + new.reads();
        assert!(
            reads < page + 40 && memory.bytes_max < 300_000,
            "{reads}, {memory:?}"
        );
        database.commit("");
    }
}

#[test]
fn written_pages_and_whole_blobs_yield_the_same_ranges() {
    let mut database = Database::new(&format!("PRAGMA page_size = 512; {CREATE}"));
    insert(&database, 5000);
    database.commit("");
    for step in 0..200_u8 {
        let number = usize::from(step);
        write(&database, number * 211 % 4400, &vec![step % 3; number * 3]);
        write(&database, number * 97 % 4800, &[step + 1]);
        write(&database, number * 97 % 4800 + number, &[step + 1]);
        write(&database, 4999 - number, &[step]);
        // Files with different page sizes are compared value by value.
        let other = Database::from_image(database.image.clone());
        let before = other.run("PRAGMA page_size = 1024; VACUUM");
        let changes = database.commit("");
        let whole = diff(&mut RowDiffer::new(), &before, &database.image, usize::MAX);
        assert_eq!(changes, whole.unwrap());
    }
}

#[test]
fn the_model_checks_partial_blobs() {
    let mut database = Database::new(CREATE);
    database.commit(&format!("INSERT INTO {TABLE} VALUES (1, x'010200')"));
    let model = database.model.clone();
    let update = database.commit(&format!("UPDATE {TABLE} SET vectors = x'010300'"));
    // An image can have a wrong byte, length or offset. That of a delete can also omit a byte.
    for (length, offset, byte, is_delete) in [
        (3, 1, 9, false),
        (4, 1, 2, false),
        (3, 3, 2, false),
        (3, 1, 2, true),
    ] {
        let mut changes = update.clone();
        let row = &mut changes.tables[0].rows[0];
        let ranges = vec![(offset, vec![byte])];
        row.before.as_mut().unwrap()[1] = Value::PartialBlob { length, ranges };
        row.after.take_if(|_| is_delete);
        assert!(model.clone().apply(&changes).is_err(), "{changes:?}");
    }
}

#[test]
fn ordinary_tables_keep_whole_values() {
    for (name, columns) in [
        (TABLE, "id INTEGER PRIMARY KEY, vectors BLOB NOT NULL"),
        (TABLE, "rowid PRIMARY KEY, vectors BLOB NOT NULL"),
        (
            "v_vector_chunks0",
            "rowid PRIMARY KEY,vectors BLOB NOT NULL",
        ),
        ("v_chunks00", "rowid PRIMARY KEY,vectors BLOB NOT NULL"),
    ] {
        let mut database = Database::new(&format!(r#"CREATE TABLE "{name}"({columns})"#));
        let changes = database.commit(&format!("INSERT INTO {name} VALUES (1, zeroblob(999))"));
        assert_eq!(
            describe(&changes),
            [format!("{name}#1 () -> (1, <999 bytes>)")]
        );
    }
}
