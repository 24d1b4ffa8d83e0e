//! The comparison of unrelated files.

use crate::cost::Counted;
use crate::database::{Database, fill};
use sqlrep_row_diff::{Image, is_logically_equal};

fn original() -> Database {
    Database::new(&format!(
        "CREATE TABLE r(k INTEGER PRIMARY KEY, a); CREATE TABLE w(k PRIMARY KEY, a) WITHOUT ROWID;
         CREATE TABLE n(a); INSERT INTO n VALUES (1); {} {}",
        fill("r", 500, "i * 7919 % 503, zeroblob(i % 10 * 600)"),
        fill("w", 500, "i * 7919 % 503, zeroblob(i % 10 * 600)"),
    ))
}

#[test]
fn files_are_equal_unless_objects_rows_or_rowids_differ() {
    let image = original().image;
    let cases = [
        (
            "ANALYZE; PRAGMA page_size = 512; PRAGMA auto_vacuum = FULL; VACUUM",
            true,
        ),
        ("CREATE VIEW v AS SELECT 1", false),
        ("UPDATE n SET rowid = 2", false),
        ("UPDATE n SET a = 1.0", false),
        (
            "UPDATE r SET a = CAST(substr(a, 2) || 'x' AS BLOB) WHERE length(a) > 5000",
            false,
        ),
        ("DELETE FROM w WHERE k = (SELECT max(k) FROM w)", false),
        (
            "UPDATE w SET k = -1 WHERE k = (SELECT min(k) FROM w)",
            false,
        ),
    ];
    for (sql, expected) in cases {
        let other = Database::from_image(image.clone()).run(sql);
        let (image, other) = (Image::new(&image), Image::new(&other));
        assert_eq!(
            is_logically_equal(&image, &other).unwrap(),
            expected,
            "{sql}"
        );
        assert_eq!(
            is_logically_equal(&other, &image).unwrap(),
            expected,
            "{sql}"
        );
    }
    let empty = Database::new("PRAGMA user_version = 1").image;
    assert!(is_logically_equal(&Image::new(&[]), &Image::new(&empty)).unwrap());
    assert!(!is_logically_equal(&Image::new(&[]), &Image::new(&image)).unwrap());
}

#[test]
fn the_comparison_stops_at_the_first_difference() {
    let database = original();
    let other = database.run("INSERT INTO r VALUES (-1, 0)");
    let before = Counted::new(&database.image);
    assert!(!is_logically_equal(&before, &Image::new(&other)).unwrap());
    assert!(before.reads() < 10, "{}", before.reads());
}
