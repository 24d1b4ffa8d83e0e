//! Rule 45: a statement that needs too much memory fails with an SQL error and changes nothing.

use crate::fixture::{Fixture, only, table, transaction};
use sqlrep_env::{MemoryBudget, UnixMillis};
use sqlrep_sql::{
    Draft, ExecutionContext, OpenTransaction, Outcome, Parameter, ReadLimits, Reader, Request,
    Rules, SqlError, SqlSettings, Statement, Stop, Value,
};
use sqlrep_store::PinKind;
use sqlrep_vfs::MemoryPool;
use sqlrep_vfs::rusqlite::ffi;
use std::sync::Arc;

const LIMIT: u64 = 8 << 20;

const SCENE: ExecutionContext = ExecutionContext {
    now: UnixMillis(1),
    seed: 1,
};

/// Prefixes `select` with a table `c` of `count` rows, each with 100 kB of text in `v`.
fn over_rows(count: u32, select: &str) -> String {
    format!(
        "WITH RECURSIVE c(i, v) AS (SELECT 1, printf('%.*c', 100000, 'x') UNION ALL \
         SELECT i + 1, v FROM c WHERE i < {count}) {select}"
    )
}

/// One query for each way in which SQLite allocates. Each needs far more than [`LIMIT`].
fn large_queries() -> Vec<String> {
    let terms = |term: &str, count| vec![term; count].join(", ");
    let mut queries = [
        "SELECT length(json_group_array(v)) FROM c",
        "SELECT length(jsonb_group_object(i, v)) FROM c",
        "SELECT length(group_concat(v)) FROM c",
        "SELECT max(length(w)) FROM (SELECT group_concat(v) OVER (ROWS 300 PRECEDING) w FROM c)",
    ]
    .map(|select| over_rows(300, select))
    .to_vec();
    let sorted = "SELECT max(length(w)) FROM (SELECT i || replace(v, 'x', 'xxxxxxxxxxxxxxxxxxxx') w \
                  FROM c ORDER BY w LIMIT -1)";
    queries.push(over_rows(20, sorted));
    queries.extend(
        [
            "SELECT length(printf('%.*c', 30000000, 'x'))",
            "SELECT length(replace(hex(zeroblob(500000)), '0', '012345678901234567890123456789'))",
            "SELECT length(randomblob(30000000))",
            "SELECT zeroblob(30000000)",
            "WITH RECURSIVE d(v) AS (SELECT 'x' UNION ALL SELECT v || v FROM d LIMIT 26) \
             SELECT max(length(v)) FROM d",
            "SELECT json_array_length('[' || replace(hex(zeroblob(1500000)), '0', '1,') || '1]')",
        ]
        .map(String::from),
    );
    queries.push(format!("SELECT {}", terms("hex(randomblob(500000))", 30)));
    queries
}

#[track_caller]
fn assert_too_large(outcome: &Outcome, setting: &str) {
    let Outcome::Failed(SqlError { code, message }) = outcome else {
        panic!("the statement succeeded");
    };
    assert_eq!(*code, ffi::SQLITE_TOOBIG, "{message}");
    let named = message.contains("bytes of memory") && message.contains(setting);
    assert!(named, "{message}");
}

fn limited_fixtures() -> [Fixture; 2] {
    Fixture::both(&SqlSettings::default()).map(|mut fixture| {
        fixture.writer.set_memory_limit(LIMIT);
        fixture.run("CREATE TABLE t(a)");
        fixture
    })
}

fn list(texts: &[&str]) -> Request {
    Request {
        transaction: false,
        ..transaction(texts)
    }
}

fn read(reader: &mut Reader, sql: &str) -> Outcome {
    let reply = reader.run(&Request::query(sql), &ReadLimits::default());
    only(reply.unwrap())
}

fn draft(fixture: &Fixture, pool: &Arc<MemoryPool>) -> Draft {
    let pin = Arc::new(fixture.store.pin(PinKind::Sql));
    let draft = Draft::begin(&fixture.store, &fixture.env, &fixture.settings, pin);
    draft.unwrap().with_memory(LIMIT, pool)
}

