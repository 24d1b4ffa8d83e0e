//! Queued writes: batching, ordering, `wait`, failures and shutdown.

use super::fixture::{Serve, TestApi};
use sqlrep_core::{IdempotencyKey, LogIndex, WriteError};
use sqlrep_service::Response;
use sqlrep_service::mock::{Call, Mock, failed, response_with, written};
use sqlrep_sql::{Outcome, SqlError};
use std::sync::Mutex;
use std::time::Duration;

fn statements(calls: &[Call]) -> Vec<Vec<String>> {
    let write = |call: &Call| match call {
        Call::Write(request, options) => {
            assert!(
                options.key.is_some(),
                "a queued write needs a key so that it can be retried"
            );
            let sql = request.statements.iter().map(|one| one.sql.clone());
            Some(sql.collect())
        }
        _ => None,
    };
    calls.iter().filter_map(write).collect()
}

#[tokio::test(start_paused = true)]
async fn writes_are_batched_in_order_and_numbered() {
    let api = Mock::new().serve();
    let mut numbers = Vec::new();
    for sql in ["INSERT 1", "INSERT 2", "PRAGMA x", "INSERT 3"] {
        let response = api.post("/db/execute?queue", &format!("[\"{sql}\"]")).await;
        assert_eq!(response.status, 200, "{}", response.body);
        let parsed: serde_json::Value = serde_json::from_str(&response.body).unwrap();
        assert_eq!(parsed["results"], serde_json::json!([]));
        numbers.push(parsed["sequence_number"].as_u64().unwrap());
    }
    assert!(numbers.is_sorted_by(|one, next| one < next));
    assert_eq!(statements(&api.calls()), Vec::<Vec<String>>::new());
    // An empty body with `wait` waits for the earlier requests.
    let response = api.post("/db/execute?queue&wait", "").await;
    assert_eq!(response.status, 200, "{}", response.body);
    assert_eq!(
        statements(&api.calls()),
        [
            vec!["INSERT 1"],
            vec!["INSERT 2"],
            vec!["PRAGMA x"],
            vec!["INSERT 3"]
        ]
    );
    assert_eq!(api.post("/db/execute?queue", "[]").await.status, 400);
    assert_eq!(api.post("/db/execute?queue&wait", "[").await.status, 400);
}

