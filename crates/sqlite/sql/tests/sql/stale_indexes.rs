//! Indexes whose expressions another SQLite has computed.

use crate::fixture::{Fixture, transaction};
use rusqlite::ffi;
use rusqlite::functions::FunctionFlags;
use sqlrep_sql::{OpenTransaction, Outcome, Request, Rules, SqlSettings, Stop};
use sqlrep_vfs::{Connection, Kind};

const TABLE: &str = "CREATE TABLE t (id INTEGER PRIMARY KEY, x, name, r AS (round(x)))";

/// The index `i` of each kind that can be stale.
const INDEXES: [&str; 4] = [
    "(round(x))",
    "(r)",
    "(name) WHERE round(x) = 0",
    "(name) WHERE round(x) = 1",
];

/// Fills the table on a connection that rounds upwards, and has its own `lower()`.
fn stale(mut fixture: Fixture, index: &str) -> Fixture {
    let kind = Kind::Writer {
        normalize_version: true,
    };
    let mut other = Connection::open(&fixture.store, &fixture.env, kind).unwrap();
    let sqlite = other.sqlite_mut();
    let flags = FunctionFlags::SQLITE_DETERMINISTIC | FunctionFlags::SQLITE_INNOCUOUS;
    let round =
        sqlite.create_scalar_function("round", 1, flags, |call| Ok(call.get::<f64>(0)?.ceil()));
    round.unwrap();
    let lower = sqlite.create_scalar_function("lower", 1, flags, |call| call.get::<String>(0));
    lower.unwrap();
    let rows = "INSERT INTO t VALUES (1, 0, 'A'), (2, 0.4, 'B'), (3, 7, 'C')";
    let sql = format!("{TABLE}; {index}; {rows}");
    sqlite.execute_batch(&sql).unwrap();
    drop(other);
    fixture.finish();
    assert_ne!(fixture.text("PRAGMA integrity_check"), "ok", "{index}");
    fixture
}

fn in_both_modes(index: &str) -> [Fixture; 2] {
    let sql = format!("CREATE INDEX i ON t {index}");
    Fixture::both(&SqlSettings::default()).map(|fixture| stale(fixture, &sql))
}

#[test]
fn reindex_repairs_a_stale_index() {
    for index in INDEXES {
        for sql in ["REINDEX", "REINDEX t", "REINDEX main.\"I\""] {
            for mut fixture in in_both_modes(index) {
                fixture.run(sql);
                assert_eq!(fixture.text("PRAGMA integrity_check"), "ok", "{index}");
            }
        }
    }
}

#[test]
fn an_index_that_an_application_may_own_is_repaired_only_by_name() {
    for index in ["(lower(name))", "(name COLLATE NOCASE, round(x))"] {
        for mut fixture in in_both_modes(index) {
            for sql in ["REINDEX", "REINDEX t", "REINDEX expressions"] {
                let error = fixture.error(sql);
                assert!(error.message.contains("REINDEX main.\"i\""), "{error:?}");
            }
            fixture.run("REINDEX main.\"i\"");
            assert_eq!(fixture.text("PRAGMA integrity_check"), "ok", "{index}");
        }
    }
}

#[test]
fn alter_column_does_not_rebuild_a_stale_index() {
    for mut fixture in in_both_modes(INDEXES[0]) {
        let alter = "ALTER TABLE t ALTER COLUMN name TO name TEXT";
        let error = fixture.error(alter);
        assert!(error.message.contains("REINDEX main.\"i\""), "{error:?}");
        fixture.run("REINDEX i");
        fixture.run(alter);
    }
}

#[test]
fn a_duplicate_fails_the_repair_of_a_unique_index() {
    for fixture in Fixture::both(&SqlSettings::default()) {
        let mut fixture = stale(fixture, "CREATE UNIQUE INDEX i ON t (round(x))");
        let before = fixture.checksum();
        let error = fixture.error("REINDEX i");
        assert_eq!(error.code, ffi::SQLITE_CONSTRAINT_UNIQUE, "{error:?}");
        assert_eq!(fixture.checksum(), before);
        fixture.run("DELETE FROM t WHERE id = 2; REINDEX i");
        assert_eq!(fixture.text("PRAGMA integrity_check"), "ok");
    }
}

#[test]
fn a_write_that_misses_an_entry_names_the_remedy_and_has_no_effect() {
    for mut fixture in in_both_modes(INDEXES[2]) {
        let before = fixture.checksum();
        for sql in ["DELETE FROM t WHERE id < 3", "UPDATE t SET name = 'D'"] {
            let error = fixture.error(sql);
            assert!(error.message.contains("REINDEX"), "{error:?}");
            let reply = fixture.write(&transaction(&["DELETE FROM t WHERE id = 3", sql]));
            assert_eq!(reply.outcomes.last(), Some(&Outcome::Failed(error)));
            assert_eq!(fixture.writer.take_internal_error(), None);
            assert_eq!(fixture.checksum(), before);
        }
        let writer = &mut fixture.writer;
        let mut session = OpenTransaction::begin(writer, Stop::default()).unwrap();
        let context = || sqlrep_sql::ExecutionContext {
            now: sqlrep_env::UnixMillis(1),
            seed: 1,
        };
        let delete = Request::execute("DELETE FROM t WHERE id < 3");
        let reply = session.run(writer, &delete, context).unwrap();
        assert!(format!("{reply:?}").contains("REINDEX"), "{reply:?}");
        assert!(!session.is_open());
        fixture.run("REINDEX i; DELETE FROM t WHERE id < 3");
    }
}

#[test]
fn an_entry_without_a_row_fails_its_statement_and_names_the_remedy() {
    for mut fixture in in_both_modes(INDEXES[3]) {
        // The row no longer satisfies the condition, so its entry remains.
        fixture.run("DELETE FROM t WHERE id = 2");
        let select = "SELECT x FROM t INDEXED BY i WHERE round(x) = 1 AND name > ''";
        let error = fixture.query_error(select);
        assert!(error.message.contains("REINDEX"), "{error:?}");
        let copy = format!("CREATE TABLE copy AS {select}");
        assert_eq!(fixture.error(&copy), error);
        assert_eq!(fixture.writer.take_internal_error(), None);
        fixture.run("REINDEX i");
        assert!(fixture.values(select).is_empty());
    }
}

#[test]
fn sqlite_finds_the_stale_entry_of_an_expression_by_its_row() {
    for index in &INDEXES[..2] {
        for mut fixture in in_both_modes(index) {
            fixture.run("DELETE FROM t WHERE id = 2");
            assert_eq!(fixture.text("PRAGMA integrity_check"), "ok", "{index}");
        }
    }
}

#[test]
fn earlier_rules_keep_their_errors() {
    let [mut fixture, _] = in_both_modes(INDEXES[2]);
    fixture.writer.begin_entry_under(Rules::V10);
    assert_eq!(
        fixture.error("REINDEX i").message,
        "can't rebuild index i of table t: it doesn't match the node's collations and functions, \
         so an application may define them differently; do this in the application, or drop the \
         index and create it again"
    );
    let error = fixture.error("DELETE FROM t WHERE id = 2");
    assert_eq!(error.code, ffi::SQLITE_INTERNAL);
}
