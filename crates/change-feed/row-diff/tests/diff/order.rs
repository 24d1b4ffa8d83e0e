//! A copy with the same constraints accepts the changes in their order.

use crate::copy::{self, Detours};
use crate::database::{Database, describe, fill};
use crate::random::{Context, Generator, seeds};
use sqlrep_env::SimulatedEntropy;

/// Commits `sql`, and returns its changes and the detours of a stream's and a webhook's copy.
fn apply(database: &mut Database, sql: &str) -> (Vec<String>, [Detours; 2]) {
    let before = database.image.clone();
    let changes = database.commit(sql);
    (
        describe(&changes),
        copy::check(&before, &changes, &database.model),
    )
}

#[track_caller]
fn applies_in_order(setup: &str, sql: &str) {
    let (changes, detours) = apply(&mut Database::new(setup), sql);
    assert_eq!(
        detours,
        <[Detours; 2]>::default(),
        "{setup}; {sql}: {changes:#?}"
    );
}

fn rebuild(definition: &str, query: &str) -> String {
    format!(
        "CREATE TABLE new{definition}; INSERT INTO new {query};
         DROP TABLE t; ALTER TABLE new RENAME TO t;"
    )
}

#[test]
fn an_update_follows_the_update_that_releases_its_key() {
    for (column, index, released, taken) in [
        ("UNIQUE", "", "5", "5.0"),
        ("COLLATE NOCASE UNIQUE", "", "'a'", "'A'"),
        ("COLLATE NOCASE UNIQUE", "", "char(0, 97)", "char(0, 98)"),
        (", v AS (a % 10) UNIQUE", "", "5", "15"),
        ("", "(a COLLATE RTRIM DESC)", "'a'", "'a  '"),
        ("", "(a COLLATE backwards)", "'a'", "'a'"),
        ("", "(lower(a))", "'a'", "'A'"),
        ("", "(twice(a) % 10)", "3", "8"),
        ("", "(b) WHERE a > 2", "3", "4"),
    ] {
        for options in ["", "WITHOUT ROWID"] {
            let mut setup = format!(
                "CREATE TABLE t(k REAL PRIMARY KEY, b, a {column}) {options};
                 INSERT INTO t VALUES (1, 7, 1), (2, 7, {released});"
            );
            if !index.is_empty() {
                setup += &format!("CREATE UNIQUE INDEX i ON t{index}");
            }
            for alter in ["", "ALTER TABLE t ADD c", "ALTER TABLE t RENAME TO u"] {
                let sql = format!(
                    "UPDATE t SET a = 2 WHERE k = 2; UPDATE t SET a = {taken} WHERE k = 1; {alter}"
                );
                applies_in_order(&setup, &sql);
            }
        }
    }
}

#[test]
fn a_long_chain_of_updates_is_ordered() {
    for key in ["a", "a + 0"] {
        let rows = fill("t", 800, "i");
        applies_in_order(
            &format!("CREATE TABLE t(a); CREATE UNIQUE INDEX i ON t({key}); {rows}"),
            "UPDATE t SET a = -a; UPDATE t SET a = 1 - a",
        );
    }
}

#[test]
fn a_swap_has_each_row_once_and_needs_the_procedure() {
    let mut database = Database::new("CREATE TABLE t(a UNIQUE); INSERT INTO t VALUES (1), (2)");
    let (changes, [stream, _]) =
        apply(&mut database, "UPDATE t SET a = -a; UPDATE t SET a = 3 + a");
    assert_eq!((changes.len(), stream.swaps), (2, 1));
}

#[test]
fn duplicates_are_removed_before_a_constraint_is_added() {
    let setup = "CREATE TABLE t(k INTEGER PRIMARY KEY, a, b); CREATE UNIQUE INDEX old ON t(b);
                 INSERT INTO t VALUES (1, 1, 1), (2, 1, 2), (3, 1, 3)";
    for constraint in [
        "CREATE UNIQUE INDEX i ON t(a)",
        "DROP INDEX old; UPDATE t SET b = 0; CREATE UNIQUE INDEX old ON t(a)",
        &rebuild(
            "(k INTEGER PRIMARY KEY, a NOT NULL UNIQUE, b)",
            "SELECT * FROM t",
        ),
        &rebuild(
            "(k INTEGER PRIMARY KEY, \"a\", b, UNIQUE (a))",
            "SELECT * FROM t",
        ),
        "ALTER TABLE t ADD c DEFAULT 0; UPDATE t SET c = k; CREATE UNIQUE INDEX i ON t(c)",
    ] {
        let sql = format!("DELETE FROM t WHERE k = 2; UPDATE t SET a = k; {constraint}");
        applies_in_order(setup, &sql);
    }
}

