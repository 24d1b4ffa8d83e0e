//! Rule 38: the counters that a connection carries from request to request, compared with those of
//! a plain SQLite connection.

use crate::fixture::{Fixture, only, table, transaction};
use proptest::prelude::*;
use sqlrep_env::UnixMillis;
use sqlrep_sql::{
    ConnectionCounters, Draft, ExecutionContext, OpenTransaction, Outcome, Reply, Request, Rules,
    Shape, SqlSettings, Stop, Value,
};
use sqlrep_store::PinKind;
use std::sync::Arc;
use std::time::Duration;

const SCHEMA: &str = "
    CREATE TABLE t(a INTEGER PRIMARY KEY, b UNIQUE, c DEFAULT (changes()),
        d DEFAULT (last_insert_rowid()));
    CREATE TABLE log(changed, total, id);
    CREATE TABLE keyed(a PRIMARY KEY) WITHOUT ROWID;
    CREATE TABLE child(a REFERENCES t ON DELETE CASCADE DEFERRABLE INITIALLY DEFERRED);
    CREATE TABLE other(a);
    CREATE VIRTUAL TABLE words USING fts5(text);
    CREATE VIEW counts AS SELECT last_insert_rowid(), changes(), total_changes();
    CREATE TRIGGER noted AFTER INSERT ON t BEGIN
        INSERT INTO log VALUES (changes(), total_changes(), last_insert_rowid());
        DELETE FROM keyed WHERE a = new.b;
        INSERT INTO log VALUES (changes(), total_changes(), last_insert_rowid());
    END;
";

const COUNTS: &str = "SELECT * FROM counts";
const LOG: &str = "INSERT INTO log VALUES (changes(), total_changes(), last_insert_rowid())";

fn context() -> ExecutionContext {
    ExecutionContext {
        now: UnixMillis(1),
        seed: 1,
    }
}

fn settings() -> SqlSettings {
    SqlSettings {
        foreign_keys: true,
        ..SqlSettings::default()
    }
}

fn request(sql: &str, counters: ConnectionCounters) -> Request {
    let request = Request {
        shape: Shape::Request,
        ..Request::execute(sql)
    };
    request.with_counters(counters)
}

fn draft(fixture: &Fixture) -> Draft {
    let pin = Arc::new(fixture.store.pin(PinKind::Sql));
    Draft::begin(&fixture.store, &fixture.env, &fixture.settings, pin).unwrap()
}

fn known(last_insert_rowid: i64, changes: i64, total_changes: i64) -> ConnectionCounters {
    ConnectionCounters {
        last_insert_rowid: Some(last_insert_rowid),
        changes: Some(changes),
        total_changes: Some(total_changes),
    }
}

#[derive(Clone, Copy, Debug)]
enum Path {
    Autocommit,
    Atomic,
    Locking { commits: bool },
    Optimistic { commits: bool },
}

/// One client, on the server and on plain SQLite.
struct Client {
    counters: ConnectionCounters,
    plain: rusqlite::Connection,
}

impl Client {
    fn plain_counters(&self) -> ConnectionCounters {
        let plain = &self.plain;
        let (changes, total) = (plain.changes(), plain.total_changes());
        known(
            plain.last_insert_rowid(),
            changes.cast_signed(),
            total.cast_signed(),
        )
    }

    fn plain_values(&self, sql: &str) -> rusqlite::Result<Vec<Vec<Value>>> {
        let mut statement = self.plain.prepare(sql)?;
        let width = statement.column_count();
        let row =
            |row: &rusqlite::Row<'_>| (0..width).map(|at| Ok(row.get_ref(at)?.into())).collect();
        statement.query_map([], row)?.collect()
    }

    /// Runs one statement on both sides.
    fn step(&mut self, sql: &str, send: impl FnOnce(&Request) -> Reply) {
        let mut reply = send(&request(sql, self.counters));
        self.counters = reply.take_counters().unwrap();
        match (only(reply), self.plain_values(sql)) {
            (Outcome::Rows(rows), Ok(expected)) => assert_eq!(rows.values, expected, "{sql}"),
            (Outcome::Written(_), Ok(_)) | (Outcome::Failed(_), Err(_)) => {}
            different => panic!("{sql}: {different:?}"),
        }
        assert_eq!(self.counters, self.plain_counters(), "{sql}");
    }

    /// Runs statements until one of them ends the transaction.
    fn session(&mut self, texts: &[String], mut send: impl FnMut(&Request) -> Reply) {
        self.plain.execute_batch("BEGIN").unwrap();
        for sql in texts {
            if !self.plain.is_autocommit() {
                self.step(sql, &mut send);
            }
        }
    }

    /// Ends the plain transaction, and returns whether it was committed.
    fn end(&self, commits: bool) -> bool {
        let committed = commits && self.plain.execute_batch("COMMIT").is_ok();
        if !self.plain.is_autocommit() {
            self.plain.execute_batch("ROLLBACK").unwrap();
        }
        committed
    }

