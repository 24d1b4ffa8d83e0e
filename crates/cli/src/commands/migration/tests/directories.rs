//! The layouts of directories, and the record of their migrations.

use super::{Local, assert_fails};
use crate::commands::migration::history::History;
use tempfile::TempDir;

const LOG: &str = "SELECT group_concat(name, ' ') FROM log";
const RECORD: &str = "SELECT group_concat(name, ' ') FROM _sqlrep_migrations";

/// Creates scripts that log their names. A journal lists `1_b` and then `1_a`.
fn directory(names: &str) -> TempDir {
    let directory = TempDir::new().unwrap();
    for name in names.split(' ') {
        let script = format!(
            "CREATE TABLE IF NOT EXISTS log(name); INSERT INTO log VALUES ('{}')",
            name.replace('\'', "''")
        );
        let journal = "\u{feff}{\"entries\": [{\"idx\": 0, \"tag\": \"1_b\"}, {\"tag\": \"1_a\"}]}";
        write(
            &directory,
            name,
            if name.ends_with(".json") {
                journal
            } else {
                &script
            },
        );
    }
    directory
}

fn write(directory: &TempDir, name: &str, text: &str) {
    let path = directory.path().join(name);
    std::fs::create_dir_all(path.parent().unwrap()).unwrap();
    std::fs::write(path, text).unwrap();
}

fn run(database: &Local, files: &TempDir, baseline: Option<&str>) -> Result<String, String> {
    Ok(History::read(files.path(), baseline, None)?
        .run(database, false)?
        .text)
}

#[test]
fn each_layout_runs_in_order_and_once_even_if_responses_are_lost() {
    for (scripts, others) in [
        (
            "0001_it's.sql 0002_b.SQL",
            "README.md embed.go old/1_x.down.sql .git/1.sql",
        ),
        ("1_revert_prices.sql 2_countdown.sql", "README.md"),
        ("1_thumbs_down.up.sql", "1_thumbs_down.down.sql"),
        (
            "2_a.sql 2a_a.sql 10.sql",
            "2_a.sql~ ._2_a.sql #2_a.sql# 10.sql.orig",
        ),
        ("9_a.up.sql 10_b.up.sql", "9_a.down.sql 10_b.DOWN.sql"),
        ("1_b.sql 1_a.sql", "meta/_journal.json meta/1_snapshot.json"),
        (
            "20260101120000_b/migration.sql 20260102120000_a/migration.sql",
            "20260101120000_b/snapshot.json 20260101120000_b/down.sql",
        ),
    ] {
        let files = directory(&format!("{scripts} {others}"));
        for repeats in [false, true] {
            let database = Local {
                repeats,
                ..Local::new(false, "")
            };
            run(&database, &files, None).unwrap();
            assert!(
                run(&database, &files, None)
                    .unwrap()
                    .starts_with("already at")
            );
            assert_eq!(database.value(LOG), scripts);
        }
    }
}

#[test]
fn an_unknown_layout_is_rejected() {
    for (names, error) in [
        ("README.md up/1_a.sql", "found no migrations"),
        ("1_a.sql seed.sql", "seed.sql doesn't begin with a number"),
        ("V1__a.sql", "doesn't begin with a number"),
        ("01_a.sql 1_b.sql", "the same number"),
        ("1_a_up.sql 1_a_down.sql", "the same number"),
        ("1_a.sql 2_b.go", "2_b.go has a number"),
        ("1_a.sql 2_b.sql.txt", "has a number"),
        ("1_a/up.sql", "1_a has a number"),
        ("1_a/migration.sql 1_a/data.sql", "wouldn't run"),
        ("1_a/migration.sql 1_a/data.SQL", "data.SQL wouldn't run"),
        ("1_a/migration.sql 1_a/seeds/x.sql", "x.sql wouldn't run"),
        ("1_a.sql billing/v1/2_b.sql", "v1/2_b.sql wouldn't run"),
        ("1_a.up.sql 2_b.sql", "different layouts"),
        ("meta/_journal.json 1_a.sql", "1_b.sql is missing"),
        (
            "meta/_journal.json 1_a.sql 1_b.sql 2.sql",
            "doesn't list 2.sql",
        ),
    ] {
        assert_fails(History::read(directory(names).path(), None, None), error);
    }
}

#[test]
fn a_rejected_script_changes_nothing_and_a_failed_one_keeps_the_earlier_ones() {
    let (database, files) = (&Local::new(false, ""), &directory("1.sql 3.sql"));
    write(
        files,
        "2.sql",
        "-- +goose Up\n-- +goose Down\nDROP TABLE log",
    );
    assert_fails(run(database, files, None), "2.sql: line 2: this section");
    assert_eq!(database.value("PRAGMA schema_version"), 0);
    write(files, "2.sql", "DELETE FROM log;\nDROP TABLE x");
    let error = "2.sql: line 2: no such table: x (the migrations up to 1.sql stay applied)";
    assert_fails(run(database, files, None), error);
    assert_eq!([LOG, RECORD].map(|it| database.value(it)), ["1.sql"; 2]);
    write(files, "2.sql", "-- nothing");
    assert_eq!(run(database, files, None).unwrap(), "applied 2.sql, 3.sql");
    assert!(database.warnings.take().contains("2.sql has no statements"));
}

