//! Compares requests that share a transaction with the same requests run separately.

use crate::fixture::{Fixture, table, transaction, untimed};
use proptest::prelude::*;
use sqlrep_env::UnixMillis;
use sqlrep_sql::{
    ConnectionCounters, ExecutionContext, Functions, Outcome, Replay, Reply, Request, Rules,
    SharedOutcome, SqlSettings, Statement, Value,
};

const SCHEMA: &str = "
    CREATE TABLE t(a INTEGER PRIMARY KEY AUTOINCREMENT, b UNIQUE, c DEFAULT (changes()));
    CREATE TABLE log(a, changed, total, at);
    CREATE TABLE words(text);
    CREATE TABLE kids(a REFERENCES t ON DELETE CASCADE, b REFERENCES t(b));
    CREATE TRIGGER noted AFTER INSERT ON t BEGIN
        INSERT INTO log VALUES (new.a, changes(), last_insert_rowid(), unixepoch('subsec'));
    END;
";

const TABLES: [&str; 5] = [
    "SELECT rowid, * FROM kids",
    "SELECT * FROM t",
    "SELECT rowid, * FROM log",
    "SELECT rowid, * FROM words",
    "SELECT * FROM sqlite_sequence",
];

fn context(index: usize) -> ExecutionContext {
    ExecutionContext {
        now: UnixMillis(1_767_225_600_000 + index as u64),
        seed: index as u64,
    }
}

fn fixture(settings: SqlSettings) -> Fixture {
    let mut fixture = Fixture::with(settings);
    fixture.run(SCHEMA);
    fixture
}

fn each(texts: &[&str]) -> Vec<Request> {
    texts.iter().map(|sql| Request::execute(*sql)).collect()
}

fn share(fixture: &mut Fixture, requests: &[Request]) -> SharedOutcome {
    let shared = fixture
        .writer
        .run_shared(requests, context, &mut fixture.counters);
    fixture.finish();
    shared
}

/// Runs an entry and returns its replies. If `shares` is false, every request runs separately.
fn entry(fixture: &mut Fixture, requests: &[Request], shares: bool) -> Vec<Reply> {
    fixture.writer.begin_entry();
    let mut replies = Vec::new();
    while replies.len() < requests.len() {
        let first = replies.len();
        let (left, context) = (&requests[first..], |index| context(first + index));
        let shared = shares.then(|| {
            fixture
                .writer
                .run_shared(left, context, &mut fixture.counters)
        });
        match shared.unwrap_or(SharedOutcome::Apart(1)) {
            SharedOutcome::Done(done) => replies.extend(done),
            SharedOutcome::Apart(count) => replies.extend((0..count).map(|index| {
                let ran = fixture
                    .writer
                    .run(&left[index], context(index), &mut fixture.counters);
                ran.unwrap()
            })),
            SharedOutcome::Failed { failure, .. } => panic!("{failure}"),
        }
    }
    fixture.finish();
    replies.into_iter().map(untimed).collect()
}

/// Asserts that sharing does not change the results, and returns whether any transaction was
/// shared.
fn assert_same_as_separate(settings: &SqlSettings, entries: &[Vec<Request>]) -> bool {
    let [mut sharing, mut separate] = [(); 2].map(|()| fixture(settings.clone()));
    for requests in entries {
        let replies = entry(&mut sharing, requests, true);
        assert_eq!(
            replies,
            entry(&mut separate, requests, false),
            "{requests:?}"
        );
        assert_eq!(sharing.counters, separate.counters);
        for sql in TABLES {
            assert_eq!(sharing.values(sql), separate.values(sql), "{requests:?}");
        }
    }
    assert_eq!(sharing.text("PRAGMA integrity_check"), "ok");
    commits(&sharing) < commits(&separate)
}

fn commits(fixture: &Fixture) -> u64 {
    fixture.text("PRAGMA data_version").parse().unwrap()
}

