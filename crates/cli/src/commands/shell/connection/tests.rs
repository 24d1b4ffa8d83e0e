//! Tests of retries and of older nodes, against a link that replays prepared responses.

use super::*;
use rusqlite::types::Value;
use serde_json::{Value as Json, json};
use sqlrep_connection::ConnectionError;
use sqlrep_env::{Clock, Moment, UnixMillis};
use std::cell::RefCell;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

#[derive(Default)]
struct ManualClock(Mutex<Duration>);

impl Clock for ManualClock {
    fn now(&self) -> Moment {
        Moment(*self.0.lock().unwrap())
    }

    fn wall(&self) -> UnixMillis {
        UnixMillis(0)
    }
}

/// What happens to one request.
#[derive(Clone, Copy)]
enum Event {
    Done,
    /// The statement fails with this code and message after this many seconds.
    Fails(&'static str, &'static str, u64),
    Lost,
    Status(u16, &'static str),
}

use Event::{Done, Fails, Lost, Status};

const TIMED_OUT: Event = Fails("OUTCOME_UNKNOWN", "the outcome is unknown: timed out", 30);

#[derive(Default)]
struct MockLink {
    clock: Arc<ManualClock>,
    /// The last event repeats.
    events: RefCell<VecDeque<Event>>,
    /// The key and the body of each request.
    requests: RefCell<Vec<(Option<String>, Json)>>,
    warnings: RefCell<Vec<String>>,
}

impl Link for MockLink {
    fn post(&self, _: &str, key: Option<&str>, body: &str) -> Result<RawResponse, ClientError> {
        let mut requests = self.requests.borrow_mut();
        requests.push((key.map(str::to_owned), body.parse().unwrap()));
        let mut events = self.events.borrow_mut();
        let event = events[0];
        if events.len() > 1 {
            events.pop_front();
        }
        let reply = |first: Json| {
            let results = [first, json!({"response": {"is_autocommit": true}})];
            let baton = format!("b{}", requests.len());
            (200, json!({"baton": baton, "results": results}).to_string())
        };
        let (status, text) = match event {
            Done => reply(json!({"response": {"result": {"cols": [], "rows": []}}})),
            Fails(code, message, seconds) => {
                self.sleep(Duration::from_secs(seconds));
                reply(json!({"error": {"code": code, "message": message}}))
            }
            Lost => return Err(ClientError::Unknown("connection reset".to_owned())),
            Status(status, text) => (status, text.to_owned()),
        };
        Ok(RawResponse {
            status: StatusCode::from_u16(status).unwrap(),
            text,
            unknown: false,
        })
    }

    fn request(&self, body: &Json, _: Level) -> Result<Vec<Outcome>, ClientError> {
        self.requests.borrow_mut().push((None, body.clone()));
        Ok(vec![Outcome {
            columns: Some(vec!["x".to_owned()]),
            values: vec![vec![json!(7)]],
            ..Outcome::default()
        }])
    }

    fn sleep(&self, duration: Duration) {
        *self.clock.0.lock().unwrap() += duration;
    }