#[test]
fn a_retry_is_advised_only_for_a_result_that_can_fit() {
    const BUDGET: usize = 1 << 20;
    let (fixture, budget) = (Fixture::new(), MemoryBudget::new(BUDGET));
    let limits = ReadLimits {
        room: Some(budget.clone()),
        ..ReadLimits::default()
    };
    let mut reader = fixture.reader();
    let mut read = |rows: usize, bytes: usize| {
        let sql = format!(
            "WITH RECURSIVE c(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM c WHERE i < {rows}) \
             SELECT zeroblob({bytes}) FROM c"
        );
        only(reader.run(&Request::query(sql), &limits).unwrap())
    };
    for (rows, bytes) in [(1, 2 * BUDGET), (2 * BUDGET / 1000, 1000)] {
        let Outcome::Failed(SqlError { code, message }) = read(rows, bytes) else {
            panic!("the query succeeded");
        };
        assert_eq!(code, ffi::SQLITE_TOOBIG, "{message}");
        assert!(message.contains("1048576 bytes (this node's --memory)"));
    }
    let mut other = budget.reservation();
    assert!(other.grow(BUDGET / 2));
    let busy = read(900, 1000);
    let is_busy = |error: &SqlError| error.message.contains("try again");
    assert!(matches!(&busy, Outcome::Failed(error) if is_busy(error)));
    drop(other);
    assert!(matches!(read(900, 1000), Outcome::Rows(_)));
}

#[test]
fn a_query_is_bounded_by_the_pool() {
    let (fixture, pool) = (Fixture::new(), MemoryPool::new(LIMIT / 2));
    let mut reader = fixture.reader().with_memory_pool(&pool);
    for sql in large_queries() {
        assert_too_large(&read(&mut reader, &sql), "--memory");
        assert_eq!(pool.bytes_reserved(), 0);
        let small = read(&mut reader, "SELECT length(hex(zeroblob(1000000)))");
        assert_eq!(table(small).values, [[Value::Integer(2_000_000)]]);
    }
}

#[test]
fn a_write_is_bounded_by_its_limit_in_both_modes() {
    for mut fixture in limited_fixtures() {
        fixture.run("CREATE VIRTUAL TABLE f USING fts5(a)");
        let before = fixture.checksum();
        let create = |select| format!("CREATE TABLE large AS {select}");
        let mut writes: Vec<String> = large_queries().into_iter().map(create).collect();
        let words = "WITH RECURSIVE c(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM c LIMIT 150000)";
        writes.push(format!(
            "{words} INSERT INTO f SELECT group_concat(i, ' ') FROM c"
        ));
        let rows = vec!["(1)"; 200_000].join(",");
        writes.push(format!("INSERT INTO t VALUES {rows}"));
        // SQLite writes a trailing zeroblob without allocating it.
        writes.retain(|sql| !sql.ends_with("zeroblob(30000000)"));
        for sql in writes {
            assert_too_large(&fixture.execute(&sql), "write_memory_bytes_max");
            assert_eq!(fixture.checksum(), before);
            assert_eq!(fixture.writer.take_internal_error(), None);
        }
        fixture.run("INSERT INTO f VALUES ('word'); INSERT INTO f(f) VALUES ('integrity-check')");
    }
}

#[test]
fn only_the_statement_or_its_transaction_is_rolled_back() {
    let large = "INSERT INTO t VALUES (2), (printf('%.*c', 30000000, 'x'))";
    let texts = [
        "INSERT INTO t VALUES (1)",
        large,
        "INSERT INTO t VALUES (3)",
    ];
    for mut fixture in limited_fixtures() {
        let reply = fixture.write(&transaction(&texts));
        assert_eq!(reply.outcomes.len(), 2);
        assert_too_large(&reply.outcomes[1], "write_memory_bytes_max");
        assert_eq!(fixture.text("SELECT count(*) FROM t"), "0");
        let reply = fixture.write(&list(&texts));
        assert_too_large(&reply.outcomes[1], "write_memory_bytes_max");
        assert_eq!(fixture.text("SELECT group_concat(a) FROM t"), "1,3");
    }
}

