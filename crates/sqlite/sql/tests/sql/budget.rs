//! Rule 37: the step budget.

use crate::fixture::{Fixture, only, transaction, untimed};
use rusqlite::ffi;
use sqlrep_sql::{Outcome, Request, SqlSettings};

fn small(steps_max: u64) -> SqlSettings {
    SqlSettings {
        steps_max,
        ..SqlSettings::default()
    }
}

fn exceeds_budget(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Failed(error)
        if error.code == ffi::SQLITE_INTERRUPT && error.message.contains("(steps_max)"))
}

const ENDLESS: &str = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n)";

/// Rule 37: an endless statement is interrupted and has no effect.
#[test]
fn endless_statements_are_stopped() {
    let mut fixture = Fixture::with(small(200_000));
    fixture
        .run("CREATE TABLE t(a); INSERT INTO t VALUES (1), (2), (3), (4), (5), (6), (7), (8), (9)");
    fixture.run(
        "CREATE TABLE deep(a); CREATE TRIGGER tr AFTER INSERT ON deep BEGIN \
             INSERT INTO t SELECT count(*) FROM t a, t b, t c, t d, t e, t f; END",
    );
    fixture.run(&format!("CREATE VIEW endless AS {ENDLESS} SELECT i FROM n"));
    fixture.run("CREATE VIRTUAL TABLE words USING fts5(i, content='endless', content_rowid='i')");
    for sql in [
        format!("{ENDLESS} INSERT INTO t SELECT i FROM n"),
        format!("INSERT INTO t {ENDLESS} SELECT i FROM n"),
        "INSERT INTO t SELECT a.a FROM t a, t b, t c, t d, t e, t f, t g".to_owned(),
        format!("{ENDLESS} SELECT count(*) FROM n"),
        "INSERT INTO deep VALUES (1)".to_owned(),
        // Here only an internal statement of the virtual table is endless.
        "INSERT INTO words(words) VALUES ('rebuild')".to_owned(),
    ] {
        let before = fixture.store.newest();
        let outcome = fixture.execute(&sql);
        assert!(exceeds_budget(&outcome), "{sql}: {outcome:?}");
        assert_eq!(fixture.store.newest(), before, "{sql}");
    }
    assert_eq!(fixture.run("INSERT INTO t VALUES (10)").rows_affected, 1);
    assert_eq!(fixture.text("SELECT count(*) FROM t"), "10");
    assert_eq!(fixture.text("PRAGMA integrity_check"), "ok");
}

/// Rule 37: the budget applies per request, and a request fails when its budget is exhausted.
#[test]
fn a_request_has_one_budget() {
    let mut fixture = Fixture::with(small(20_000));
    fixture.run("CREATE TABLE t(a)");
    let some = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 500) \
                INSERT INTO t SELECT i FROM n";
    let mut request = transaction(&[some; 10]);
    let reply = fixture.write(&request);
    assert!(exceeds_budget(reply.outcomes.last().unwrap()));
    assert!((2..10).contains(&reply.outcomes.len()), "{reply:?}");
    assert_eq!(fixture.text("SELECT count(*) FROM t"), "0");
    request.transaction = false;
    let again = fixture.write(&request);
    assert_eq!(again.outcomes.len(), reply.outcomes.len());
    let kept = 500 * (again.outcomes.len() - 1);
    assert_eq!(fixture.text("SELECT count(*) FROM t"), kept.to_string());
    request.statements.truncate(1);
    assert!(!exceeds_budget(&only(fixture.write(&request))));
}

const HISTORY: [&str; 8] = [
    "CREATE TABLE t(a INTEGER PRIMARY KEY, b)",
    "CREATE VIRTUAL TABLE words USING fts5(w)",
    "CREATE VIRTUAL TABLE boxes USING rtree(id, x0, x1)",
    "CREATE TRIGGER one AFTER INSERT ON t BEGIN \
       INSERT INTO words(rowid, w) VALUES (new.a, 'word ' || new.b || ' of ' || new.a); \
       INSERT INTO boxes VALUES (new.a, new.b, new.b + 1); END",
    "INSERT INTO t(b) VALUES (1), (2), (3)",
    "INSERT INTO t(b) SELECT b + 3 FROM t",
    "INSERT INTO t(b) SELECT b + 10 FROM t",
    "ANALYZE",
];

