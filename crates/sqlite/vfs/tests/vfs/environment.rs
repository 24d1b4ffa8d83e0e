//! Per-connection time, random numbers and built-in functions.

use crate::fixture::{Fixture, error_of, one, run};
use sqlrep_env::{SimulatedClock, UnixMillis};
use sqlrep_vfs::Kind;
use std::sync::Arc;
use std::time::Duration;

const NEW_YEAR: UnixMillis = UnixMillis(1_767_225_600_000);

#[test]
fn set_time_applies_everywhere_in_sql() {
    let fixture = Fixture::new(4096);
    let (writer, other) = (fixture.writer(), fixture.writer());
    writer.set_time(Some(NEW_YEAR));
    other.set_time(Some(UnixMillis(0)));
    run(
        &writer,
        "CREATE TABLE t(a, at DEFAULT CURRENT_TIMESTAMP);
         CREATE TABLE log(at);
         CREATE TRIGGER r AFTER INSERT ON t BEGIN INSERT INTO log VALUES (datetime()); END;
         CREATE VIEW v AS SELECT date('now') AS today;
         INSERT INTO t(a) VALUES (1)",
    );
    for sql in [
        "SELECT at FROM t",
        "SELECT at FROM log",
        "SELECT datetime('now')",
    ] {
        assert_eq!(one::<String>(&writer, sql), "2026-01-01 00:00:00", "{sql}");
    }
    assert_eq!(one::<String>(&writer, "SELECT today FROM v"), "2026-01-01");
    assert_eq!(one::<f64>(&writer, "SELECT julianday('now')"), 2_461_041.5);
    assert_eq!(
        one::<String>(&other, "SELECT datetime('now')"),
        "1970-01-01 00:00:00"
    );
    writer.set_time(Some(UnixMillis(NEW_YEAR.0 + 1500)));
    let subsec = one::<String>(&writer, "SELECT datetime('now', 'subsec')");
    assert_eq!(subsec, "2026-01-01 00:00:01.500");
}

#[test]
fn default_time_comes_from_the_clock_and_is_fixed_per_statement() {
    let mut fixture = Fixture::new(4096);
    let clock = Arc::new(SimulatedClock::counting());
    fixture.env.clock = clock.clone();
    let writer = fixture.writer();
    assert_eq!(
        one::<String>(&writer, "SELECT datetime('now')"),
        "2026-01-01 00:00:00"
    );
    clock.jump(Duration::from_secs(86_400));
    assert_eq!(one::<String>(&writer, "SELECT date('now')"), "2026-01-02");
    let equal = "SELECT julianday('now') = julianday('now')";
    assert_eq!(one::<i64>(&writer, equal), 1);
}

/// Rule 34: `random()` and `randomblob()` follow the connection's seed.
#[test]
fn random_numbers_follow_from_the_seed_everywhere_in_sql() {
    let generate = || {
        let fixture = Fixture::new(4096);
        let writer = fixture.writer();
        writer.set_random(Some(42));
        run(
            &writer,
            "CREATE TABLE t(a DEFAULT (random()), b DEFAULT (randomblob(5)));
             CREATE TABLE log(r);
             CREATE TRIGGER r AFTER INSERT ON t BEGIN INSERT INTO log VALUES (random()); END;
             INSERT INTO t DEFAULT VALUES;
             INSERT INTO t SELECT random(), randomblob('3x') FROM t;",
        );
        let sql = "SELECT (SELECT group_concat(a || hex(b)) FROM t) || (SELECT group_concat(r) FROM log) \
                   || (SELECT group_concat(v) FROM (SELECT value AS v FROM json_each('[1,2,3,4,5,6,7]') ORDER BY random()))";
        one::<String>(&writer, sql)
    };
    let generated = generate();
    assert_eq!(generated, generate());
    assert!(generated.len() > 100);

    let fixture = Fixture::new(4096);
    let writer = fixture.writer();
    writer.set_random(Some(42));
    let seeded: i64 = one(&writer, "SELECT random()");
    writer.set_random(None);
    assert_ne!(seeded, one(&writer, "SELECT random()"));
    writer.set_random(Some(42));
    assert_eq!(seeded, one(&writer, "SELECT random()"));
    let distinct = "SELECT count(DISTINCT random()) FROM json_each('[1,2,3,4,5,6,7,8]')";
    assert_eq!(one::<i64>(&writer, distinct), 8);
}

#[test]
fn randomblob_respects_the_length_limit() {
    let fixture = Fixture::new(4096);
    let writer = fixture.writer();
    assert_eq!(one::<i64>(&writer, "SELECT length(randomblob(NULL))"), 1);
    assert_eq!(one::<i64>(&writer, "SELECT length(randomblob(1000))"), 1000);
    for huge in ["9223372036854775807", "2000000000"] {
        let error = error_of(&writer, &format!("SELECT randomblob({huge})"));
        assert!(error.contains("too big"), "{error}");
    }
}