fn statement() -> impl Strategy<Value = String> {
    let verb = prop::sample::select(vec![
        "INSERT",
        "INSERT OR IGNORE",
        "INSERT OR FAIL",
        "INSERT OR ROLLBACK",
        "REPLACE",
    ]);
    let fixed = prop::sample::select(vec![
        "INSERT INTO t(b) VALUES (random()) RETURNING *",
        "INSERT INTO log VALUES (last_insert_rowid(), changes(), random(), unixepoch('subsec'));",
        "INSERT INTO words VALUES ('some words')",
        "DELETE FROM words WHERE rowid = (SELECT min(rowid) FROM words)",
        "UPDATE t SET c = c + 1 WHERE a % 2",
        "DELETE FROM t WHERE a % 3 = 0 RETURNING b",
        "DELETE FROM t WHERE 0",
    ]);
    let never_shared = prop::sample::select(vec![
        "CREATE TEMP TABLE log(a, b, c, d)",
        "PRAGMA foreign_keys=ON",
        "INSERT INTO t(b) VALUES (NULL); SELECT changes()",
        "SAVEPOINT open",
        "DROP TABLE words; CREATE VIRTUAL TABLE words USING fts5(text)",
        "DROP TABLE words; CREATE TABLE words(text)",
    ]);
    let rows = |(verb, one, two)| format!("{verb} INTO t(b) VALUES ({one}), ({two})");
    prop_oneof![
        20 => fixed.prop_map(str::to_owned),
        6 => (verb, 0..30, 0..30).prop_map(rows),
        2 => never_shared.prop_map(str::to_owned),
        1 => Just("UPDATE nothing SET a = 1".to_owned()),
    ]
}

fn request() -> impl Strategy<Value = Request> {
    let texts = proptest::collection::vec(statement(), 1..3);
    (texts, any::<bool>()).prop_map(|(texts, is_one)| Request {
        transaction: is_one,
        ..transaction(&Vec::from_iter(texts.iter().map(String::as_str)))
    })
}

/// Returns a request as a connection sends it, with settings and counters, that uses foreign keys.
fn connection_request() -> impl Strategy<Value = Request> {
    let keyed = prop_oneof![
        4 => Just("INSERT INTO kids(a) SELECT max(a) FROM t".to_owned()),
        3 => (0..12).prop_map(|a| format!("INSERT INTO kids(a) VALUES ({a})")),
        3 => (0..12).prop_map(|a| format!("REPLACE INTO t(a) VALUES ({a})")),
        1 => Just("INSERT INTO kids(b) SELECT min(b) FROM t".to_owned()),
        2 => Just("SELECT last_insert_rowid(), changes(), total_changes()".to_owned()),
        1 => Just("SELECT * FROM pragma_foreign_keys".to_owned()),
        1 => prop::sample::select(vec![
            "PRAGMA defer_foreign_keys=ON",
            "DROP TABLE kids; CREATE TABLE kids(a REFERENCES t DEFERRABLE INITIALLY DEFERRED, b)",
            "DROP TABLE kids; CREATE TABLE kids(a REFERENCES t ON DELETE SET NULL, b)",
        ]).prop_map(str::to_owned),
    ];
    let texts = proptest::collection::vec(prop_oneof![keyed, statement()], 1..3);
    let settings = vec![
        FOREIGN_KEYS,
        "PRAGMA busy_timeout=5",
        "PRAGMA foreign_keys=OFF",
    ];
    let settings = prop::sample::subsequence(settings, 0..=2);
    let counters = proptest::option::weighted(0.8, 0..3_i64);
    (settings, texts, any::<bool>(), counters).prop_map(|(settings, texts, is_one, counters)| {
        let mut request = transaction(&settings);
        request
            .statements
            .extend(texts.into_iter().map(Statement::text));
        (request.transaction, request.shape) = (is_one, sqlrep_sql::Shape::Request);
        match counters {
            None => request,
            Some(number) => request.with_counters(ConnectionCounters {
                last_insert_rowid: Some(number + 7),
                changes: Some(number),
                total_changes: Some(number + 100),
            }),
        }
    })
}

