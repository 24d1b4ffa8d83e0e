//! The statements of a script, and its foreign keys.

use super::{Local, assert_fails};
use crate::commands::migration::version::Versioned;

const ON: &str = "PRAGMA foreign_keys=ON;";
const OFF: &str = "PRAGMA foreign_keys=OFF;";
const UNRELATED: &str = "DROP TABLE IF EXISTS cache; CREATE TABLE cache(x);";
const FAMILY: &str = "CREATE TABLE p(id PRIMARY KEY); INSERT INTO p VALUES (1);
    CREATE TABLE c(p REFERENCES p ON DELETE CASCADE); INSERT INTO c VALUES (1);";

fn run(database: &Local, script: &str) -> Result<String, String> {
    Ok(Versioned::read(script.as_bytes(), 0, 1, None)?
        .run(database, false)?
        .text)
}

/// Runs a script, and returns how new violations have affected it.
fn verdict(database: &Local, script: &str) -> &'static str {
    let result = run(database, script);
    assert_eq!(
        database.value("PRAGMA user_version"),
        i32::from(result.is_ok())
    );
    match (result, &*database.warnings.take()) {
        (Ok(_), "") => "passes",
        (Ok(_), warning) if warning.contains("without a parent") => "warns",
        (Err(why), "") if why.contains("without a parent") => "fails",
        other => panic!("{script}: {other:?}"),
    }
}

#[test]
fn a_script_that_one_transaction_would_change_is_rejected() {
    for (script, error) in [
        ("-- nothing", "no statements"),
        ("BEGIN; DROP TABLE t;", "without a COMMIT"),
        ("DROP TABLE t;\nROLLBACK", "line 2: a migration can't"),
        (
            "PRAGMA foreign_keys=1;\nDELETE FROM t; PRAGMA main.[Foreign_Keys](0); SELECT 1",
            "line 2: this statement needs",
        ),
        ("PRAGMA foreign_keys=of", "ON or OFF"),
        ("PRAGMA user_version=7", "differs"),
    ] {
        assert_fails(Versioned::read(script.as_bytes(), 0, 1, None), error);
    }
}

#[test]
fn the_steps_run_once_and_report_violated_foreign_keys() {
    let database = &Local::new(false, FAMILY);
    let orphan = "DELETE FROM p;\nPRAGMA foreign_key_check(\"c\")";
    assert_fails(run(database, orphan), "line 2: rows violate a foreign key");
    let script = "\u{feff}BEGIN;\r\nCREATE TABLE t(x); PRAGMA foreign_key_check; END;";
    let dry = Versioned::read(script.as_bytes(), 0, 1, None)
        .unwrap()
        .run(database, true);
    assert_eq!(dry.unwrap().text, "would migrate to version 1");
    assert_eq!(run(database, script).unwrap(), "migrated to version 1");
    assert_eq!(run(database, script).unwrap(), "already at version 1");
}

#[test]
fn a_rebuild_keeps_the_rows_that_refer_to_the_table() {
    let rebuild = "CREATE TABLE n(id PRIMARY KEY); INSERT INTO n SELECT * FROM p;
        DROP TABLE `P`; ALTER TABLE n RENAME TO p;";
    let create = "CREATE TABLE p(id PRIMARY KEY); INSERT INTO p VALUES (1);";
    for (script, expected, rows) in [
        (rebuild.to_owned(), "passes", 1),
        (format!("DROP TABLE p; {create}"), "passes", 1),
        (format!("{OFF}{ON}{rebuild}"), "passes", 1),
        (format!("SELECT 1;{OFF}{rebuild}{ON}{rebuild}"), "passes", 1),
        (
            format!("{OFF}{rebuild}{ON} INSERT INTO c VALUES (2)"),
            "fails",
            1,
        ),
        (
            format!("ALTER TABLE p RENAME TO o; {create} DROP TABLE o"),
            "fails",
            1,
        ),
        (format!("{ON} DELETE FROM p;{OFF}"), "passes", 0),
    ] {
        let database = Local::new(true, FAMILY);
        assert_eq!(verdict(&database, &script), expected, "{script}");
        assert_eq!(database.value("SELECT count(*) FROM c"), rows, "{script}");
    }
}

