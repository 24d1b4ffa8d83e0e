//! Tests of the connection against the service mock, which shows the calls that it makes.

use crate::{ConnectionError, Connector, Limits, Options, Output, Retryable, Rows, State};
use sqlrep_core::{EntryId, LogIndex, Term, WriteError};
use sqlrep_service::mock::{Call, Mock, response_with};
use sqlrep_service::{ConnectionDefaults, WriterWait};
use sqlrep_sql::{ConnectionCounters, Outcome, Statement, Value, Written};
use std::sync::Arc;
use std::time::Duration;

/// A client that saves and serializes its connection after every request.
struct Client {
    mock: Arc<Mock>,
    state: String,
}

impl Client {
    async fn new() -> Self {
        let mut mock = Mock::with_sqlite();
        mock.connection_defaults = ConnectionDefaults::new(true, true);
        let mut client = Self {
            mock: Arc::new(mock),
            state: serde_json::to_string(&State::new((1, 2))).unwrap(),
        };
        client.calls("CREATE TABLE t (x)").await;
        client
    }

    fn state(&self) -> State {
        serde_json::from_str(&self.state).unwrap()
    }

    /// Runs the statements of `sql` as one request, and returns the result of the last one.
    async fn run(&mut self, sql: &str) -> Result<Output, ConnectionError> {
        let connector = Connector::new(self.mock.clone(), self.mock.clone(), Limits::default());
        let options = Options {
            client: "test".to_owned(),
            ..Options::default()
        };
        let request = Retryable::new(sql.as_bytes(), crate::may_commit(sql));
        let mut connection = connector.resume(self.state(), options, request);
        connection.start_request(true);
        let mut result = Ok(Output::default());
        for statement in crate::statements(sql) {
            result = match statement.trim().strip_prefix("describe ") {
                Some(sql) => connection.describe(sql).await.map(|_| Output::default()),
                None => connection.run(Statement::text(statement), Rows::Keep).await,
            };
        }
        self.state = serde_json::to_string(&connection.save()).unwrap();
        result
    }

    async fn value(&mut self, sql: &str) -> Value {
        self.run(sql).await.unwrap().rows[0][0].clone()
    }

    /// Runs each statement of `sql` as its own request, and summarizes the calls to the cluster.
    async fn calls(&mut self, sql: &str) -> Vec<String> {
        self.mock.take_calls();
        for statement in sql.split("; ") {
            let result = self.run(statement).await;
            result.unwrap_or_else(|error| panic!("{statement}: {error}"));
        }
        let summary = |call| match call {
            Call::Run(_, request) | Call::Write(request, _) => {
                let texts = request.statements.iter().map(|statement| &*statement.sql);
                let texts = texts.filter(|sql| crate::single_statement(sql).is_ok());
                texts.collect::<Vec<_>>().join("; ")
            }
            call => format!("{call:?}").split('(').next().unwrap().to_owned(),
        };
        self.mock.take_calls().into_iter().map(summary).collect()
    }
}

const INSERT: &str = "INSERT INTO t VALUES (1)";

#[tokio::test]
async fn the_first_statement_determines_the_type_of_the_session() {
    let mut client = Client::new().await;
    for (sql, expected) in [
        ("BEGIN IMMEDIATE; SELECT 1", "OpenWriter"),
        ("BEGIN EXCLUSIVE", "OpenWriter"),
        ("BEGIN; DELETE FROM t", "OpenWriter"),
        ("BEGIN; DROP TABLE t", "OpenWriter"),
        ("BEGIN; PRAGMA user_version = 3", "OpenWriter"),
        (
            "SAVEPOINT a; PRAGMA query_only = 0; DELETE FROM t",
            "OpenWriter",
        ),
        ("BEGIN; describe DELETE FROM t; DELETE FROM t", "OpenWriter"),
        ("BEGIN; SELECT * FROM t; DELETE FROM t", "OpenPrivate"),
        ("BEGIN; PRAGMA table_info = t; DELETE FROM t", "OpenPrivate"),
        ("BEGIN CONCURRENT; DELETE FROM t", "OpenPrivate"),
    ] {
        let mut calls = client.calls(&format!("{sql}; ROLLBACK")).await;
        calls.retain(|call| call.starts_with("Open"));
        assert_eq!(calls, [expected], "{sql}");
    }
}

#[tokio::test]
async fn a_transaction_without_statements_needs_no_session() {
    let mut client = Client::new().await;
    let sql = "BEGIN; COMMIT; SAVEPOINT a; SAVEPOINT b; ROLLBACK TO A; RELEASE a; BEGIN; ROLLBACK";
    assert_eq!(client.calls(sql).await, [""; 0]);
    let unknown = client.run("BEGIN; RELEASE Ab").await.unwrap_err();
    assert_eq!(unknown.to_string(), "no such savepoint: Ab");
    assert!(client.run("BEGIN").await.is_err());
}

#[tokio::test]
async fn connection_state_is_sent_with_the_first_statement() {
    let mut client = Client::new().await;
    let sql = format!(
        "PRAGMA foreign_keys = 1; PRAGMA defer_foreign_keys = 1; BEGIN; SAVEPOINT a; \
         PRAGMA busy_timeout = 7; {INSERT}; {INSERT}; RELEASE a; COMMIT; {INSERT}"
    );
    let pragmas = "PRAGMA busy_timeout=7; PRAGMA foreign_keys=ON";
    let first = format!("{pragmas}; PRAGMA defer_foreign_keys=ON; SAVEPOINT \"a\"; {INSERT}");
    let last = format!("{pragmas}; {INSERT}");
    assert_eq!(
        client.calls(&sql).await,
        ["OpenWriter", &first, INSERT, "RELEASE a", "Commit", &last]
    );
}

