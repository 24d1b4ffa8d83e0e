//! `PRAGMA optimize` and ANALYZE.

use crate::fixture::{Fixture, only, table, transaction};
use sqlrep_sql::{ReadLimits, Reader, Request, Rules, Shape, SqlSettings, Value};

const SCHEMA: &str = "
    CREATE TABLE t (a, b); CREATE INDEX by_a ON t (a); CREATE INDEX by_b ON t (b);
    CREATE TABLE plain (a); INSERT INTO plain VALUES (1);
    CREATE TABLE empty (a UNIQUE); CREATE TABLE bare (a);
";

const STATISTICS: &str =
    "SELECT group_concat(format('%s %s %s', tbl, idx, stat) ORDER BY tbl, idx) FROM sqlite_stat1";

/// Returns a statement that adds rows with the columns `values`, in which `i` counts the rows.
fn fill(rows: u32, values: &str) -> String {
    format!(
        "WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {rows})
         INSERT INTO t SELECT {values} FROM n"
    )
}

fn plan(reader: &mut Reader) -> String {
    let request = Request::query("EXPLAIN QUERY PLAN SELECT * FROM t WHERE a = 1 AND b = 1");
    let reply = reader.run(&request, &ReadLimits::default()).unwrap();
    format!("{:?}", table(only(reply)).values)
}

#[test]
fn optimize_gathers_the_statistics_of_plain_sqlite() {
    for mut fixture in Fixture::both(&SqlSettings::default()) {
        let plain = rusqlite::Connection::open_in_memory().unwrap();
        plain.execute_batch(SCHEMA).unwrap();
        fixture.run(SCHEMA);
        // The second step changes the size too little, and the third exceeds the sample.
        for (rows, ours, theirs) in [
            (100, "PRAGMA optimize", "PRAGMA optimize(0x10012)"),
            (100, "PRAGMA optimize=0x10002", "PRAGMA optimize(0x10002)"),
            (5000, "PRAGMA optimize(0)", "SELECT 1"),
            (1, "PRAGMA temp.optimize", "SELECT 1"),
            (1, "PRAGMA main.OPTIMIZE", "PRAGMA optimize(0x10012)"),
            (1, "ANALYZE", "ANALYZE"),
        ] {
            let fill = fill(rows, "i, i % 2");
            plain.execute_batch(&format!("{fill}; {theirs}")).unwrap();
            fixture.run(&format!("{fill}; {ours}"));
            let expected: String = plain.query_row(STATISTICS, [], |row| row.get(0)).unwrap();
            assert_eq!(fixture.text(STATISTICS), expected, "{ours}");
        }
        let before = fixture.checksum();
        fixture.run("PRAGMA optimize");
        assert_eq!(fixture.checksum(), before, "nothing is left to do");
    }
}

#[test]
fn open_readers_plan_with_the_new_statistics() {
    for gather in ["PRAGMA optimize", "ANALYZE", "ANALYZE t"] {
        let mut fixture = Fixture::new();
        fixture.run(&format!("{SCHEMA} {}; {gather}", fill(20, "i, 1")));
        let mut reader = fixture.reader();
        assert!(plan(&mut reader).contains("by_a"), "{gather}");
        fixture.run(&format!("{}; {gather}", fill(1000, "1, i")));
        assert!(plan(&mut reader).contains("by_b"), "{gather}");
    }
}

/// Rule 33: the result doesn't depend on what the connection has run.
#[test]
fn optimize_is_independent_of_earlier_statements() {
    let checksums = [false, true].map(|reopens| {
        let mut fixture = Fixture::new();
        for name in ["x", "c", "m"] {
            fixture.run(&format!(
                "CREATE TABLE {name} (a UNIQUE); INSERT INTO {name} VALUES (1)"
            ));
        }
        fixture.run(&format!("{SCHEMA} {}; ANALYZE t", fill(10, "i, i")));
        fixture.run(&fill(500, "i, i"));
        fixture.run("SELECT * FROM t WHERE a = 1 AND b = 1");
        fixture.write(&transaction(&["PRAGMA optimize", "SELECT none"]));
        if reopens {
            fixture.reopen();
        }
        fixture.run("PRAGMA optimize");
        assert!(fixture.text(STATISTICS).contains("t by_a 510"));
        fixture.checksum()
    });
    assert_eq!(checksums[0], checksums[1]);
}

#[test]
fn optimize_is_a_write_that_has_no_effect_in_queries_and_under_earlier_rules() {
    let mut fixture = Fixture::new();
    fixture.run(&format!("{SCHEMA} {}", fill(10, "i, i")));
    let (request, before) = (Request::execute("PRAGMA optimize"), fixture.checksum());
    assert!(!fixture.reader().is_read_only(&request).unwrap());
    assert!(fixture.reader().needs_writer(&request).unwrap());
    assert!(fixture.values("PRAGMA optimize").is_empty());
    let list = Request {
        shape: Shape::Request,
        ..Request::execute("PRAGMA optimize(-1)")
    };
    let listed = ["plain", "t"].map(|name| [Value::Text(format!("ANALYZE \"main\".\"{name}\""))]);
    assert_eq!(table(only(fixture.write(&list))).values, listed);
    fixture.writer.begin_entry_under(Rules::V5);
    fixture.run("PRAGMA optimize; PRAGMA optimize(0x10002)");
    assert_eq!(fixture.checksum(), before);
}