#[test]
fn a_directory_that_contradicts_the_record_runs_nothing() {
    let database = &Local::new(false, "");
    let migrate = |names, baseline| run(database, &directory(names), baseline);
    migrate("1.sql 3.sql", None).unwrap();
    assert_fails(migrate("1.sql 2.sql 3.sql", None), "lacks 2.sql, but has");
    assert_fails(
        migrate("1.sql 3_renamed.sql", None),
        "has 3.sql, which isn't",
    );
    assert_fails(
        migrate("1.sql 3.sql 4.sql", Some("4")),
        "before the baseline",
    );
    migrate("1.sql", None).unwrap();
    assert!(database.warnings.take().contains("has 3.sql, which isn't"));
    assert_eq!(database.value(LOG), "1.sql 3.sql");
}

#[test]
fn a_database_with_tables_needs_a_baseline() {
    let files = &directory("01_a.sql 02_b.sql");
    for (baseline, log) in [
        ("none", Some("01_a.sql 02_b.sql")),
        ("1", Some("02_b.sql")),
        ("01_a", Some("02_b.sql")),
        ("migrations/02_b.sql", None),
    ] {
        let database = &Local::new(false, "CREATE TABLE log(name)");
        assert_fails(run(database, files, None), "pass --baseline");
        assert_fails(run(database, files, Some("3")), "matches no migration");
        for baseline in [Some(baseline), Some(baseline), None] {
            run(database, files, baseline).unwrap();
        }
        assert_eq!(database.value(LOG).as_str(), log);
        assert_eq!(database.value(RECORD), "01_a.sql 02_b.sql");
    }
    let empty = run(&Local::new(false, ""), files, Some("1"));
    assert_eq!(empty.unwrap(), "applied 01_a.sql, 02_b.sql");
}

#[test]
fn neither_a_dry_run_nor_a_failure_records_the_baseline() {
    let (database, files) = (&Local::new(false, "CREATE TABLE t(x)"), &directory("3.sql"));
    write(files, "1.sql", "VACUUM");
    write(files, "2.sql", "CREATE TABLE t(x)");
    let dry = History::read(files.path(), Some("1"), None)
        .unwrap()
        .run(database, true);
    assert_eq!(
        dry.unwrap().text,
        "would record the baseline 1.sql; would apply 2.sql, 3.sql"
    );
    assert_fails(run(database, files, Some("1")), "already exists");
    let done = run(database, files, Some("2"));
    assert_eq!(done.unwrap(), "recorded the baseline 2.sql; applied 3.sql");
}

#[test]
fn pending_timestamps_whose_two_orders_differ_are_rejected() {
    let long = "20250110090000_a.sql 20250210090000_b.sql";
    let files = &directory(&format!("{long} 20250310_c.sql"));
    let error = "20250310_c.sql comes before 20250110090000_a.sql by number, but after it by name";
    let empty = &Local::new(false, "");
    assert_fails(run(empty, files, None), error);
    assert_eq!(empty.value("PRAGMA schema_version"), 0);
    let used = &Local::new(false, "CREATE TABLE log(name)");
    assert_fails(run(used, files, Some("20250210090000")), "by number");

    write(files, "20250410090000_d.sql", "SELECT 1");
    run(used, files, Some("20250410090000")).unwrap();
    write(files, "20250510090000_e.sql", "SELECT 1");
    assert_eq!(
        run(used, files, None).unwrap(),
        "applied 20250510090000_e.sql"
    );

    let names = format!("9_x.sql 1700000000_y.sql {long}");
    run(empty, &directory(&names), None).unwrap();
    assert_eq!(empty.value(LOG), names);
}

#[test]
fn an_undo_file_is_rejected_unless_it_has_been_applied() {
    for undo in [
        "2_a.undo.sql",
        "2_a.ROLLBACK.sql",
        "2.revert.sql",
        "2_a_down.sql",
        "2-a-downgrade.sql",
    ] {
        let files = &directory(&format!("1_a.sql {undo} 3_b.sql"));
        let empty = &Local::new(false, "");
        let error = format!("{undo}: this file may undo");
        assert_fails(run(empty, files, None), &error);
        assert_eq!(empty.value("PRAGMA schema_version"), 0);
        let used = &Local::new(false, "CREATE TABLE log(name)");
        run(used, files, Some("2")).unwrap();
        assert_eq!(used.value(LOG), "3_b.sql");
    }
}

#[test]
fn a_journal_in_utf16_decides_what_is_a_migration() {
    let files = &directory("1_add_undo.sql meta/_journal.json");
    let journal = "\u{feff}{\"entries\": [{\"tag\": \"1_add_undo\"}]}";
    let wide = Vec::from_iter(journal.encode_utf16().flat_map(u16::to_le_bytes));
    std::fs::write(files.path().join("meta/_journal.json"), wide).unwrap();
    let done = run(&Local::new(false, ""), files, None);
    assert_eq!(done.unwrap(), "applied 1_add_undo.sql");
}