    fn warn(&self, text: &str) {
        self.warnings.borrow_mut().push(text.to_owned());
    }
}

fn connect(events: &[Event]) -> Connection<MockLink> {
    let link = MockLink::default();
    link.events.borrow_mut().extend(events);
    let mut env = Env::inline(1);
    env.clock = link.clock.clone();
    Connection::new(link, env)
}

fn run(connection: &mut Connection<MockLink>, sql: &str) -> Result<Rows, String> {
    let result = connection.execute(sql, &[], Level::Weak);
    result.map_err(|error| error.to_string())
}

#[test]
fn a_lost_response_is_requested_again_with_the_same_key_or_baton() {
    let mut connection = connect(&[Lost, Done, Status(504, ""), Lost, Done]);
    run(&mut connection, "DELETE FROM t").unwrap();
    run(&mut connection, "DELETE FROM u").unwrap();
    let requests = connection.link.requests.take();
    assert!(requests[0].0.is_some());
    assert_eq!(requests[0], requests[1]);
    assert_eq!(requests[2].1["baton"], "b2");
    assert_eq!(requests[3..], [requests[2].clone(), requests[2].clone()]);
}

#[test]
fn a_long_write_is_awaited() {
    let mut events = vec![Done, TIMED_OUT];
    events.extend([Fails("SQLITE_BUSY", "not executed: timed out", 30); 200]);
    events.extend([TIMED_OUT, Done]);
    let mut connection = connect(&events);
    run(&mut connection, "SELECT 1").unwrap();
    run(&mut connection, "CREATE INDEX i ON t (x)").unwrap();
    let requests = connection.link.requests.take();
    assert_eq!(requests.len(), events.len());
    assert!(requests[1..].iter().all(|(_, body)| body["baton"] == "b1"));
}

#[test]
fn the_rejection_of_a_retry_leaves_the_outcome_unknown() {
    for rejection in [
        Fails("SQLITE_BUSY", "leader not found", 30),
        Fails("SQLITE_BUSY", "SQLite error: database is locked", 0),
        Fails("OUTCOME_UNKNOWN", "the idempotency key has expired", 0),
        Fails("SQLITE_FULL", "the disk is full", 0),
        Status(503, "the node is stopping"),
        Lost,
    ] {
        let error = run(&mut connect(&[TIMED_OUT, rejection]), "DELETE FROM t").unwrap_err();
        let expected = "the outcome of the request is unknown: timed out";
        assert!(error.starts_with(expected), "{error}");
    }
    let violation = Fails("SQLITE_CONSTRAINT", "SQLite error: CHECK failed", 0);
    let error = run(&mut connect(&[TIMED_OUT, violation]), "DELETE FROM t");
    assert_eq!(error.unwrap_err(), "CHECK failed");
}

#[test]
fn a_rejected_request_is_not_repeated() {
    for (event, expected) in [
        (
            Fails("SQLITE_BUSY", "leader not found", 30),
            "leader not found",
        ),
        (
            Status(401, r#"{"message":"wrong password","code":"AUTH"}"#),
            "the node rejected the request: wrong password",
        ),
    ] {
        let mut connection = connect(&[event]);
        assert_eq!(run(&mut connection, "DELETE FROM t").unwrap_err(), expected);
        assert_eq!(connection.link.requests.take().len(), 1);
    }
}

#[test]
fn two_statements_never_share_a_key_or_baton() {
    let dropped = Status(
        400,
        "the request was executed, but its results were dropped",
    );
    let mut connection = connect(&[dropped, Done, dropped, Done]);
    for is_ok in [false, true, false, true] {
        assert_eq!(run(&mut connection, "DELETE FROM t").is_ok(), is_ok);
    }
    let requests = connection.link.requests.take();
    assert_ne!(requests[0].0, requests[1].0);
    assert_eq!(requests[2].1["baton"], "b2");
    assert_eq!(requests[3].1.to_string(), hrana::renew("b2"));
    assert_eq!(requests[4].1["baton"], "b4");
}

#[test]
fn a_write_after_a_long_pause_is_sent_with_the_new_baton_unless_it_is_a_retry() {
    let message = ConnectionError::StateExpired.to_string().leak();
    let expired = Fails("SQLITE_BUSY", message, 0);
    let mut connection = connect(&[expired, Done, Lost, expired]);
    run(&mut connection, "DELETE FROM t").unwrap();
    let error = run(&mut connection, "DELETE FROM u").unwrap_err();
    assert!(error.contains("is unknown"), "{error}");
    let requests = connection.link.requests.take();
    assert_eq!(requests[1].1["baton"], "b1");
    assert!(requests[2..].iter().all(|(_, body)| body["baton"] == "b2"));
}

#[test]
fn an_unusable_stream_is_replaced_with_a_warning() {
    for failure in [
        Fails("STREAM_EXPIRED", "the TEMP tables were lost", 0),
        Fails("OUTCOME_UNKNOWN", "the idempotency key has expired", 0),
    ] {
        let mut connection = connect(&[failure, Done]);
        run(&mut connection, "DELETE FROM t").unwrap_err();
        run(&mut connection, "DELETE FROM t").unwrap();
        assert_eq!(connection.link.requests.take()[1].1["baton"], Json::Null);
        assert_eq!(connection.link.warnings.take().len(), 1);
    }
}

#[test]
fn begin_read_is_translated_and_an_empty_statement_is_skipped() {
    let mut connection = connect(&[Done]);
    for sql in ["begin /* c */ read;", "-- c\n;", "BEGIN READ x", "BEGIN;"] {
        run(&mut connection, sql).unwrap();
    }
    let requests = connection.link.requests.take();
    let sql = |(_, body): &(_, Json)| body["requests"][0]["stmt"]["sql"].clone();
    let sent: Vec<Json> = requests.iter().map(sql).collect();
    assert_eq!(sent, ["BEGIN READONLY", "BEGIN READ x", "BEGIN;"]);
}

#[test]
fn a_node_without_hrana_runs_statements_but_no_transactions() {
    let mut connection = connect(&[Status(404, "")]);
    let rows = connection.execute("SELECT ?", &["a"], Level::Weak).unwrap();
    assert_eq!(rows.values, [[Value::Integer(7)]]);
    for sql in ["BEGIN", "SAVEPOINT a", "COMMIT"] {
        let error = run(&mut connection, sql).unwrap_err();
        assert!(error.starts_with("transactions require"), "{error}");
    }
    let requests = connection.link.requests.take();
    assert_eq!(requests[1..], [(None, json!([["SELECT ?", "a"]]))]);
    assert_eq!(connection.link.warnings.take(), [stateless::WARNING]);
}

#[test]
fn a_missing_database_is_not_taken_for_a_missing_protocol() {
    let mut connection = connect(&[Status(404, r#"{"message":"Namespace `a` doesn't exist"}"#)]);
    let error = run(&mut connection, "SELECT 1").unwrap_err();
    assert!(error.contains("database `a` doesn't exist"), "{error}");
    assert!(connection.link.warnings.take().is_empty());
}

#[test]
fn an_address_that_never_responds_suggests_the_wrong_port_once() {
    let mut connection = connect(&[Lost]);
    assert!(
        run(&mut connection, "SELECT 1")
            .unwrap_err()
            .contains(WRONG_PORT)
    );
    assert_eq!(connection.link.warnings.take().len(), 1);
}