#[tokio::test]
async fn a_timeout_leaves_a_deferred_transaction_open() {
    let mut client = Client::new().await;
    assert_eq!(
        client.value("PRAGMA busy_timeout").await,
        Value::Integer(10_000)
    );
    assert_eq!(
        client.value("PRAGMA busy_timeout = 5").await,
        Value::Integer(5)
    );
    client.calls("BEGIN").await;
    let waited = Duration::from_millis(5);
    client.mock.sqlite().open_error = Some(WriteError::Expired { waited }.into());
    assert!(client.run(INSERT).await.unwrap_err().is_locked());
    let is_expected = |wait: &WriterWait| (wait.wait_max, &*wait.client) == (waited, "test");
    assert!(
        matches!(&client.mock.calls()[..], [Call::OpenWriter(_, used), ..] if is_expected(used))
    );
    client.calls(&format!("{INSERT}; ROLLBACK")).await;
    assert_eq!(
        client.value("SELECT count(*) FROM t").await,
        Value::Integer(0)
    );
}

#[tokio::test]
async fn a_retry_that_opens_and_commits_a_deferred_transaction_writes_once() {
    for (begin, end) in [("BEGIN", "COMMIT"), ("SAVEPOINT a", "RELEASE a")] {
        let mut client = Client::new().await;
        client.calls(begin).await;
        let begun = client.state.clone();
        for _ in 0..2 {
            client.state.clone_from(&begun);
            client.run(&format!("{INSERT}; {end}")).await.unwrap();
        }
        assert_eq!(
            client.value("SELECT count(*) FROM t").await,
            Value::Integer(1)
        );
    }
}

#[tokio::test]
async fn query_only_rejects_writes_and_can_change_in_a_transaction() {
    let mut client = Client::new().await;
    client.calls("PRAGMA query_only = ON").await;
    for sql in [
        INSERT,
        "DROP TABLE t",
        "PRAGMA user_version = 1",
        "BEGIN IMMEDIATE",
    ] {
        assert_eq!(
            client.run(sql).await,
            Err(ConnectionError::read_only()),
            "{sql}"
        );
    }
    client.calls("BEGIN; SELECT * FROM t").await;
    assert_eq!(client.run(INSERT).await, Err(ConnectionError::read_only()));
    client
        .calls(&format!("PRAGMA query_only = OFF; {INSERT}; COMMIT"))
        .await;
}

#[tokio::test]
async fn a_write_that_query_only_rejects_ends_the_deferral_of_foreign_keys() {
    let mut client = Client::new().await;
    let pragmas = "PRAGMA query_only = ON; PRAGMA defer_foreign_keys = ON";
    client.calls(pragmas).await;
    assert_eq!(client.run(INSERT).await, Err(ConnectionError::read_only()));
    let defers = client.value("PRAGMA defer_foreign_keys").await;
    assert_eq!(defers, Value::Integer(0));
}

#[tokio::test]
async fn the_function_of_a_connection_pragma_never_returns_another_value() {
    let mut client = Client::new().await;
    let query_only = "SELECT * FROM pragma_query_only";
    assert_eq!(client.value(query_only).await, Value::Integer(0));
    client
        .calls("PRAGMA query_only = ON; PRAGMA foreign_keys = 0")
        .await;
    for sql in [query_only, "SELECT * FROM \"Pragma_Foreign_Keys\"()"] {
        let error = client.run(sql).await.unwrap_err().to_string();
        assert!(error.contains("use PRAGMA"), "{error}");
    }
    client.calls("SELECT 'pragma_foreign_keys'").await;
}

#[tokio::test]
async fn counters_survive_saving_and_become_unknown_with_a_lost_reply() {
    let report = sqlrep_sql::Rows {
        values: vec![[41, 1, 3].map(Value::Integer).into()],
        ..sqlrep_sql::Rows::default()
    };
    let reported = ConnectionCounters {
        last_insert_rowid: Some(41),
        changes: Some(1),
        total_changes: Some(3),
    };
    let written = Outcome::Written(Written::default());
    let counted = response_with(vec![written.clone(), Outcome::Rows(report)]);
    let at = EntryId {
        term: Term(1),
        index: LogIndex(1),
    };
    let unknown = ConnectionCounters::UNKNOWN;
    for (second, expected) in [
        (Err(WriteError::Overloaded), reported),
        (Err(WriteError::ReplyNotKept { at }), unknown),
        // An earlier release ran the write.
        (Ok(response_with(vec![written])), unknown),
    ] {
        let mock = Mock::reading(Vec::new());
        mock.script
            .lock()
            .unwrap()
            .extend([Ok(counted.clone()), second.clone()]);
        let mut client = Client {
            mock: Arc::new(mock),
            state: serde_json::to_string(&State::new((1, 2))).unwrap(),
        };
        assert!(client.run(INSERT).await.unwrap().rows.is_empty());
        assert_eq!(client.run(INSERT).await.is_ok(), second.is_ok());
        client.run("SELECT 1").await.unwrap();
        let carried = |call| match call {
            Call::Write(request, _) | Call::Read(request, _) => request.counters(),
            _ => None,
        };
        let sent = Vec::from_iter(client.mock.take_calls().into_iter().filter_map(carried));
        assert_eq!(sent, [ConnectionCounters::default(), reported, expected]);
    }
}