/// Raises the limit in small steps, so that allocations fail in many different places.
#[test]
fn a_statement_is_atomic_wherever_its_allocation_fails() {
    let [mut fixture, _] = limited_fixtures();
    for sql in [
        "CREATE TABLE u(id INTEGER PRIMARY KEY AUTOINCREMENT, b UNIQUE, c CHECK (c <> 0))",
        "CREATE VIRTUAL TABLE f USING fts5(a)",
        "CREATE VIRTUAL TABLE r USING rtree(id, low, high)",
        "CREATE TRIGGER copy AFTER INSERT ON u BEGIN INSERT INTO f VALUES (new.b); END",
        "INSERT INTO u(b) SELECT hex(randomblob(3000)) FROM json_each('[1,2,3,4]') RETURNING b",
        "INSERT INTO r SELECT id, id, sqrt(id) + 9 FROM u",
        "UPDATE OR FAIL u SET c = (SELECT count(*) + 1 FROM f WHERE f MATCH 'a*')",
        "INSERT INTO f(f) VALUES ('optimize')",
        "CREATE INDEX i ON u(c, b)",
        "CREATE VIEW v AS SELECT b, row_number() OVER (ORDER BY c) FROM u",
        "ALTER TABLE u RENAME COLUMN c TO d",
        "ANALYZE",
        "DROP TABLE r",
        "VACUUM",
    ] {
        let before = fixture.checksum();
        let mut limit = 0;
        loop {
            fixture.writer.set_memory_limit(limit);
            let outcome = fixture.execute(sql);
            assert_eq!(
                fixture.writer.take_internal_error(),
                None,
                "{sql} with {limit}"
            );
            if !matches!(outcome, Outcome::Failed(_)) {
                break;
            }
            // Result rows have their own message.
            let message = format!("{outcome:?}");
            assert!(message.contains("write_memory"), "{sql}: {message}");
            assert_eq!(fixture.checksum(), before, "{sql} with {limit}");
            limit += 200 + limit / 20;
        }
    }
    assert_eq!(fixture.text("PRAGMA integrity_check"), "ok");
    assert_eq!(fixture.text("SELECT count(*) FROM f"), "4");
}

#[test]
fn entries_of_earlier_versions_have_no_limit() {
    let [mut fixture, _] = limited_fixtures();
    let sql = "INSERT INTO t SELECT length(printf('%.*c', 30000000, 'x'))";
    fixture.writer.begin_entry_under(Rules::V4);
    fixture.run(sql);
    fixture.writer.begin_entry_under(Rules::V5);
    assert_too_large(&fixture.execute(sql), "write_memory_bytes_max");
}

#[test]
fn work_that_streams_needs_little_memory() {
    let [mut fixture, _] = limited_fixtures();
    let rows = "WITH RECURSIVE c(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM c LIMIT 12000)";
    fixture.run(&format!(
        "{rows} INSERT INTO t SELECT printf('%0900d', i * 7919 % 12000) FROM c"
    ));
    fixture.run("CREATE INDEX i ON t(a)");
    fixture.run("VACUUM");
    // Each text is cached on its second use, and together they exceed the limit.
    let padding = "x".repeat(100_000);
    let texts = (0..200).map(|n| format!("SELECT {}, length('{padding}')", n / 2));
    let texts: Vec<String> = texts.collect();
    let request = list(&Vec::from_iter(texts.iter().map(String::as_str)));
    let mut reader = fixture.reader().with_memory_pool(&MemoryPool::new(LIMIT));
    let read = reader.run(&request, &ReadLimits::default()).unwrap();
    for reply in [fixture.write(&request), read] {
        let failed = |outcome: &&Outcome| matches!(outcome, Outcome::Failed(_));
        assert_eq!(reply.outcomes.iter().find(failed), None);
    }
}

#[test]
fn the_rows_that_a_write_returns_are_bounded_too() {
    let [mut fixture, _] = limited_fixtures();
    let error = fixture.error(&over_rows(50, "INSERT INTO t SELECT v FROM c RETURNING a"));
    let message = error.message;
    assert!(message.contains("half of write_memory"), "{message}");
}

/// SQLite copies a parameter for each column when the column is read.
#[test]
fn reading_a_value_at_the_limit_is_an_sql_error() {
    let fixture = Fixture::new();
    let mut request = Request::query("");
    request.statements[0] = Statement {
        sql: format!("SELECT {}", vec!["?1"; 40].join(", ")),
        parameters: vec![Parameter::Positional(Value::Text("x".repeat(1 << 20)))],
    };
    let mut reader = fixture.reader().with_memory_pool(&MemoryPool::new(LIMIT));
    let reply = reader.run(&request, &ReadLimits::default()).unwrap();
    assert_too_large(&only(reply), "--memory");
}

#[test]
fn classifying_a_statement_is_bounded_too() {
    let [fixture, _] = limited_fixtures();
    let pool = MemoryPool::new(1 << 20);
    let mut reader = fixture.reader().with_memory_pool(&pool);
    let rows = vec!["(1)"; 200_000].join(",");
    let select = Request::query(format!("SELECT * FROM (VALUES {rows})"));
    let insert = Request::execute(format!("INSERT INTO t VALUES {rows}"));
    assert!(reader.is_read_only(&select).unwrap());
    assert!(!reader.is_read_only(&insert).unwrap());
    assert!(reader.needs_writer(&insert).unwrap());
    assert_eq!(pool.bytes_reserved(), 0);
}