#[tokio::test(start_paused = true)]
async fn an_empty_array_with_wait_flushes_the_queue() {
    let api = Mock::new().serve();
    api.post("/db/execute?queue", r#"["INSERT 1"]"#).await;
    let response = api.post("/db/execute?queue&wait", " [ ] ").await;
    assert!(
        response.body.contains("sequence_number"),
        "{}",
        response.body
    );
    assert_eq!(statements(&api.calls()), [["INSERT 1"]]);
}

#[tokio::test(start_paused = true)]
async fn failures_are_counted_and_reported_to_a_waiting_client() {
    let mock = Mock {
        write: Ok(response_with(vec![
            written(0, 0),
            failed("no such table: t"),
        ])),
        ..Mock::new()
    };
    let api = mock.serve();
    let response = api.post("/db/execute?queue&wait", r#"["INSERT"]"#).await;
    assert_eq!(response.status, 200, "{}", response.body);
    assert!(response.body.contains(r#""error":"no such table: t""#));
    assert_eq!(response.header("x-sqlrep-outcome"), Some("committed"));
    let metrics = api.get("/metrics").await.body;
    assert!(
        metrics.contains("\nsqlrep_queue_failures_total 1\n"),
        "{metrics}"
    );
    assert!(metrics.contains("\nsqlrep_queue_waiting_requests 0\n"));

    let rejected = Mock {
        write: Err(WriteError::Unsupported {
            what: "not here".to_owned(),
        }),
        ..Mock::new()
    };
    let response = rejected
        .serve()
        .post("/db/execute?queue&wait", r#"["INSERT"]"#)
        .await;
    assert_eq!(response.status, 400, "{}", response.body);
}

#[tokio::test(start_paused = true)]
async fn writes_are_retried_without_a_leader_until_shutdown() {
    let leaderless = Mock {
        write: Err(WriteError::NotLeader { leader: None }),
        ..Mock::new()
    };
    let api = leaderless.serve();
    let response = api
        .post("/db/execute?queue&wait&timeout=3s", r#"["INSERT"]"#)
        .await;
    assert_eq!(response.status, 408, "{}", response.body);
    assert!(api.calls().len() > 3, "the write should have been retried");
    api.close(Duration::from_secs(1)).await;
    let response = api.post("/db/execute?queue", r#"["INSERT"]"#).await;
    assert_eq!(response.status, 503);
}

fn scripted(results: impl IntoIterator<Item = Result<Response, WriteError>>) -> TestApi {
    let script = Mutex::new(results.into_iter().collect());
    Mock {
        script,
        ..Mock::new()
    }
    .serve()
}

/// Returns the first statement and the key of every attempt.
fn attempts(api: &TestApi) -> (Vec<String>, Vec<IdempotencyKey>) {
    let attempt = |call| match call {
        Call::Write(request, options) => Some((request.statements[0].sql.clone(), options.key?)),
        _ => None,
    };
    api.calls().into_iter().filter_map(attempt).unzip()
}

fn unknown() -> Result<Response, WriteError> {
    let cause = "connection closed".to_owned();
    Err(WriteError::Unknown { cause })
}

#[tokio::test(start_paused = true)]
async fn a_request_keeps_its_key_and_transaction() {
    let api = scripted([Ok(response_with(vec![written(1, 1), failed("NOT NULL")]))]);
    let (target, key) = (
        "/db/execute?queue&wait&transaction",
        [("idempotency-key", "k")],
    );
    let response = api.send_with("POST", target, &key, r#"["A","B"]"#).await;
    assert_eq!(response.header("x-sqlrep-outcome"), Some("failed"));
    let [Call::Write(request, options)] = &api.calls()[..] else {
        panic!("{:?}", api.calls());
    };
    assert!(request.transaction);
    assert_eq!(options.key, IdempotencyKey::new("k").ok());
}

#[tokio::test(start_paused = true)]
async fn an_invalid_request_is_rejected_before_it_is_acknowledged() {
    let api = Mock::new().serve();
    let too_many = serde_json::to_string(&vec!["A"; 1001]).unwrap();
    assert_eq!(api.post("/db/execute?queue", &too_many).await.status, 400);
    let key = [("idempotency-index", "7")];
    let response = api
        .send_with("POST", "/db/execute?queue", &key, r#"["A"]"#)
        .await;
    assert_eq!(response.status, 400);
    api.post("/db/execute?queue&wait", "").await;
    assert!(api.calls().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_retry_changes_its_key_only_if_the_request_never_ran() {
    let not_started = Outcome::Failed(SqlError {
        code: 9,
        message: "what stands before it in the same log entry used up what one entry may do \
                  (steps_max, transaction_pages_max); it wasn't begun, send it again"
            .to_owned(),
    });
    let api = scripted([
        unknown(),
        Ok(response_with(vec![not_started])),
        Err(WriteError::KeyExpired),
    ]);
    api.post("/db/execute?queue", r#"["A"]"#).await;
    let response = api.post("/db/execute?queue&wait", r#"["B"]"#).await;
    assert!(!response.body.contains("error"), "{}", response.body);
    let (sql, keys) = attempts(&api);
    assert_eq!(sql, ["A", "A", "A", "A", "B"]);
    assert_eq!(keys[0], keys[0].clone().known_at(LogIndex(11)));
    let second = keys[0].successor();
    assert_eq!(
        keys[1..4],
        [keys[0].clone(), second.clone(), second.successor()]
    );
    assert_ne!(keys[0], keys[0].clone().short_lived());
    assert_eq!(keys[4], keys[4].clone().short_lived());
}

#[tokio::test(start_paused = true)]
async fn an_expired_key_after_an_unknown_outcome_is_never_retried() {
    let api = scripted([unknown(), Err(WriteError::KeyExpired)]);
    let response = api.post("/db/execute?queue&wait", r#"["A"]"#).await;
    assert_eq!(response.header("x-sqlrep-outcome"), Some("unknown"));
    assert_eq!(attempts(&api).0, ["A", "A"]);
}

#[tokio::test(start_paused = true)]
async fn a_request_that_the_leader_always_fails_on_does_not_block_the_queue() {
    let what = "out of memory".to_owned();
    let api = scripted(vec![Err(WriteError::Failed { what }); 25]);
    api.post("/db/execute?queue", r#"["A"]"#).await;
    let response = api.post("/db/execute?queue&wait", r#"["B"]"#).await;
    assert_eq!(response.header("x-sqlrep-outcome"), Some("committed"));
    assert_eq!(attempts(&api).0[24..], ["A", "B"]);
}

#[tokio::test(start_paused = true)]
async fn a_panic_fails_the_queued_writes_of_its_moment_and_no_later_ones() {
    let api = Mock::new().serve();
    // The mock panics at each write while its script is poisoned.
    let poison = || {
        let _script = api.mock.script.lock();
        panic!("on purpose");
    };
    std::panic::catch_unwind(std::panic::AssertUnwindSafe(poison)).unwrap_err();
    api.post("/db/execute?queue", r#"["INSERT 1"]"#).await;
    let response = api.post("/db/execute?queue&wait", r#"["INSERT 2"]"#).await;
    assert_eq!(response.header("x-sqlrep-outcome"), Some("unknown"));

    api.mock.script.clear_poison();
    api.mock.take_calls();
    let response = api.post("/db/execute?queue&wait", r#"["INSERT 3"]"#).await;
    assert_eq!(response.header("x-sqlrep-outcome"), Some("committed"));
    assert_eq!(statements(&api.calls()), [["INSERT 3"]]);
    let metrics = api.get("/metrics").await.body;
    for line in ["failures_total 2", "waiting_requests 0"] {
        let line = format!("\nsqlrep_queue_{line}\n");
        assert!(metrics.contains(&line), "no {line} in {metrics}");
    }
}