const FAMILY: &str = "CREATE TABLE p(id PRIMARY KEY); INSERT INTO p VALUES (1);
    CREATE TABLE c(p REFERENCES p ON DELETE CASCADE); INSERT INTO c VALUES (1)";
const SAVE: &str = "CREATE TABLE saved AS SELECT * FROM c";
const REBUILD: &str = "PRAGMA foreign_keys=OFF; CREATE TABLE n(id PRIMARY KEY);
    INSERT INTO n SELECT * FROM p; DROP TABLE p; ALTER TABLE n RENAME TO p";

fn numbered(scripts: &[&str]) -> TempDir {
    let files = TempDir::new().unwrap();
    for (number, script) in (1..).zip(scripts) {
        write(&files, &format!("{number}.sql"), script);
    }
    files
}

#[test]
fn rows_that_a_later_script_restores_are_not_duplicated() {
    let files = &numbered(&[
        FAMILY,
        SAVE,
        REBUILD,
        "INSERT INTO c SELECT * FROM saved; DROP TABLE saved",
        "INSERT INTO c SELECT id FROM p",
    ]);
    let migrate = |database, keys| History::read(files.path(), None, keys)?.run(database, false);
    let count = "SELECT count(*) FROM c";

    let kept = &Local::new(false, "");
    for keys in [None, Some(true)] {
        assert_fails(
            migrate(kept, keys),
            "4.sql: line 1: this statement restores",
        );
        assert_eq!(kept.value(count), 1);
    }
    migrate(kept, Some(false)).unwrap();
    assert_eq!(kept.value(count), 3);

    let cascaded = &Local::new(false, "");
    migrate(cascaded, Some(true)).unwrap();
    assert_eq!(cascaded.value(count), 2);
}

#[test]
fn restored_rows_are_followed_through_copies_views_and_renames() {
    let mut duplicated = Vec::new();
    for (detour, restore) in [
        ("ALTER TABLE saved RENAME TO s", "c SELECT * FROM s"),
        (
            "CREATE TABLE s AS SELECT * FROM saved; DROP TABLE saved",
            "c SELECT * FROM s",
        ),
        (
            "CREATE VIEW v AS SELECT * FROM saved; CREATE VIEW w AS SELECT * FROM v",
            "c SELECT * FROM w",
        ),
        ("ALTER TABLE c RENAME TO d", "d SELECT * FROM saved"),
        ("ALTER TABLE main.p RENAME TO q", "c SELECT * FROM saved"),
        ("SELECT 1", "c SELECT s.p FROM p, saved s WHERE s.p = p.id"),
    ] {
        let restore = format!("INSERT INTO {restore}");
        let together = format!("{REBUILD}; {detour}; {restore}");
        for scripts in [
            &[FAMILY, SAVE, REBUILD, detour, &restore][..],
            &[FAMILY, SAVE, &together],
        ] {
            match run(&Local::new(false, ""), &numbered(scripts), None) {
                Ok(_) => duplicated.push(scripts[2..].join("\n")),
                rejected => assert_fails(rejected, "--foreign-keys=off"),
            }
        }
    }
    assert!(duplicated.is_empty(), "{duplicated:#?}");
}

#[test]
fn rows_that_were_never_saved_may_be_inserted_after_a_rebuild() {
    let rebuild_child = "PRAGMA foreign_keys=OFF; CREATE TABLE n(p REFERENCES p ON DELETE CASCADE);
        INSERT INTO n SELECT * FROM c; DROP TABLE c; ALTER TABLE n RENAME TO c";
    for (before, source) in [
        ("CREATE VIEW v AS SELECT * FROM c", "v"),
        (rebuild_child, "c"),
        (
            "ALTER TABLE saved RENAME TO s; CREATE TABLE saved AS SELECT 1",
            "saved",
        ),
        (
            "CREATE VIEW v AS SELECT * FROM saved; DROP VIEW v; CREATE TABLE v AS SELECT 1",
            "v",
        ),
    ] {
        let insert = format!("INSERT INTO c SELECT * FROM {source}");
        let database = &Local::new(false, "");
        let files = &numbered(&[FAMILY, SAVE, before, REBUILD, &insert]);
        run(database, files, None).unwrap();
        assert_eq!(database.value("SELECT count(*) FROM c"), 2, "{before}");
    }
}

#[test]
fn a_delete_that_relies_on_a_cascade_leaves_no_orphans() {
    let (database, delete) = (&Local::new(false, ""), "DELETE FROM p");
    let rows = "SELECT (SELECT count(*) FROM p) + count(*) FROM c";
    let result = run(database, &numbered(&[FAMILY, delete]), None);
    assert_fails(result, "begin the script with PRAGMA foreign_keys=ON");
    assert_eq!(database.value(rows), 2);
    let delete = format!("PRAGMA foreign_keys=ON; {delete}");
    run(database, &numbered(&[FAMILY, &delete]), None).unwrap();
    assert_eq!(database.value(rows), 0);
}