    fn run(&mut self, fixture: &mut Fixture, path: Path, texts: &[String]) {
        match path {
            Path::Autocommit => {
                for sql in texts {
                    self.step(sql, |request| fixture.write(request));
                }
            }
            Path::Atomic => {
                let request = transaction(&Vec::from_iter(texts.iter().map(String::as_str)));
                let mut reply = fixture.write(&request.with_counters(self.counters));
                self.counters = reply.take_counters().unwrap();
                self.plain.execute_batch("BEGIN").unwrap();
                self.end(texts.iter().all(|sql| self.plain_values(sql).is_ok()));
            }
            Path::Locking { commits } => {
                let writer = &mut fixture.writer;
                let mut open = OpenTransaction::begin(writer, Stop::default()).unwrap();
                self.session(texts, |one| open.run(writer, one, context).unwrap().reply);
                match self.end(commits) {
                    true => open.commit(writer, &mut fixture.counters).unwrap().unwrap(),
                    false => open.roll_back(writer).unwrap(),
                }
                fixture.finish();
            }
            Path::Optimistic { commits } => {
                let mut draft = draft(fixture);
                self.session(texts, |one| draft.run(one, context).unwrap().reply);
                fixture.run("INSERT INTO other VALUES (1), (2)");
                if self.end(commits)
                    && let Some(replay) = draft.commit().unwrap().unwrap()
                {
                    assert_eq!(fixture.write(&replay), Reply::default(), "a conflict");
                }
            }
        }
    }
}

fn statement() -> impl Strategy<Value = String> {
    let verbs = vec![
        "INSERT",
        "INSERT OR IGNORE",
        "INSERT OR FAIL",
        "INSERT OR ROLLBACK",
        "REPLACE",
    ];
    let rows = |(verb, one, two)| format!("{verb} INTO t(b) VALUES ({one}), ({two})");
    let fixed = prop::sample::select(vec![
        COUNTS,
        LOG,
        "INSERT INTO t(b) VALUES (NULL) RETURNING a, c, d",
        "INSERT INTO t(b) VALUES (1) ON CONFLICT DO UPDATE SET c = changes()",
        "INSERT OR IGNORE INTO keyed VALUES (1), (2), (3)",
        "INSERT INTO child VALUES (last_insert_rowid()), (1)",
        "UPDATE t SET c = total_changes() WHERE a % 2",
        "DELETE FROM t WHERE a % 3 = 0",
        "DELETE FROM t WHERE 0",
        "DELETE FROM nothing",
        "CREATE TABLE IF NOT EXISTS extra(a REFERENCES t)",
        "DROP TABLE IF EXISTS extra",
        "PRAGMA user_version=1",
    ]);
    prop_oneof![
        3 => fixed.prop_map(str::to_owned),
        1 => (prop::sample::select(verbs), 0..8, 0..8).prop_map(rows),
    ]
}

fn path() -> impl Strategy<Value = Path> {
    prop_oneof![
        Just(Path::Autocommit),
        Just(Path::Atomic),
        any::<bool>().prop_map(|commits| Path::Locking { commits }),
        any::<bool>().prop_map(|commits| Path::Optimistic { commits }),
    ]
}