const FOREIGN_KEYS: &str = "PRAGMA foreign_keys=ON";

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    /// Rule 44: replies, counters and rows are unchanged, with triggers, time, random numbers,
    /// full-text search and every conflict resolution.
    #[test]
    fn sharing_changes_no_reply_and_no_row(
        entries in proptest::collection::vec(proptest::collection::vec(request(), 1..7), 1..6),
    ) {
        assert_same_as_separate(&SqlSettings::default(), &entries);
    }

    /// Rule 44: the same holds with immediate and deferred foreign keys, with a different setting
    /// in each request, and with the counters of a connection.
    #[test]
    fn sharing_between_connections_changes_no_reply_and_no_row(
        foreign_keys: bool,
        entries in proptest::collection::vec(
            proptest::collection::vec(connection_request(), 1..5),
            1..8,
        ),
    ) {
        let settings = SqlSettings { foreign_keys, ..SqlSettings::default() };
        assert_same_as_separate(&settings, &entries);
    }
}

#[test]
fn requests_of_connections_share_a_transaction_since_version_6() {
    let request = |texts: &[&str]| {
        let request = Request {
            transaction: false,
            ..transaction(texts)
        };
        request.with_counters(ConnectionCounters::default())
    };
    let requests = [
        request(&["PRAGMA busy_timeout=5000", FOREIGN_KEYS, ROW]),
        request(&["PRAGMA foreign_keys=OFF", "INSERT INTO kids(a) VALUES (99)"]),
        request(&[FOREIGN_KEYS, ROW, "SELECT last_insert_rowid()"]),
    ];
    for foreign_keys in [false, true] {
        let mut fixture = fixture(SqlSettings {
            foreign_keys,
            ..SqlSettings::default()
        });
        fixture.run("CREATE TABLE jobs(deferred REFERENCES t DEFERRABLE INITIALLY IMMEDIATE)");
        let shared = share(&mut fixture, &requests);
        assert!(
            matches!(&shared, SharedOutcome::Done(replies) if replies.len() == 3),
            "{shared:?}"
        );
        fixture.writer.begin_entry_under(Rules::V5);
        let shared = share(&mut fixture, &requests);
        assert!(matches!(shared, SharedOutcome::Apart(1)), "{shared:?}");
        let shared = share(&mut fixture, &each(&["DELETE FROM log"; 2]));
        assert_eq!(matches!(shared, SharedOutcome::Done(_)), !foreign_keys);
    }
}

#[test]
fn requests_share_one_commit_but_not_context_or_counters() {
    let mut fixture = fixture(SqlSettings::default());
    let sql = "INSERT INTO log VALUES (last_insert_rowid(), changes() + total_changes(), random(), unixepoch('subsec')) RETURNING *";
    let before = commits(&fixture);
    let SharedOutcome::Done(replies) = share(&mut fixture, &each(&[sql, sql, sql, "VACUUM"]))
    else {
        panic!("the requests did not share a transaction");
    };
    assert_eq!((replies.len(), commits(&fixture)), (3, before + 1));
    let row = |mut reply: Reply| table(reply.outcomes.remove(0)).values.remove(0);
    let rows = Vec::from_iter(replies.into_iter().map(row));
    let zeros = [Value::Integer(0), Value::Integer(0)];
    assert!(rows.iter().all(|row| row[..2] == zeros), "{rows:?}");
    let differ = |pair: &[Vec<Value>]| pair[0][2] != pair[1][2] && pair[0][3] != pair[1][3];
    assert!(rows.windows(2).all(differ), "{rows:?}");
}

const ROW: &str = "INSERT INTO t(b) VALUES (random())";
const ENDLESS: &str = "INSERT INTO log(a) WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i FROM n) SELECT i FROM n WHERE 0 = i";