const PROBES: [&str; 6] = [
    "INSERT INTO t(b) SELECT b FROM t",
    "UPDATE t SET b = b + 1",
    "DELETE FROM words WHERE rowid IN (SELECT rowid FROM words('word'))",
    "INSERT INTO words(words) VALUES ('optimize')",
    "SELECT count(*) FROM t a, t b",
    "CREATE TABLE u AS SELECT * FROM t",
];

/// Returns statements that consume a number of steps proportional to `rows`, plus one step per
/// column.
fn burner(rows: u32, columns: usize) -> [String; 2] {
    let some = format!(
        "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {rows}) SELECT count(*) FROM n"
    );
    [some, format!("SELECT 1{}", ", 1".repeat(columns))]
}

/// Whether `probe` fits in the budget after the statements of [`burner`]. The transaction is always
/// rolled back, so the database is unchanged.
fn fits(fixture: &mut Fixture, fresh: bool, probe: &str, rows: u32, columns: usize) -> bool {
    if fresh {
        fixture.reopen();
    }
    let [first, second] = burner(rows, columns);
    let reply = fixture.write(&transaction(&[&first, &second, probe, "oops"]));
    let last = reply.outcomes.last().unwrap();
    assert!(matches!(last, Outcome::Failed(_)));
    !exceeds_budget(last)
}

/// Rule 37: the budget is exceeded at exactly the same step on a new and on a long-running
/// connection, with full-text search and an R-Tree in triggers.
#[test]
fn budget_is_exact_on_new_and_used_connections() {
    let mut fresh = Fixture::with(small(20_000));
    let mut used = Fixture::with(small(20_000));
    for fixture in [&mut fresh, &mut used] {
        for sql in HISTORY {
            fixture.run(sql);
        }
    }
    for probe in PROBES {
        let (mut low, mut high) = (1, 10_000);
        while low + 1 < high {
            let rows = u32::midpoint(low, high);
            let fits_fresh = fits(&mut fresh, true, probe, rows, 0);
            assert_eq!(
                fits_fresh,
                fits(&mut used, false, probe, rows, 0),
                "{probe}"
            );
            if fits_fresh {
                low = rows;
            } else {
                high = rows;
            }
        }
        let results: Vec<bool> = (0..40)
            .map(|columns| fits(&mut fresh, true, probe, low, columns))
            .collect();
        let same: Vec<bool> = (0..40)
            .map(|columns| fits(&mut used, false, probe, low, columns))
            .collect();
        assert_eq!(results, same, "{probe}");
        assert!(results[0] && !results[39], "{probe}: {results:?}");
    }
}

/// Rule 37: the same request on a fresh and on a used connection gives the same reply and the same
/// bytes.
#[test]
fn exhausted_budget_leaves_the_same_database() {
    let mut fresh = Fixture::with(small(30_000));
    let mut used = Fixture::with(small(30_000));
    for sql in HISTORY
        .into_iter()
        .filter(|sql| !sql.contains("fts5") && !sql.contains("words"))
        .chain([
            "INSERT INTO t(b) SELECT a.b FROM t a, t b",
            "INSERT INTO t(b) SELECT a.b FROM t a, t b",
            "INSERT INTO t(b) SELECT a.b FROM t a, t b LIMIT 50",
            "DELETE FROM t WHERE a % 3 = 0",
        ])
    {
        fresh.reopen();
        let request = Request::execute(sql);
        assert_eq!(
            untimed(fresh.write(&request)),
            untimed(used.write(&request)),
            "{sql}"
        );
        assert_eq!(fresh.checksum(), used.checksum(), "{sql}");
    }
}

/// Inserts 500 rows in about 8,000 steps.
const SOME: &str = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 500) \
                    INSERT INTO t SELECT i FROM n";

fn rejected_by_entry(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Failed(error)
        if error.code == ffi::SQLITE_INTERRUPT && error.message.contains("same log entry"))
}

/// Runs ten requests in one entry and returns how many were executed.
fn count_executed_in_entry(fixture: &mut Fixture) -> usize {
    fixture.writer.begin_entry();
    let replies: Vec<Outcome> = (0..10).map(|_| fixture.execute(SOME)).collect();
    let done = replies.iter().take_while(|one| !rejected_by_entry(one));
    let done = done.count();
    assert!(replies[done..].iter().all(rejected_by_entry), "{replies:?}");
    done
}

