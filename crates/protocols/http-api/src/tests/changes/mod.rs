//! `/v1/changes` and the monitoring of the change feed, over a feed in memory.

pub(super) mod feed;
mod limits;
mod monitoring;

use super::fixture::{Serve, TestApi};
use crate::Options;
use feed::{Consumer, FakeFeed, insert};
use serde_json::json;
use sqlrep_access::{Credentials, Users};
use sqlrep_changes::{Event, GapReason, SchemaChange, SchemaObject, Transaction, Value};
use sqlrep_env::Env;
use sqlrep_service::FeedError;
use sqlrep_service::mock::Mock;
use std::sync::Arc;

fn serve() -> (Arc<FakeFeed>, TestApi) {
    let (feed, mock) = FakeFeed::with_mock(Mock::with_sqlite());
    (feed, mock.serve())
}

fn write_to(names: &[&str]) -> Event {
    insert(names, &Value::Null)
}

#[tokio::test(start_paused = true)]
async fn messages_have_the_documented_form() {
    let (feed, api) = serve();
    feed.commit([insert(&["t"], &Value::Text(b"a\r\n\ndata: b".to_vec()))]);
    feed.commit([Event::Replaced, Event::Gap(GapReason::Lost)]);
    let response = api.get("/v1/changes?after=0&until=now").await;
    assert_eq!(response.header("content-type"), Some("text/event-stream"));
    assert_eq!(response.header("x-accel-buffering"), Some("no"));
    let allowed = response.header("access-control-allow-headers").unwrap();
    assert!(allowed.contains("Last-Event-ID"), "{allowed}");
    let expected = r#"retry: 1000
id: 0@0000000c
event: start
data: {"type":"start","position":"0@0000000c","until":"2@0000000c"}

id: 1.0@0000000c
event: transaction
data: {"type":"transaction","position":"1.0@0000000c","index":1,"commit_timestamp":1000,"events":[{"op":"INSERT","table":"t","after":{"x":"a\r\n\ndata: b"}}],"primary_keys":{"t":["x"]}}

id: 2.0@0000000c
event: replaced
data: {"type":"replaced","position":"2.0@0000000c","index":2,"commit_timestamp":2000}

id: 2.1@0000000c
event: gap
data: {"type":"gap","position":"2.1@0000000c","index":2,"reason":"lost","message":"changes are no longer stored on any member of the cluster"}

id: 2@0000000c
event: end
data: {"type":"end","position":"2@0000000c"}

"#;
    assert_eq!(response.body, expected);
}