fn tight() -> SqlSettings {
    SqlSettings {
        steps_max: 100_000,
        transaction_pages_max: 100,
        ..SqlSettings::default()
    }
}

/// Rule 44: after any SQL error the other requests still succeed, and the failed attempt does not
/// count toward the entry's limits.
#[test]
fn sql_error_makes_all_requests_run_separately() {
    for rejected in [
        "INSERT OR ROLLBACK INTO t(b) VALUES (1), (1)",
        "INSERT OR FAIL INTO t(b) VALUES (1), (1)",
        "INSERT INTO t(a) VALUES (9223372036854775807)",
        "INSERT INTO log(a) VALUES (zeroblob(500000))",
        "DELETE FROM nothing",
        ENDLESS,
    ] {
        let (mut fixture, requests) = (fixture(tight()), each(&[ROW, rejected, ROW]));
        let before = (fixture.checksum(), fixture.counters);
        let shared = share(&mut fixture, &requests);
        assert!(
            matches!(shared, SharedOutcome::Apart(3)),
            "{rejected}: {shared:?}"
        );
        assert_eq!((fixture.checksum(), fixture.counters), before);
        assert!(!assert_same_as_separate(&tight(), &[requests]));
    }
    let long = "INSERT INTO log(a) WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 3000) SELECT max(i) FROM n";
    let requests = each(&[long, long, "DELETE FROM nothing", long, long, long, long]);
    let replies = entry(&mut fixture(tight()), &requests, false);
    let is_done = |reply: &Reply| matches!(reply.outcomes[..], [Outcome::Written(_)]);
    assert!(is_done(&replies[3]) && !is_done(&replies[6]), "{replies:?}");
    assert_same_as_separate(&tight(), &[requests]);
}

/// The requests after the one that exceeds the page limit are not started, because together they
/// could fill the disk.
#[test]
fn oversized_shared_transaction_is_abandoned_early() {
    let mut fixture = fixture(tight());
    let requests = each(&["INSERT INTO log(a) VALUES (zeroblob(300000))"; 100]);
    let mut begun = 0;
    let counted = |index| {
        begun += 1;
        context(index)
    };
    let shared = fixture
        .writer
        .run_shared(&requests, counted, &mut fixture.counters);
    assert!(matches!(shared, SharedOutcome::Apart(100)), "{shared:?}");
    assert!((2..12).contains(&begun), "{begun}");
    assert!(!assert_same_as_separate(&tight(), &[requests]));
    assert!(assert_same_as_separate(&tight(), &[each(&[ROW; 10])]));
}

/// With more texts than the cache holds, the server's own statements are recompiled between
/// requests. They must not be authorized as client statements.
#[test]
fn sharing_works_with_more_texts_than_the_cache_holds() {
    let insert = |number| Request::execute(format!("INSERT INTO t(b) VALUES ({number})"));
    let requests = Vec::from_iter((0..600).map(insert));
    assert!(assert_same_as_separate(
        &SqlSettings::default(),
        &[requests]
    ));
}