/// Rule 37: the requests of an entry share a step limit. Requests after the limit are not started,
/// and the next entry has the full limit again.
#[test]
fn entry_has_a_step_limit() {
    let mut fixture = Fixture::with(small(20_000));
    fixture.run("CREATE TABLE t(a)");
    let done = count_executed_in_entry(&mut fixture);
    assert!((2..10).contains(&done), "{done}");
    let rows = (500 * done).to_string();
    assert_eq!(fixture.text("SELECT count(*) FROM t"), rows);
    // An interrupted statement counts as a whole budget, wherever it was interrupted.
    fixture.writer.begin_entry();
    for _ in 0..2 {
        assert!(exceeds_budget(
            &fixture.execute(&format!("INSERT INTO t {ENDLESS} SELECT i FROM n"))
        ));
    }
    assert!(rejected_by_entry(&fixture.execute("SELECT 1")));
    fixture.writer.begin_entry();
    assert_eq!(fixture.run("INSERT INTO t VALUES (1)").rows_affected, 1);
}

/// Rule 37: an entry reaches its limit at exactly the same step on a new connection and on one that
/// has run the same statements before.
#[test]
fn an_entry_ends_at_the_same_step_on_used_connections() {
    let mut bounds = std::collections::BTreeSet::new();
    for steps_max in (9_000..20_000).step_by(250) {
        let run = |used: bool| {
            let mut fixture = Fixture::with(small(steps_max));
            fixture.run("CREATE TABLE t(a)");
            if used {
                count_executed_in_entry(&mut fixture);
                fixture.writer.begin_entry();
                fixture.run("DELETE FROM t");
            }
            count_executed_in_entry(&mut fixture)
        };
        let done = run(false);
        assert_eq!(run(true), done, "{steps_max}");
        bounds.insert(done);
    }
    assert!(
        bounds.len() > 1,
        "{bounds:?}: steps_max did not affect the number of executed requests"
    );
}

/// Rule 36: an entry's pages are counted per transaction, and the limit also ends a request that
/// consists of many transactions.
#[test]
fn entry_has_a_page_limit() {
    let mut fixture = Fixture::with(SqlSettings {
        transaction_pages_max: 100,
        ..SqlSettings::default()
    });
    fixture.run("CREATE TABLE t(a)");
    let large = "INSERT INTO t VALUES (zeroblob(60 * 4096))";
    let mut request = transaction(&[large; 10]);
    request.transaction = false;
    fixture.writer.begin_entry();
    let reply = fixture.write(&request);
    let (last, done) = reply.outcomes.split_last().unwrap();
    // The request must not be sent again as a whole: its first statements are committed.
    assert!(!rejected_by_entry(last), "{last:?}");
    assert!(matches!(last, Outcome::Failed(error) if error.message.contains("remaining")));
    assert_eq!(
        done.len(),
        4,
        "the limit is 200 pages, and each statement changes at least 61"
    );
    assert!(done.iter().all(|one| matches!(one, Outcome::Written(_))));
    assert!(rejected_by_entry(
        &fixture.execute("INSERT INTO t VALUES (1)")
    ));
    assert_eq!(fixture.text("SELECT count(*) FROM t"), "4");
    fixture.writer.begin_entry();
    assert_eq!(fixture.run("INSERT INTO t VALUES (1)").rows_affected, 1);
}

/// Since version 5, the pages of other requests can't end a request between two statements.
#[test]
fn a_request_that_has_started_is_not_cut_short_by_other_requests() {
    let large = "INSERT INTO t VALUES (zeroblob(60 * 4096))";
    for (rules, rows) in [(sqlrep_sql::Rules::V4, "4"), (sqlrep_sql::Rules::V5, "6")] {
        let mut fixture = Fixture::with(SqlSettings {
            transaction_pages_max: 100,
            ..SqlSettings::default()
        });
        fixture.run("CREATE TABLE t(a)");
        fixture.writer.begin_entry_under(rules);
        let request = Request::execute([large; 3].join(";"));
        for _ in 0..2 {
            assert!(!fixture.write(&request).is_not_started(&request));
        }
        let single = Request::execute(large);
        assert!(fixture.write(&single).is_not_started(&single));
        assert_eq!(fixture.text("SELECT count(*) FROM t"), rows);
    }
}