/// SQLite ends the read transaction when an allocation fails.
#[test]
fn a_request_keeps_its_snapshot_after_a_statement_exceeds_the_pool() {
    let [fixture, _] = limited_fixtures();
    let reader = fixture.reader().with_memory_pool(&MemoryPool::new(LIMIT));
    let fixture = Arc::new(std::sync::Mutex::new(fixture));
    let mut functions = sqlrep_sql::Functions::default();
    functions.add("commit_a_row", Some(0), move |_| {
        fixture.lock().unwrap().run("INSERT INTO t VALUES (1)");
        Ok(Value::Null)
    });
    let mut reader = reader.with_functions(&functions).unwrap();
    let large = "SELECT count(*), length(hex(zeroblob(30000000))) FROM t";
    let count = "SELECT count(*) FROM t";
    let request = Request {
        shape: sqlrep_sql::Shape::Query,
        ..list(&["SELECT commit_a_row()", large, count])
    };
    let mut reply = reader.run(&request, &ReadLimits::default()).unwrap();
    assert_too_large(&reply.outcomes[1], "--memory");
    let before = table(reply.outcomes.remove(2));
    assert_eq!(before.values, [[Value::Integer(0)]]);
    let after = table(read(&mut reader, count));
    assert_eq!(after.values, [[Value::Integer(1)]]);
}

#[test]
fn a_held_transaction_and_a_draft_end_at_the_limit() {
    let [fixture, mut leader] = limited_fixtures();
    let large = "INSERT INTO t VALUES (printf('%.*c', 30000000, 'x'))";
    let request = list(&["INSERT INTO t VALUES (1)", large]);
    let mut open_transaction = OpenTransaction::begin(&mut leader.writer, Stop::default()).unwrap();
    let on_leader = open_transaction
        .run(&mut leader.writer, &request, || SCENE)
        .unwrap();
    let pool = MemoryPool::new(4 * LIMIT);
    let draft_result = draft(&fixture, &pool).run(&request, || SCENE).unwrap();
    for result in [on_leader, draft_result] {
        assert_too_large(&result.reply.outcomes[1], "write_memory_bytes_max");
        assert!(!result.open);
    }
    leader.run("INSERT INTO t VALUES (3)");
    assert_eq!(leader.text("SELECT group_concat(a) FROM t"), "3");
    assert_eq!(pool.bytes_reserved(), 0);
}

#[test]
fn idle_drafts_release_their_caches_when_the_pool_is_under_pressure() {
    let [fixture, _] = limited_fixtures();
    let pool = MemoryPool::new(LIMIT);
    let insert = Request::execute(over_rows(15, "INSERT INTO t SELECT v FROM c"));
    let mut drafts: Vec<Draft> = (0..12).map(|_| draft(&fixture, &pool)).collect();
    for draft in &mut drafts {
        let result = draft.run(&insert, || SCENE).unwrap();
        assert!(matches!(only(result.reply), Outcome::Written(_)));
        assert!(pool.bytes_reserved() <= LIMIT * 3 / 4);
    }
    assert!(pool.bytes_reserved() > 0);
    for mut draft in drafts {
        let sum = Request::query("SELECT sum(length(a)) FROM t");
        let rows = table(only(draft.run(&sum, || SCENE).unwrap().reply));
        assert_eq!(rows.values, [[Value::Integer(1_500_000)]]);
        assert!(draft.commit().unwrap().unwrap().is_some());
    }
    assert_eq!(pool.bytes_reserved(), 0);
}

/// SQLite copies the rest of a text for each statement unless the text is terminated. The copies
/// take quadratic time, and the first one exceeds this limit.
#[test]
fn version_11_does_not_copy_a_text_for_each_of_its_statements() {
    let padding = " ".repeat(100_000);
    let text = format!("INSERT INTO t VALUES (1);{padding}").repeat(40)
        + "ALTER TABLE t ALTER COLUMN a TO a INT";
    let mut fixture = Fixture::new();
    fixture.run("CREATE TABLE t (a)");
    fixture.writer.set_memory_limit(2 << 20);
    fixture.writer.begin_entry_under(Rules::V10);
    assert!(fixture.error(&text).message.contains("bytes of memory"));
    fixture.writer.begin_entry_under(Rules::V11);
    fixture.run(&text);
    assert_eq!(fixture.text("SELECT count(*) FROM t"), "40");

    let query = Request::query(format!("SELECT 1;{padding}").repeat(40));
    let mut reader = fixture.reader().with_memory_pool(&MemoryPool::new(2 << 20));
    let reply = reader.run(&query, &ReadLimits::default()).unwrap();
    assert!(
        matches!(&reply.outcomes[..], [Outcome::Rows(_)]),
        "{reply:?}"
    );
}