/// Existing log entries depend on these decisions, so they must never change.
#[test]
fn choice_of_shared_requests_is_stable() {
    const ROW: &str = "INSERT INTO t DEFAULT VALUES";
    let shared = |fixture: &mut Fixture, requests: &[Request]| match share(fixture, requests) {
        SharedOutcome::Done(replies) => replies.len(),
        SharedOutcome::Apart(1) => 0,
        other => panic!("{requests:?}: {other:?}"),
    };
    let mut fixture = fixture(SqlSettings::default());
    for (second, sharing) in [
        ("/* why */ update t SET c = 1 ;; \n", 3),
        ("replace INTO t(b) VALUES (1)", 3),
        ("DELETE FROM t", 3),
        ("DELETE FROM t; DELETE FROM log", 0),
        ("DELETE FROM t WHERE b = ';'", 0),
        ("WITH n AS (SELECT 1) DELETE FROM t", 0),
        ("SELECT 1", 0),
        ("", 0),
    ] {
        let requests = each(&[ROW, second, ROW]);
        assert_eq!(shared(&mut fixture, &requests), sharing, "{second}");
    }
    let list = |statements, is_one| Request {
        transaction: is_one,
        ..transaction(&vec![ROW; statements])
    };
    let replay = Request {
        replay: Some(Box::new(Replay {
            scenes: Vec::new(),
            digest: [0; 16],
        })),
        ..list(1, true)
    };
    for (requests, sharing) in [
        (vec![list(2, false)], 1),
        (vec![list(2, true)], 0),
        (vec![list(1023, true), list(1, false), list(1, false)], 2),
        (vec![list(1025, false)], 0),
        (vec![list(1, false), list(0, false)], 0),
        (vec![list(1, false), replay], 0),
    ] {
        assert_eq!(shared(&mut fixture, &requests), sharing);
    }
    fixture.writer.begin_entry_under(Rules::V3);
    assert_eq!(shared(&mut fixture, &each(&[ROW; 2])), 0);
}

/// Rule 44: the second request would fix the violation for which the first must be rejected.
#[test]
fn nothing_is_shared_where_deferred_foreign_keys_are_enforced() {
    let mut fixture = fixture(SqlSettings {
        foreign_keys: true,
        ..SqlSettings::default()
    });
    fixture.run("CREATE TABLE child(a REFERENCES t DEFERRABLE INITIALLY DEFERRED)");
    let requests = each(&["INSERT INTO child VALUES (1)", ROW]);
    let replies = entry(&mut fixture, &requests, true);
    assert!(matches!(replies[0].outcomes[..], [Outcome::Failed(_)]));
    assert_eq!(fixture.text("SELECT count(*) FROM child"), "0");
}

#[test]
fn nothing_is_shared_while_there_is_a_virtual_table() {
    let words = each(&[
        "INSERT INTO words VALUES ('some words')",
        "DELETE FROM words WHERE rowid IN (SELECT rowid FROM words('some'))",
    ]);
    let search = each(&["DROP TABLE words; CREATE VIRTUAL TABLE words USING fts5(text)"]);
    let mut entries = vec![search, words];
    assert!(!assert_same_as_separate(&SqlSettings::default(), &entries));
    let plain = each(&["DROP TABLE words; CREATE TABLE words(text)", ROW, ROW]);
    entries = [&entries[..], &[plain], &entries].concat();
    assert!(assert_same_as_separate(&SqlSettings::default(), &entries));
}

#[test]
fn application_functions_disable_sharing() {
    let (mut fixture, mut functions) = (
        Fixture::page_mode(SqlSettings::default()),
        Functions::default(),
    );
    functions.add("own", Some(0), |_| Ok(Value::Null));
    fixture.writer = fixture.writer.with_functions(&functions).unwrap();
    fixture.run(SCHEMA);
    let shared = share(&mut fixture, &each(&[ROW; 2]));
    assert!(matches!(shared, SharedOutcome::Apart(1)), "{shared:?}");
}

/// Rule 36: after a panic, the requests run separately on a new connection.
#[test]
fn requests_run_separately_after_a_panic() {
    let (mut fixture, requests) = (fixture(SqlSettings::default()), each(&[ROW; 3]));
    let before = (fixture.store.newest(), fixture.counters);
    let panics = |index| [context(0)][index];
    let shared = fixture
        .writer
        .run_shared(&requests, panics, &mut fixture.counters);
    assert!(matches!(shared, SharedOutcome::Apart(3)), "{shared:?}");
    assert_eq!((fixture.store.newest(), fixture.counters), before);
    assert!(fixture.writer.take_internal_error().is_some());
    entry(&mut fixture, &requests, false);
    assert_eq!(fixture.text("SELECT count(*) FROM t"), "3");
}