#[test]
fn violations_fail_a_script_unless_it_has_turned_the_keys_off() {
    let (delete, index) = ("DELETE FROM p;", "CREATE INDEX i ON c(p)");
    for (script, expected) in [
        (delete.to_owned(), ["passes", "fails"]),
        (format!("{UNRELATED}{delete}"), ["fails"; 2]),
        (format!("{delete}{OFF}{index}"), ["fails"; 2]),
        (format!("{OFF}{UNRELATED}{delete}{ON}{index}"), ["warns"; 2]),
        (
            format!("{ON} DROP TABLE p; CREATE TABLE p(id PRIMARY KEY)"),
            ["fails"; 2],
        ),
        (
            format!("{OFF} ALTER TABLE c ADD q REFERENCES p DEFAULT 5"),
            ["warns"; 2],
        ),
    ] {
        let found = [true, false].map(|enforces| verdict(&Local::new(enforces, FAMILY), &script));
        assert_eq!(found, expected, "{script}");
    }
}

#[test]
fn only_new_violations_count() {
    let schema = format!(
        "{FAMILY} INSERT INTO c(rowid, p) VALUES (50, 9);
        CREATE TABLE pair(a TEXT COLLATE NOCASE, b TEXT, PRIMARY KEY (b, a));
        CREATE TABLE [it's \"w\"](id PRIMARY KEY, x INT, y, FOREIGN KEY (x, y) REFERENCES pair)
            WITHOUT ROWID;
        INSERT INTO pair VALUES ('a', '1'), ('a', '02');
        INSERT INTO [it's \"w\"] VALUES (1, 7, 'a');
        CREATE TABLE lost(x REFERENCES gone(id)); INSERT INTO lost VALUES (x'ff')"
    );
    let rebuild = "CREATE TABLE n(q INT REFERENCES P(ID), r REFERENCES p);
        INSERT INTO n(q) SELECT p FROM c; DROP TABLE c; ALTER TABLE n RENAME TO C";
    for (change, is_new) in [
        ("", false),
        (rebuild, false),
        (
            "ALTER TABLE c RENAME TO d; ALTER TABLE p RENAME TO q",
            false,
        ),
        (
            "INSERT INTO [it's \"w\"] VALUES (2, 1, 'A'), (3, 8, NULL)",
            false,
        ),
        ("UPDATE c SET p = '9' WHERE p = 9", false),
        ("INSERT INTO c VALUES (9)", true),
        ("INSERT INTO lost VALUES (1)", true),
        ("DROP TABLE p", true),
        // These leave the number of violations unchanged.
        ("UPDATE p SET id = 9", true),
        ("UPDATE c SET p = 8 WHERE p = 9", true),
        ("UPDATE [it's \"w\"] SET x = 2", true),
    ] {
        let scripts = ["", OFF].map(|pragma| format!("{pragma}{UNRELATED}{change}"));
        let found = scripts.map(|script| verdict(&Local::new(false, &schema), &script));
        let expected = if is_new {
            ["fails", "warns"]
        } else {
            ["passes"; 2]
        };
        assert_eq!(found, expected, "{change}");
    }
}

#[test]
fn a_key_that_sqlite_cannot_check_is_reported() {
    let schema = "CREATE TABLE p(x); CREATE TABLE c(x REFERENCES p(x))";
    let database = Local::new(true, schema);
    assert_fails(
        run(&database, UNRELATED),
        "check foreign keys: foreign key mismatch",
    );
    run(&database, &format!("{OFF}{UNRELATED}")).unwrap();
    assert!(database.warnings.take().contains("foreign key mismatch"));
}

const REBUILD: &str = "CREATE TABLE n(id PRIMARY KEY, name); INSERT INTO n(id) SELECT id FROM p;
    DROP TABLE p; ALTER TABLE n RENAME TO p;";
const SAVE: &str = "CREATE TABLE saved AS SELECT * FROM c;";
const RESTORE: &str = "INSERT INTO c SELECT * FROM saved;";

#[test]
fn a_rebuild_that_may_insert_child_rows_twice_is_rejected() {
    let schema = format!(
        "{FAMILY} CREATE UNIQUE INDEX one ON p(id);
        CREATE TABLE middle(id PRIMARY KEY REFERENCES P ON DELETE CASCADE);
        CREATE TABLE leaf(m REFERENCES middle ON DELETE CASCADE);
        INSERT INTO middle VALUES (1); INSERT INTO leaf VALUES (1)"
    );
    for script in [
        format!("{SAVE}{REBUILD}{RESTORE}"),
        format!("{ON}{SAVE}{REBUILD}{RESTORE}"),
        format!("{OFF}{SAVE}{REBUILD}{ON}{RESTORE}"),
        format!("{REBUILD} WITH v(p) AS (SELECT 1) INSERT INTO main.\"C\" SELECT p FROM v"),
        format!("{REBUILD} INSERT INTO leaf VALUES (1)"),
    ] {
        for enforces in [true, false] {
            let database = &Local::new(enforces, &schema);
            assert_fails(run(database, &script), "--foreign-keys=on");
            assert_eq!(database.value("SELECT count(*) FROM c"), 1, "{script}");
            assert_eq!(database.value("PRAGMA user_version"), 0, "{script}");
        }
    }
}

#[test]
fn a_rebuild_may_insert_child_rows_if_that_has_one_reading() {
    let recreate = "CREATE TABLE d(p REFERENCES p ON DELETE CASCADE);
        INSERT INTO d SELECT * FROM c; DROP TABLE c; ALTER TABLE d RENAME TO c;";
    for (script, rows) in [
        (format!("{SAVE}{REBUILD} DELETE FROM c; {RESTORE}"), 1),
        (
            format!("{SAVE} DELETE FROM c;{REBUILD}{RESTORE}{RESTORE}"),
            2,
        ),
        (format!("{REBUILD}{recreate} INSERT INTO c VALUES (1)"), 2),
        (format!("{OFF}{REBUILD}{ON} INSERT INTO c VALUES (1)"), 2),
        (
            format!("{OFF}{recreate}{REBUILD} INSERT INTO c VALUES (1)"),
            2,
        ),
        (format!("{UNRELATED} INSERT INTO c VALUES (1)"), 2),
    ] {
        let database = Local::new(true, FAMILY);
        assert_eq!(verdict(&database, &script), "passes", "{script}");
        assert_eq!(database.value("SELECT count(*) FROM c"), rows, "{script}");
    }
}

#[test]
fn an_update_after_a_rebuild_is_rejected_only_if_it_could_cascade() {
    let schema = "CREATE TABLE p(id PRIMARY KEY); INSERT INTO p VALUES (1), (2);
        CREATE TABLE c(p REFERENCES p ON UPDATE CASCADE, note); INSERT INTO c VALUES (1, '')";
    for (update, is_harmless) in [
        ("UPDATE c SET note = 'a'", true),
        ("UPDATE \"p\" SET name = max(id, id = 1) WHERE id = 1", true),
        (
            "UPDATE p SET name = a IS DISTINCT FROM id FROM (SELECT 1 a), c",
            true,
        ),
        ("UPDATE p SET name = 1 IS DISTINCT FROM 2, id = -id", false),
        ("UPDATE main.P SET name = 'a', [ID] = id + 10", false),
        ("UPDATE p SET (name, id) = ('a', -id)", false),
        ("UPDATE OR REPLACE p SET name = 'a'", false),
    ] {
        let database = &Local::new(true, schema);
        let result = run(database, &format!("{OFF}{REBUILD}{ON}{update}"));
        match is_harmless {
            true => assert_eq!(result.unwrap(), "migrated to version 1"),
            false => assert_fails(result, "line 2: this statement needs foreign keys on"),
        }
    }
}

#[test]
fn a_script_may_leave_and_reenter_the_transaction_of_its_tool() {
    let script = format!("COMMIT TRANSACTION;{OFF}BEGIN;{REBUILD}COMMIT;{ON}BEGIN TRANSACTION;");
    let database = &Local::new(true, FAMILY);
    assert_eq!(verdict(database, &script), "passes");
    assert_eq!(database.value("SELECT count(*) FROM c"), 1);
}

#[test]
fn a_down_section_is_rejected_unless_it_is_empty() {
    for (up, down) in [
        ("-- +micrate Up", "-- +micrate Down"),
        ("-- rambler up", "-- rambler down"),
        ("-- @tool:up first half", "-- @tool:down second half"),
        ("/* up */", "/* down */"),
        ("-- Write your up SQL here", "-- Write your down SQL here"),
        ("-- 001_init.up.sql", "-- 001_init.down.sql"),
        ("-- 1. Up", "-- 2. Down"),
        ("-- Forward migration", "-- Backward migration"),
        ("-- Setup", "-- Teardown"),
        ("", "-- migration:down"),
        ("", "-- Down Migration (rollback)"),
        ("", "-- //@UNDO"),
        ("", "-- migrate:down transaction:false"),
        ("", "---- create above / drop below ----"),
    ] {
        let forward = format!("{up}\nCREATE TABLE t(x);\n");
        let database = &Local::new(false, "");
        let whole = format!("{forward}{down}\nDROP TABLE t;");
        assert_fails(run(database, &whole), "line 3: this section");
        assert_fails(
            run(database, &format!("{down}\nSELECT 1;\n{forward}")),
            "line 1: this section",
        );
        run(database, &format!("{forward}{down}\n-- DROP TABLE t;\n")).unwrap();
        assert_eq!(database.value("SELECT count(*) FROM t"), 0);
    }
    for heading in [
        "ROLLBACK",
        "Down: drop t",
        "DOWN migration - remove t",
        "Rollback: drop the table",
        "To roll back:",
        "Reverse migration",
        "downgrade",
    ] {
        let script = format!("CREATE TABLE t(x);\n-- {heading}\nDROP TABLE t;");
        assert_fails(run(&Local::new(false, ""), &script), "line 2: this section");
    }
    for script in [
        "-- Rollback:\n--   DROP TABLE t;\nCREATE TABLE t(x)",
        "CREATE TABLE t(x);\n--rollback DROP TABLE t;\nCREATE TABLE u(x);",
        "-- Add thumbs up count\nSELECT 1;\n-- Add thumbs down count\nSELECT 2;",
        "-- Down\n-- Up\nCREATE TABLE t(x)",
        "-- Set up the table\nCREATE TABLE t(\n-- up\na,\n-- down\nb);",
        "-- Rollback: DROP TABLE t\nCREATE TABLE t(x); -- Slow down readers\nSELECT 1",
        "CREATE TABLE t(x DEFAULT '\n-- down\n'); SELECT 1",
    ] {
        run(&Local::new(false, ""), script).unwrap();
    }
}

#[test]
fn a_comment_that_mentions_undoing_is_a_marker_above_a_removal() {
    for comment in [
        "-- Step 2: Rollback",
        "-- In case of rollback:\n-- (ask first)",
        "-- Undo changes",
        "/* Revert the changes above */",
        "-- name: down",
        "-- If you must roll back",
    ] {
        let script = |rest| format!("CREATE TABLE t(x, y);\n{comment}\n{rest};");
        for removal in [
            "DROP TABLE t",
            "DELETE FROM t",
            "ALTER TABLE t DROP COLUMN y",
            "SAVEPOINT a; drop table t",
        ] {
            let result = run(&Local::new(false, ""), &script(removal));
            assert_fails(result, "line 2: this section");
        }
        for harmless in [
            "CREATE TABLE u(x REFERENCES t ON DELETE CASCADE)",
            "CREATE TRIGGER g AFTER DELETE ON t BEGIN SELECT 1; DELETE FROM t; END",
            "CREATE TABLE u(x);\n-- No longer needed\nDROP TABLE t",
        ] {
            run(&Local::new(false, ""), &script(harmless)).unwrap();
        }
    }
}

#[test]
fn a_heading_in_the_body_of_a_trigger_is_no_marker() {
    let trigger = "CREATE TABLE t(x); CREATE TRIGGER g AFTER INSERT ON t BEGIN SELECT 1;
        -- Undo
        DELETE FROM t; END";
    run(&Local::new(false, ""), trigger).unwrap();
    for end in [";", "--> statement-breakpoint"] {
        let script = format!("{trigger}{end}\nSELECT 1;\n-- Undo\nDROP TABLE t");
        assert_fails(run(&Local::new(false, ""), &script), "line 5: this section");
    }
}

#[test]
fn a_down_marker_counts_before_the_end_of_a_statement() {
    for script in [
        "CREATE TABLE t(x)\n-- +goose Down\n;DROP TABLE t;",
        "CREATE TABLE t(x)\n-- Down\n;\nDROP TABLE t;",
        "CREATE TABLE t(x)\n/* Rollback: drop it */ ;DROP TABLE t;",
        "CREATE TABLE t(x)\n-- migrate:down\nDROP TABLE t;",
        "CREATE TABLE t(x\n-- +goose Down\n); DROP TABLE t;",
    ] {
        assert_fails(run(&Local::new(false, ""), script), "line 2: this section");
    }
    let empty = "CREATE TABLE t(x)\n-- +goose Down\n;\n";
    run(&Local::new(false, ""), empty).unwrap();
}

#[test]
fn a_chosen_setting_applies_as_in_one_transaction_of_sqlite() {
    for script in [
        format!("{SAVE}{REBUILD}{RESTORE}"),
        format!("{OFF}{SAVE}{REBUILD}{ON}{RESTORE}"),
        format!("{OFF}{REBUILD}{ON} DELETE FROM p;"),
    ] {
        for keys in [true, false] {
            let (database, plain) = (&Local::new(!keys, FAMILY), Local::new(keys, FAMILY));
            let migration = Versioned::read(script.as_bytes(), 0, 1, Some(keys)).unwrap();
            migration.run(database, false).unwrap();
            let transaction = format!("BEGIN; {script} COMMIT");
            plain.sqlite.execute_batch(&transaction).unwrap();
            let count = "SELECT count(*) FROM c";
            assert_eq!(database.value(count), plain.value(count), "{script}");
        }
    }
}
