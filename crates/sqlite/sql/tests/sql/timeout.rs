//! The time limit of a write. The fixture's clock advances by one microsecond per reading, and a
//! running statement reads it every thousand steps.

use crate::fixture::{Fixture, transaction};
use sqlrep_env::UnixMillis;
use sqlrep_sql::{
    ExecutionContext, OpenTransaction, Outcome, Reply, Request, SharedOutcome, SqlSettings, Stop,
};
use std::time::Duration;

const LIMIT: Duration = Duration::from_micros(50);
const QUICK: &str = "INSERT INTO t VALUES (1)";
const SLOW: &str = "INSERT INTO t
    WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 20000) SELECT 0 FROM n";
const COUNT: &str = "SELECT count(*) FROM t";

fn fixtures() -> [Fixture; 2] {
    Fixture::both(&SqlSettings::default()).map(|mut fixture| {
        fixture.run("CREATE TABLE t (a)");
        fixture.writer.begin_entry();
        fixture
    })
}

fn request(texts: &[&str], atomic: bool) -> Request {
    let request = Request {
        transaction: atomic,
        ..transaction(texts)
    };
    request.with_timeout(LIMIT)
}

fn errors(reply: &Reply) -> Vec<&str> {
    let outcomes = reply.outcomes.iter();
    let errors = outcomes.map(|outcome| match outcome {
        Outcome::Failed(error) => error.message.as_str(),
        _ => "",
    });
    errors.collect()
}

#[test]
fn slow_statement_fails_and_ends_its_request_in_page_mode() {
    let [_, mut fixture] = fixtures();
    for (atomic, count) in [(true, "0"), (false, "1"), (true, "1")] {
        let reply = fixture.write(&request(&[QUICK, SLOW, QUICK], atomic));
        assert_eq!(errors(&reply), ["", "execute timeout"]);
        assert_eq!(fixture.text(COUNT), count);
    }
    // The deadline is gone, and the entry has steps left.
    fixture.run(SLOW);
}

#[test]
fn many_short_statements_time_out() {
    let [_, mut fixture] = fixtures();
    let reply = fixture.write(&request(&[QUICK; 200], true));
    assert_eq!(errors(&reply).last(), Some(&"execute timeout"));
    assert_eq!(fixture.text(COUNT), "0");
}

#[test]
fn statement_mode_ignores_the_limit() {
    let [mut fixture, _] = fixtures();
    assert_eq!(errors(&fixture.write(&request(&[SLOW], false))), [""]);
}

#[test]
fn limit_applies_to_one_request_of_a_shared_transaction() {
    let [_, mut fixture] = fixtures();
    let mut share = |requests: &[Request]| {
        let context = |_| ExecutionContext {
            now: UnixMillis(1),
            seed: 1,
        };
        let counters = &mut fixture.counters;
        fixture.writer.run_shared(requests, context, counters)
    };
    let (quick, slow) = (request(&[QUICK], false), request(&[SLOW], false));
    let shared = share(&[quick.clone(), slow, quick.clone()]);
    assert!(matches!(shared, SharedOutcome::Apart(3)), "{shared:?}");
    let shared = share(&[quick.clone(), Request::execute(SLOW), quick]);
    assert!(matches!(shared, SharedOutcome::Done(_)), "{shared:?}");
    fixture.finish();
    assert_eq!(fixture.text(COUNT), "20002");
}

#[test]
fn limit_changes_neither_results_nor_the_schema() {
    let [_, mut fixture] = fixtures();
    let view = "CREATE VIEW v AS SELECT 1";
    for texts in [
        &["", view][..],
        &["BEGIN", "DROP VIEW v", "COMMIT"],
        &[view],
    ] {
        let reply = fixture.write(&request(texts, false));
        let statements = texts.iter().filter(|sql| !sql.is_empty()).count();
        assert_eq!(errors(&reply), vec![""; statements]);
    }
    let stored = fixture.text("SELECT sql FROM sqlite_schema WHERE name = 'v'");
    assert_eq!(stored, view);
}

#[test]
fn duration_of_a_statement_excludes_the_idle_time_of_its_transaction() {
    let [_, mut fixture] = fixtures();
    let mut open = OpenTransaction::begin(&mut fixture.writer, Stop::default()).unwrap();
    for _ in 0..1000 {
        fixture.env.clock.now();
    }
    let (now, seed) = (UnixMillis(1), 1);
    let ran = open.run(&mut fixture.writer, &transaction(&[QUICK]), || {
        ExecutionContext { now, seed }
    });
    let [Outcome::Written(written)] = &ran.unwrap().reply.outcomes[..] else {
        panic!("the statement failed");
    };
    assert!(written.took < LIMIT, "{:?}", written.took);
}
