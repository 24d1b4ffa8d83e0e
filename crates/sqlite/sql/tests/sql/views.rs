//! Virtual tables and their functions in views, triggers and constraints.

use crate::fixture::Fixture;
use rusqlite::ffi;
use sqlrep_sql::{Outcome, Rules, SqlSettings, Value};

const SCHEMA: &str = "
    CREATE VIRTUAL TABLE f5 USING fts5(x);
    CREATE VIRTUAL TABLE f4 USING fts4(x);
    CREATE VIRTUAL TABLE f3 USING fts3(x);
    CREATE VIRTUAL TABLE terms5 USING fts5vocab(f5, row);
    CREATE VIRTUAL TABLE terms4 USING fts4aux(f4);
    CREATE VIRTUAL TABLE boxes USING rtree(id, low, high);
    CREATE TABLE t (a CHECK (rtreedepth(x'0000') = 0));
    CREATE TABLE found (a, b);
    INSERT INTO f5 VALUES ('red apple'), ('green pear');
    INSERT INTO f4 SELECT x FROM f5;
    INSERT INTO f3 SELECT x FROM f5;
    INSERT INTO boxes VALUES (1, 2, 3);
    INSERT INTO t VALUES ('apple');
";

const QUERIES: [&str; 9] = [
    "SELECT x, rank FROM f5 WHERE f5 MATCH 'apple'",
    "SELECT highlight(f5, 0, '[', ']'), bm25(f5) FROM f5('apple')",
    "SELECT snippet(f5, 0, '[', ']', '', 1), 0 FROM f5('pear')",
    "SELECT snippet(f4), offsets(f4) FROM f4 WHERE f4 MATCH 'apple'",
    "SELECT matchinfo(f3), x FROM f3 WHERE x MATCH 'pear'",
    "SELECT terms5.term, terms4.documents FROM terms5 JOIN terms4 USING (term)",
    "SELECT id, rtreecheck('boxes') FROM boxes WHERE low < 5",
    "SELECT key, value FROM json_each('[1, 2]')",
    "SELECT name, type FROM pragma_table_info('t')",
];

fn plain_values(sqlite: &rusqlite::Connection, sql: &str) -> Vec<Vec<Value>> {
    let mut statement = sqlite.prepare(sql).unwrap();
    let pair = |row: &rusqlite::Row<'_>| (0..2).map(|at| row.get_ref(at).map(Into::into)).collect();
    let rows = statement.query_map([], pair).unwrap();
    rows.map(Result::unwrap).collect()
}

#[test]
fn views_and_triggers_search_as_in_plain_sqlite() {
    for mut fixture in Fixture::both(&SqlSettings::default()) {
        let plain = rusqlite::Connection::open_in_memory().unwrap();
        let run = |fixture: &mut Fixture, sql: &str| {
            plain.execute_batch(sql).unwrap();
            fixture.run(sql);
        };
        run(&mut fixture, SCHEMA);
        for (number, query) in QUERIES.iter().enumerate() {
            let objects = format!(
                "CREATE VIEW v{number} AS {query};
                 CREATE TRIGGER g{number} AFTER DELETE ON t BEGIN INSERT INTO found {query}; END"
            );
            run(&mut fixture, &objects);
            let view = format!("SELECT * FROM v{number}");
            assert!(!fixture.values(&view).is_empty(), "{query}");
            assert_eq!(
                fixture.values(&view),
                plain_values(&plain, &view),
                "{query}"
            );
        }
        let changes = "
            CREATE TRIGGER gone BEFORE DELETE ON t BEGIN DELETE FROM f5 WHERE f5 MATCH old.a; END;
            DELETE FROM t; ALTER TABLE t RENAME TO u";
        run(&mut fixture, changes);
        for sql in [
            "SELECT * FROM found ORDER BY 1, 2",
            "SELECT rowid, x FROM f5",
        ] {
            assert_eq!(fixture.values(sql), plain_values(&plain, sql), "{sql}");
        }
        // A new connection can load the CHECK constraint.
        fixture.reopen();
        fixture.run("INSERT INTO u VALUES (1)");
    }
}

#[test]
fn earlier_rules_still_distrust_the_schema() {
    let mut fixture = Fixture::new();
    fixture.run(
        "CREATE VIRTUAL TABLE f USING fts5(x); CREATE TABLE t (a);
         CREATE VIEW v AS SELECT x FROM f WHERE f MATCH 'a'",
    );
    let (copy, trust) = ("INSERT INTO t SELECT * FROM v", "PRAGMA trusted_schema=ON");
    for _ in 0..2 {
        fixture.run(copy);
        fixture.run(trust);
        fixture.writer.begin_entry_under(Rules::V5);
        assert_eq!(fixture.error(copy).message, "unsafe use of MATCH()");
        assert!(fixture.error(trust).message.contains("can't be set so"));
        fixture.writer.begin_entry();
    }
}

/// Rule 35: a view or a trigger gives no access to what a statement can't use directly.
#[test]
fn views_and_triggers_hide_nothing_from_the_authorizer() {
    let mut fixture = Fixture::new();
    fixture.run("CREATE TABLE t (a); CREATE TABLE u (a); CREATE VIRTUAL TABLE f USING fts4(x)");
    for query in [
        "SELECT sqlite_version()",
        "SELECT fts5_source_id()",
        "SELECT count(*) FROM pragma_compile_options",
        "SELECT file FROM pragma_database_list",
        "SELECT count(*) FROM pragma_optimize",
        "SELECT optimize(f) FROM f",
        "SELECT fts3_tokenizer('simple')",
        "SELECT load_extension('none')",
        "SELECT data FROM sqlite_dbpage",
        "SELECT pgsize FROM dbstat",
    ] {
        fixture.run(&format!(
            "DROP VIEW IF EXISTS v; DROP TRIGGER IF EXISTS g; CREATE VIEW v AS {query};
             CREATE TRIGGER g AFTER INSERT ON u BEGIN INSERT INTO t {query}; END"
        ));
        for sql in ["INSERT INTO t SELECT * FROM v", "INSERT INTO u VALUES (1)"] {
            let error = fixture.error(sql);
            let is_denied = error.code == ffi::SQLITE_AUTH || error.message.contains("unsafe use");
            assert!(is_denied, "{query}: {error:?}");
        }
    }
}

#[test]
fn function_that_reads_its_own_view_fails_instead_of_recursing() {
    for mut fixture in Fixture::both(&SqlSettings::default()) {
        fixture.run(
            "CREATE VIEW v AS SELECT rtreecheck('v'), 1, 2;
             CREATE TABLE t (a); INSERT INTO t VALUES (1);
             CREATE VIEW w AS SELECT count(*), 1, 2 FROM pragma_quick_check;
             CREATE TABLE u (a CHECK (a OR rtreecheck('w') NOTNULL))",
        );
        assert_eq!(
            fixture.query_error("SELECT * FROM v").code,
            ffi::SQLITE_AUTH
        );
        for sql in [
            "SELECT * FROM v",
            "INSERT INTO u VALUES (0)",
            "ALTER TABLE t ALTER COLUMN a TO a CHECK (rtreecheck('v') NOTNULL)",
        ] {
            let outcome = fixture.execute(sql);
            let is_denied = matches!(&outcome, Outcome::Failed(e) if e.code == ffi::SQLITE_AUTH);
            assert!(is_denied, "{sql}: {outcome:?}");
        }
    }
}