/// Every connection has the math functions, regardless of the SQLite build, and can be switched to
/// the host's independently.
#[test]
fn math_functions_use_libm_unless_switched_to_the_host() {
    let fixture = Fixture::new(4096);
    let writer = fixture.writer();
    run(
        &writer,
        "CREATE TABLE t(a CHECK (sqrt(a) < 100)); CREATE INDEX i ON t(pow(a, 2)); INSERT INTO t VALUES (3)",
    );
    fixture.commit();
    let reader = fixture.reader();
    let found = "SELECT a FROM t INDEXED BY i WHERE pow(a, 2) = 9";
    assert_eq!(one::<i64>(&reader, found), 3);
    assert!(error_of(&writer, "INSERT INTO t VALUES (10000)").contains("CHECK"));
    // Use inputs for which the C library and libm may differ in the last bit.
    let sum = "WITH RECURSIVE i(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM i WHERE i < 300) \
               SELECT group_concat(printf('%!.20g', exp(i / 7.0)), ' ') FROM i";
    let ours = one::<String>(&reader, sum);
    let host: Vec<String> = (1..=300)
        .map(|i| format!("{}", (f64::from(i) / 7.0).exp()))
        .collect();
    reader.set_host_math(true);
    let switched = one::<String>(&reader, sum);
    let switched: Vec<f64> = switched
        .split(' ')
        .map(|one| one.parse().unwrap())
        .collect();
    let host: Vec<f64> = host.iter().map(|one| one.parse().unwrap()).collect();
    assert_eq!(switched, host);
    assert_eq!(one::<String>(&writer, sum), ours);
    reader.set_host_math(false);
    assert_eq!(one::<String>(&reader, sum), ours);
}

/// FTS5 takes its marker from SQLite's process-wide generator, which the application uses too.
#[test]
fn replicated_connections_leave_the_generator_unseeded() {
    let replicated = Kind::Writer {
        normalize_version: true,
    };
    let fixtures = [Fixture::new(4096), Fixture::new(4096)];
    let markers = fixtures.each_ref().map(|fixture| {
        let writer = fixture.open(replicated.clone());
        run(
            &writer,
            "CREATE VIRTUAL TABLE words USING fts5 (body, note UNINDEXED, locale = 1);
             INSERT INTO words VALUES (fts5_locale('de', 'Haus'), fts5_locale('de', 'alt'));
             UPDATE words SET body = fts5_locale('en', 'house')",
        );
        fixture.commit();
        let found = "SELECT fts5_get_locale(words, 0) FROM words(fts5_locale('en', 'house'))";
        assert_eq!(one::<String>(&fixture.reader(), found), "en");
        one::<Vec<u8>>(&writer, "SELECT fts5_locale('de', 'x')")
    });
    assert_ne!(markers[0], markers[1]);
    // No marker reaches a full-text table.
    assert_eq!(fixtures[0].file(), fixtures[1].file());
}

#[test]
fn sqlite_dbpage_returns_the_pages_of_a_reader() {
    for page_bytes in [512, 4096] {
        let fixture = Fixture::new(page_bytes);
        let writer = fixture.writer();
        run(
            &writer,
            "CREATE TABLE t(a); INSERT INTO t VALUES (randomblob(20000))",
        );
        fixture.commit();
        let (reader, file) = (fixture.reader(), fixture.file());
        let mut all = reader
            .sqlite()
            .prepare("SELECT pgno, data, rowid, schema FROM sqlite_dbpage")
            .unwrap();
        let row = |row: &rusqlite::Row<'_>| {
            let (pgno, page): (i64, Vec<u8>) = (row.get(0)?, row.get(1)?);
            assert_eq!((row.get(2), row.get(3)), (Ok(pgno), Ok("main".to_owned())));
            Ok((pgno, page))
        };
        let pages: Vec<(i64, Vec<u8>)> = all
            .query_map([], row)
            .unwrap()
            .map(Result::unwrap)
            .collect();
        let count = i64::try_from(pages.len()).unwrap();
        assert!(count > 4);
        assert!(pages.iter().map(|(pgno, _)| *pgno).eq(1..=count));
        assert_eq!(
            pages
                .iter()
                .flat_map(|(_, page)| page.clone())
                .collect::<Vec<u8>>(),
            file
        );
        let rows_of = |of: &str| one::<i64>(&reader, &format!("SELECT count(*) FROM {of}"));
        for (of, rows) in [
            ("sqlite_dbpage WHERE pgno = 2", 1),
            ("sqlite_dbpage('main') WHERE pgno = '2'", 1),
            (
                "sqlite_dbpage WHERE pgno = 0 OR pgno = 1000 OR pgno IS NULL",
                0,
            ),
            ("sqlite_dbpage('temp')", 0),
            ("sqlite_dbpage('other')", 0),
            ("(SELECT 3 AS n) JOIN sqlite_dbpage ON pgno = n", 1),
        ] {
            assert_eq!(rows_of(of), rows, "{of}");
        }
        let last: i64 = one(
            &reader,
            "SELECT pgno FROM sqlite_dbpage ORDER BY pgno DESC LIMIT 1",
        );
        assert_eq!(last, count);
        let rejected = error_of(&writer, "SELECT count(*) FROM sqlite_dbpage");
        assert!(rejected.contains("doesn't write"), "{rejected}");
    }
}
