//! Writes with an idempotency key.

use super::fixture::{Serve, TestApi, TestResponse};
use sqlrep_core::{EntryId, IdempotencyKey, LogIndex, WriteError};
use sqlrep_service::Response;
use sqlrep_service::mock::{Call, Mock, entry, response_with, written};

async fn post(api: &TestApi, path: &str, headers: &[(&str, &str)]) -> TestResponse {
    api.send_with("POST", path, headers, "[\"x\"]").await
}

fn key(name: &str) -> IdempotencyKey {
    IdempotencyKey::new(name).unwrap()
}

#[tokio::test]
async fn a_key_and_its_index_reach_the_database() {
    let long = "x".repeat(64);
    for (headers, expected) in [
        (vec![], None),
        (vec![("Idempotency-Key", "order 17")], Some(key("order 17"))),
        (vec![("idempotency-key", &long)], Some(key(&long))),
        (
            vec![("Idempotency-Key", "k"), ("Idempotency-Index", "42")],
            Some(key("k").known_at(LogIndex(42))),
        ),
    ] {
        for path in ["/db/execute", "/db/request"] {
            let api = Mock::new().serve();
            let response = post(&api, path, &headers).await;
            assert_eq!(response.status, 200, "{headers:?}: {}", response.body);
            let calls = api.calls();
            let [Call::Write(_, options)] = &calls[..] else {
                panic!("{calls:?}");
            };
            assert_eq!(options.key, expected);
        }
    }
}

/// A retried write looks read-only if its table has been dropped in the meantime. Its key must be
/// looked up anyway.
#[tokio::test]
async fn a_request_with_a_key_goes_through_the_log() {
    let api = Mock::reading(vec![]).serve();
    post(&api, "/db/request", &[("Idempotency-Key", "k")]).await;
    post(&api, "/db/request", &[]).await;
    post(&api, "/db/query", &[("Idempotency-Key", "k")]).await;
    let calls = api.calls();
    assert!(
        matches!(
            &calls[..],
            [Call::Write(..), Call::Read(..), Call::Read(..)]
        ),
        "{calls:?}"
    );
}

#[tokio::test]
async fn invalid_key_is_rejected_without_writing() {
    let long = "x".repeat(65);
    let key = ("Idempotency-Key", "k");
    for (headers, expected_text) in [
        (vec![("Idempotency-Key", "")], "1 to 64 printable ASCII"),
        (vec![("Idempotency-Key", &*long)], "1 to 64 printable ASCII"),
        (vec![("Idempotency-Key", "ä")], "1 to 64 printable ASCII"),
        (vec![("Idempotency-Key", "a\tb")], "1 to 64 printable ASCII"),
        (
            vec![key, ("Idempotency-Key", "l")],
            "idempotency-key is given twice",
        ),
        (
            vec![("Idempotency-Index", "7")],
            "Idempotency-Key, which is missing",
        ),
        (vec![key, ("Idempotency-Index", "x")], "is not a log index"),
        (vec![key, ("Idempotency-Index", "-1")], "is not a log index"),
        (
            vec![key, ("Idempotency-Index", "9223372036854775808")],
            "is not a log index",
        ),
    ] {
        let api = Mock::new().serve();
        let response = post(&api, "/db/execute", &headers).await;
        assert_eq!(response.status, 400, "{headers:?}");
        assert!(
            response.body.contains(expected_text),
            "{headers:?}: {}",
            response.body
        );
        assert_eq!(response.header("x-sqlrep-outcome"), Some("refused"));
        assert!(api.calls().is_empty());
    }
}

/// Rule 29: a retry gets the original response, marked as replayed. If that response wasn't stored,
/// the retry gets its log index.
#[tokio::test]
async fn retry_is_marked_as_replayed() {
    let replayed = |write| Mock {
        write,
        ..Mock::new()
    };
    let first = Response {
        entry: entry(42),
        replayed: true,
        ..response_with(vec![written(7, 1)])
    };
    let api = replayed(Ok(first)).serve();
    let response = post(&api, "/db/execute", &[("Idempotency-Key", "k")]).await;
    let body = r#"{"results":[{"last_insert_id":7,"rows_affected":1}],"replayed":true}"#;
    assert_eq!(response.body, body);
    assert_eq!(response.header("x-sqlrep-outcome"), Some("committed"));
    assert_eq!(response.header("x-sqlrep-index"), Some("42"));

    let at: EntryId = entry(42).unwrap();
    let api = replayed(Err(WriteError::ReplyNotKept { at })).serve();
    let response = post(&api, "/db/execute", &[("Idempotency-Key", "k")]).await;
    let body = r#"{"results":[],"error":"done at index 42, reply not kept","replayed":true}"#;
    assert_eq!((response.status, &*response.body), (200, body));
    assert_eq!(response.header("x-sqlrep-outcome"), Some("committed"));
    assert_eq!(response.header("x-sqlrep-index"), Some("42"));
}

/// Rule 28: the outcome for an expired key is unknown, and a different request with the same key is
/// definitely not executed.
#[tokio::test]
async fn expired_and_reused_keys_get_distinct_responses() {
    for (error, status, outcome, expected_text) in [
        (
            WriteError::KeyExpired,
            200,
            "unknown",
            "outcome of its request is unknown",
        ),
        (
            WriteError::KeyReused,
            422,
            "refused",
            "belongs to another request",
        ),
    ] {
        let mock = Mock {
            write: Err(error),
            ..Mock::new()
        };
        let response = post(&mock.serve(), "/db/execute", &[("Idempotency-Key", "k")]).await;
        assert_eq!(response.status, status);
        assert_eq!(response.header("x-sqlrep-outcome"), Some(outcome));
        assert!(response.body.contains(expected_text), "{}", response.body);
    }
}