fn compare(script: &[(Path, Vec<String>)]) {
    for mut fixture in Fixture::both(&settings()) {
        fixture.run(SCHEMA);
        let plain = rusqlite::Connection::open_in_memory().unwrap();
        plain.execute_batch("PRAGMA foreign_keys=ON").unwrap();
        plain.execute_batch(SCHEMA).unwrap();
        let counters = ConnectionCounters::default();
        let mut client = Client { counters, plain };
        client.counters = client.plain_counters();
        for (path, texts) in script {
            client.run(&mut fixture, *path, texts);
            fixture.run("INSERT INTO other VALUES (1), (2), (3)");
            client.step(COUNTS, |request| fixture.read(request));
        }
        for sql in [
            "SELECT * FROM t",
            "SELECT * FROM log",
            "SELECT * FROM child",
        ] {
            assert_eq!(fixture.values(sql), client.plain_values(sql).unwrap());
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn counters_follow_the_connection_as_in_sqlite(
        script in proptest::collection::vec((path(), proptest::collection::vec(statement(), 1..5)), 1..8),
    ) {
        compare(&script);
    }
}

/// The server's own COMMIT flushes the full-text index and checks deferred keys.
#[test]
fn autocommit_statement_has_sqlites_counters() {
    let many = "INSERT INTO log(id) WITH RECURSIVE n(i) AS \
        (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 5000) SELECT i FROM n";
    let texts = [
        "INSERT INTO words VALUES ('a'), ('b'), ('c')",
        LOG,
        "INSERT INTO child VALUES (77), (78)",
        LOG,
        many,
        "INSERT INTO t(b) VALUES (1), (2)",
        many,
        "DELETE FROM t WHERE 0",
    ];
    compare(&texts.map(|sql| (Path::Autocommit, vec![sql.to_owned()])));
}

#[test]
fn server_commit_does_not_affect_changes_since_version_6() {
    for (rules, expected) in [(Rules::V5, ["1", "1"]), (Rules::V6, ["3", "0"])] {
        let mut fixture = Fixture::with(settings());
        fixture.run(SCHEMA);
        fixture.writer.begin_entry_under(rules);
        let inserts = [
            "INSERT INTO words VALUES ('a'), ('b'), ('c')",
            "INSERT INTO child VALUES (1)",
        ];
        let found = inserts.map(|sql| {
            fixture.write(&Request {
                transaction: false,
                ..transaction(&[sql, LOG])
            });
            fixture.text("SELECT changed FROM log ORDER BY rowid DESC")
        });
        assert_eq!(found, expected);
    }
}

#[test]
fn unknown_counter_fails_its_function_until_a_statement_sets_it() {
    let mut fixture = Fixture::new();
    fixture.run(SCHEMA);
    let unknown = ConnectionCounters::UNKNOWN;
    for name in ["last_insert_rowid", "changes", "total_changes"] {
        let request = request(&format!("SELECT {name}()"), unknown);
        for mut reply in [fixture.read(&request), fixture.write(&request)] {
            assert_eq!(reply.take_counters(), Some(unknown));
            let outcome = only(reply);
            let text = format!("{name}() is unknown");
            assert!(
                matches!(&outcome, Outcome::Failed(error) if error.message.starts_with(&text)),
                "{outcome:?}"
            );
        }
    }
    let mut reply = fixture.write(&request("INSERT INTO other VALUES (1)", unknown));
    let expected = ConnectionCounters {
        total_changes: None,
        ..known(1, 1, 0)
    };
    assert_eq!(reply.take_counters(), Some(expected));
}

#[test]
fn counters_do_not_reach_other_requests() {
    let mut fixture = Fixture::new();
    fixture.run(SCHEMA);
    let (mut reader, limits) = (fixture.reader(), sqlrep_sql::ReadLimits::default());
    let own = request(COUNTS, known(5, 6, 7));
    let zeros = [[0; 3].map(Value::Integer)];
    fixture.write(&own);
    assert_eq!(
        table(only(fixture.write(&Request::query(COUNTS)))).values,
        zeros
    );
    reader.run(&own, &limits).unwrap();
    let reply = reader.run(&Request::query(COUNTS), &limits).unwrap();
    assert_eq!(table(only(reply)).values, zeros);
    fixture.run("INSERT INTO other(rowid) VALUES (99)");
    let reply = fixture.write(&request("INSERT INTO keyed VALUES (1)", known(5, 6, 7)));
    assert!(matches!(&reply.outcomes[0], Outcome::Written(one) if one.last_insert_id == 5));
}

/// In a mixed cluster, requests and replays run as if they carried nothing.
#[test]
fn earlier_rules_ignore_the_counters() {
    let mut fixture = Fixture::new();
    fixture.run(SCHEMA);
    fixture.writer.begin_entry_under(Rules::V5);
    let (counts, log) = (
        request(COUNTS, known(5, 6, 7)),
        request(LOG, known(5, 6, 7)),
    );
    let zeros = [[0; 3].map(Value::Integer)];
    assert_eq!(table(only(fixture.write(&counts))).values, zeros);
    for rules in [Rules::V5, Rules::V6] {
        let mut draft = draft(&fixture).replayed_under(Rules::V5);
        let reply = draft.run(&counts, context).unwrap().reply;
        assert_eq!(table(only(reply)).values, zeros);
        draft.run(&log, context).unwrap();
        fixture.writer.begin_entry_under(rules);
        let replay = draft.commit().unwrap().unwrap().unwrap();
        assert_eq!(fixture.write(&replay), Reply::default());
    }
}

#[test]
fn procedures_do_not_affect_the_counters() {
    let mut fixture = Fixture::new();
    fixture.run("CREATE TABLE t(a INT); CREATE INDEX i ON t(a); INSERT INTO t VALUES (1), (2)");
    for sql in ["ALTER TABLE t ALTER COLUMN a TO a TEXT", "PRAGMA optimize"] {
        let mut reply = fixture.write(&request(sql, known(5, 6, 7)));
        assert_eq!(reply.take_counters(), Some(known(5, 6, 7)), "{sql}");
        assert!(!reply.all_failed(), "{reply:?}");
    }
}

/// A reply with rows is not stored for a retry.
#[test]
fn settings_return_no_rows() {
    let plain = Request {
        shape: Shape::Request,
        ..transaction(&["PRAGMA busy_timeout=10", "CREATE TABLE t(a)"])
    };
    for request in [plain.clone(), plain.with_timeout(Duration::from_secs(60))] {
        let reply = Fixture::page_mode(settings()).write(&request);
        let written = matches!(
            reply.outcomes[..],
            [Outcome::Written(_), Outcome::Written(_)]
        );
        assert!(written, "{reply:?}");
    }
}