#[tokio::test(start_paused = true)]
async fn values_keep_their_storage_class_and_bytes() {
    for (value, expected) in [
        (Value::Integer(2), "2"),
        (Value::Real(2.0), "2.0"),
        (Value::Text(b"YQ==".to_vec()), r#""YQ==""#),
        (Value::Blob(b"a".to_vec()), r#"{"blob":"YQ=="}"#),
        (Value::Text(vec![0xff]), r#"{"text":"/w=="}"#),
    ] {
        let (feed, api) = serve();
        feed.commit([insert(&["t"], &value)]);
        let body = api.get("/v1/changes?after=0&until=now").await.body;
        assert!(body.contains(&format!("{{\"x\":{expected}}}")), "{body}");
    }
}

#[tokio::test(start_paused = true)]
async fn stream_starts_and_ends_at_the_requested_positions() {
    let (feed, api) = serve();
    feed.commit([write_to(&["a"]), write_to(&["b"])]);
    feed.commit([]);
    feed.commit([write_to(&["c"])]);
    feed.commit([Event::Gap(GapReason::TooLarge)]);
    feed.commit([]);
    feed.commit([Event::Gap(GapReason::Expired)]);
    for (query, last_id, expected) in [
        ("until=now", "", "start 6; end 6"),
        ("after=now&until=1", "", "start 6; end 6"),
        (
            "after=beginning&until=1.0",
            "",
            "start 0; transaction 1.0 a; end 1.0",
        ),
        (
            "after=1.0&until=2",
            "",
            "start 1.0; transaction 1.1 b; end 2",
        ),
        ("after=1&until=3", "", "start 1; transaction 3.0 c; end 3"),
        (
            "after=0&until=3",
            "1.1@0000000c",
            "start 1.1; transaction 3.0 c; end 3",
        ),
        ("after=3.0&until=3", "", "start 3.0; end 3"),
        // Only the second gap can reach back before the end.
        ("after=4&until=5", "", "start 4; gap 6.0; end 6.0"),
    ] {
        let consumer = Consumer::open(&api, query, &[("last-event-id", last_id)]).await;
        assert_eq!(consumer.rest().await, expected, "{query}");
    }
}

#[tokio::test(start_paused = true)]
async fn filter_selects_tables_but_never_hides_a_gap_or_a_load() {
    let (feed, api) = serve();
    let table = |name: &str| SchemaObject {
        kind: "table".to_owned(),
        name: name.to_owned(),
        table: name.to_owned(),
        sql: String::new(),
    };
    let rename = Transaction {
        schema: vec![SchemaChange {
            before: Some(table("b")),
            after: Some(table("c")),
            columns: Vec::new(),
        }],
        tables: Vec::new(),
    };
    feed.commit([
        write_to(&["A", "a,b", "b", "É"]),
        Event::Transaction(rename),
    ]);
    feed.commit([Event::Replaced, Event::Gap(GapReason::TooLarge)]);
    for (query, expected) in [
        ("tables=a,+B", "transaction 1.0 A b; transaction 1.1 c; "),
        ("table=A,B&tables=%C3%89", "transaction 1.0 a,b É; "),
        ("tables=c&tables=%C3%A9", "transaction 1.1 c; "),
        ("tables=d", ""),
    ] {
        let consumer = Consumer::open(&api, &format!("after=0&until=2&{query}"), &[]).await;
        let expected = format!("start 0; {expected}replaced 2.0; gap 2.1; end 2");
        assert_eq!(consumer.rest().await, expected, "{query}");
    }
}

#[tokio::test(start_paused = true)]
async fn first_message_warns_of_names_that_are_not_ordinary_tables() {
    let (_, api) = serve();
    let schema = r#"["CREATE TABLE Users (x)", "CREATE VIEW v AS SELECT 1"]"#;
    api.post("/db/execute", schema).await;
    let mut consumer = Consumer::open(&api, "tables=USERS,Usres,v", &[]).await;
    let warnings = ["Usres", "v"];
    let warnings =
        warnings.map(|name| format!("the database has no ordinary table named {name:?}"));
    assert_eq!(consumer.data().await.unwrap()["warnings"], json!(warnings));
}

#[tokio::test(start_paused = true)]
async fn heartbeats_advance_a_stream_that_has_nothing_to_report() {
    let (feed, api) = serve();
    let mut consumer = Consumer::open(&api, "tables=a", &[]).await;
    assert_eq!(consumer.next().await.unwrap(), "start 0");
    assert_eq!(consumer.next().await.unwrap(), "heartbeat 0");
    feed.commit([write_to(&["b"])]);
    feed.commit([]);
    assert_eq!(consumer.next().await.unwrap(), "heartbeat 2");
    feed.commit([write_to(&["a"])]);
    assert_eq!(consumer.next().await.unwrap(), "transaction 3.0 a");
}

#[tokio::test(start_paused = true)]
async fn invalid_requests_are_rejected_with_their_cause() {
    let (_, api) = serve();
    for (query, last_id, cause) in [
        ("after=", "", "invalid value \"\" for after"),
        ("after=-1", "3", "invalid value \"-1\" for after"),
        ("until=1.x", "", "invalid value \"1.x\" for until"),
        ("after=1&after=2", "", "after is given more than once"),
        ("afetr=1", "", "unknown parameter \"afetr\""),
        ("tables=", "", "a table name is empty"),
        ("", "now", "Last-Event-ID: invalid position \"now\""),
    ] {
        let (target, headers) = (format!("/v1/changes?{query}"), [("last-event-id", last_id)]);
        let response = api.send_with("GET", &target, &headers, "").await;
        assert_eq!(response.status, 400, "{query}");
        assert!(response.body.contains(cause), "{}", response.body);
    }
}

#[tokio::test(start_paused = true)]
async fn failing_feed_ends_streams_and_rejects_new_ones() {
    let unavailable = FeedError::Unavailable("no leader".to_owned());
    for (error, status) in [(FeedError::Disabled, 409), (unavailable, 503)] {
        let (feed, api) = serve();
        let mut consumer = Consumer::open(&api, "", &[]).await;
        consumer.next().await.unwrap();
        feed.fail(error.clone());
        let (message, retryable) = (error.to_string(), status == 503);
        let last = json!({
            "type": "error", "position": "0@0000000c", "message": message, "retryable": retryable,
        });
        assert_eq!(consumer.data().await.unwrap(), last);
        assert_eq!(consumer.data().await, None);
        let response = api.get("/v1/changes").await;
        assert_eq!((response.status, response.body.trim()), (status, &*message));

        // An `EventSource` must be able to try again, with the ID that it has.
        let headers = [("accept", "text/event-stream"), ("last-event-id", "7")];
        if retryable {
            let consumer = Consumer::open(&api, "", &headers).await;
            assert_eq!(consumer.rest().await, "error 7");
        } else {
            let response = api.send_with("GET", "/v1/changes", &headers, "").await;
            assert_eq!(response.status, status);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn stream_ends_when_its_user_loses_the_permission() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let grant = |permission: &str| {
        let users = json!([{"username": "ann", "password": "pw", "perms": [permission]}]);
        std::fs::write(&file, users.to_string()).unwrap();
    };
    grant("changes");
    let users = Users::read(file.path(), &*Env::real().entropy).unwrap();
    let options = Options {
        users: Some(Arc::new(users)),
        ..Options::default()
    };
    let (feed, mock) = FakeFeed::with_mock(Mock::new());
    let api = TestApi::with_options(mock, options);
    let header = Credentials::from_pair("ann:pw").unwrap().header();
    let mut consumer = Consumer::open(&api, "", &[("authorization", &header)]).await;
    assert_eq!(consumer.next().await.unwrap(), "start 0");
    assert_eq!(consumer.next().await.unwrap(), "heartbeat 0");
    grant("query");
    tokio::time::advance(std::time::Duration::from_secs(1)).await;
    feed.commit([write_to(&["a"])]);
    assert_eq!(consumer.rest().await, "error 0");
}