#[test]
fn a_weakened_constraint_precedes_the_rows() {
    applies_in_order(
        "CREATE TABLE t(a, b, UNIQUE (a)); INSERT INTO t VALUES (1, 1), (2, 2)",
        &rebuild("(a, b UNIQUE, UNIQUE (a, b))", "SELECT 1, b FROM t"),
    );
}

#[test]
fn schema_changes_apply_one_at_a_time() {
    let setup = "CREATE TABLE u(a); CREATE TABLE t(a, b); CREATE INDEX i ON t(b);
                 INSERT INTO t VALUES (1, 2); INSERT INTO u VALUES (3)";
    for sql in [
        "ALTER TABLE t RENAME TO old; ALTER TABLE u RENAME TO t",
        "ALTER TABLE t RENAME TO old; ALTER TABLE u RENAME TO T",
        "DROP INDEX i; ALTER TABLE t DROP b; CREATE INDEX i ON t(a)",
        "DROP TABLE t; CREATE INDEX i ON u(a)",
        "DROP TABLE t; CREATE TABLE t(a PRIMARY KEY, b) WITHOUT ROWID; CREATE INDEX i ON t(b)",
    ] {
        applies_in_order(setup, sql);
    }
}

#[test]
fn renumbered_rows_apply_in_order() {
    let setup = format!(
        "CREATE TABLE t(k TEXT PRIMARY KEY, a UNIQUE); {}",
        fill("t", 9, "i, i")
    );
    for query in [
        "SELECT * FROM t WHERE a != 4 ORDER BY rowid",
        "SELECT * FROM t ORDER BY a DESC",
        "SELECT 0, 0 UNION ALL SELECT * FROM t",
        "SELECT k, a + 1 FROM t WHERE a != 4 ORDER BY rowid",
        "SELECT k, a - 1 FROM t ORDER BY a DESC",
    ] {
        applies_in_order(&setup, &rebuild("(k TEXT PRIMARY KEY, a UNIQUE)", query));
    }
}

/// Few values and several indexes make most transactions pass keys between rows.
#[test]
fn random_updates_apply_in_order_unless_no_order_exists() {
    let mut swaps = 0;
    for seed in seeds() {
        let generator = Generator(SimulatedEntropy::new(seed));
        let definition = generator.pick(&[
            "(k INTEGER PRIMARY KEY, a UNIQUE, b, c)",
            "(k TEXT PRIMARY KEY, a REAL UNIQUE, b COLLATE NOCASE, c, UNIQUE (b, c))",
            "(k TEXT PRIMARY KEY, a, b, c, v AS (a + c) UNIQUE)",
            "(k PRIMARY KEY DESC, a UNIQUE, b, c) WITHOUT ROWID",
        ]);
        let key = generator.pick(&["(lower(b))", "(b) WHERE c", "(c, twice(c) + a)"]);
        let index = format!("CREATE UNIQUE INDEX i ON t{key};");
        let mut database = Database::new(&format!(
            "PRAGMA page_size = 512; CREATE TABLE t{definition}; {index} {}",
            fill("t", 200, "i, i, 'x' || i, 0")
        ));
        for step in 0..60 {
            let statement = |_| {
                let [k, a, b, c] = [5, 7, 7, 2].map(|bound| generator.below(bound) * 47);
                let b = format!("'{}{b}'", generator.pick(&["x", "X"]));
                match generator.below(100) {
                    0 => {
                        let order = generator.pick(&["k", "k DESC", "a"]);
                        let query = format!("SELECT k, a, b, c FROM t ORDER BY {order}");
                        rebuild(definition, &query) + &index
                    }
                    1..3 => format!("DELETE FROM t WHERE k = {k}"),
                    3..12 => format!("REPLACE INTO t VALUES ({k}, {a}, {b}, {c})"),
                    12..60 => format!("UPDATE OR IGNORE t SET a = nullif({a}, 0) WHERE k = {k}"),
                    _ => format!("UPDATE OR IGNORE t SET b = {b}, c = {c} WHERE k = {k}"),
                }
            };
            let statements: Vec<String> = (0..generator.below(60)).map(statement).collect();
            let _context = Context(seed, step, &statements);
            let sql = format!("BEGIN; {}; COMMIT", statements.join(";"));
            let (changes, [stream, webhook]) = apply(&mut database, &sql);
            assert_eq!(
                (stream.misordered, webhook.misordered),
                (0, 0),
                "{changes:#?}"
            );
            swaps += stream.swaps;
        }
    }
    assert!(swaps > 0);
}
