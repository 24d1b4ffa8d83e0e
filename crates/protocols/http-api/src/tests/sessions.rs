//! Sessions over HTTP: paths, bodies, status codes.

use super::fixture::{Serve, TestApi, TestResponse};
use sqlrep_core::{LogIndex, ReadError, ReadLevel, WriteError};
use sqlrep_service::mock::{Call, Mock, failed, rows, session, written};
use sqlrep_service::{End, SessionError};
use sqlrep_sql::{Begin, Reply, Shape, SqlError, Value};
use std::time::Duration;

fn path(what: &str) -> String {
    format!("/v1/sessions/{}{what}", session().token())
}

async fn delete(api: &TestApi, target: &str) -> TestResponse {
    api.send("DELETE", target, "", "").await
}

#[tokio::test]
async fn session_is_opened_with_the_options_in_the_body() {
    let api = Mock::new().serve();
    let response = api.post("/v1/sessions", "").await;
    let token = "2-000000000000000000000000000000ab";
    assert_eq!(response.status, 201);
    assert_eq!(response.body, format!("{{\"session\":\"{token}\"}}"));
    let body = r#"{"begin":"immediate","level":"none","idle_ms":1,"total_ms":3600000}"#;
    assert_eq!(api.post("/v1/sessions?min_index=4", body).await.status, 201);
    let body = r#"{"private":true}"#;
    assert_eq!(api.post("/v1/sessions", body).await.status, 201);
    let calls = api.calls();
    let [
        Call::Open(plain),
        Call::Open(full),
        Call::OpenPrivate(private),
    ] = &calls[..]
    else {
        panic!("{calls:?}");
    };
    assert_eq!(
        (plain.begin, plain.level),
        (Begin::Deferred, ReadLevel::Weak)
    );
    assert_eq!(private.total_max, plain.total_max);
    let seconds = (plain.idle_max.as_secs(), plain.total_max.as_secs());
    assert_eq!(seconds, (5, 30));
    assert_eq!(
        (full.begin, full.level),
        (Begin::Immediate, ReadLevel::None)
    );
    assert_eq!(full.idle_max, Duration::from_millis(1));
    assert_eq!(full.total_max, Duration::from_secs(3600));
    assert_eq!(
        full.bound.at_least.map(|(_, index)| index),
        Some(LogIndex(4))
    );
}

#[tokio::test]
async fn invalid_options_are_rejected_with_the_valid_values() {
    let api = Mock::new().serve();
    for (body, expected_text) in [
        ("{", "invalid JSON body"),
        ("[]", "must be an object"),
        (r#"{"begin":"exclusive"}"#, "deferred"),
        (r#"{"private":1}"#, "true or false"),
        (r#"{"level":"high"}"#, "linearizable"),
        (r#"{"idle_ms":0}"#, "idle_ms must be"),
        (r#"{"idle_ms":-1}"#, "idle_ms must be"),
        (r#"{"total_ms":3600001}"#, "1 to 3600000"),
        (r#"{"total_ms":"5s"}"#, "milliseconds"),
        (
            r#"{"ttl":1}"#,
            "valid fields are begin, level, idle_ms, total_ms",
        ),
    ] {
        let response = api.post("/v1/sessions", body).await;
        assert_eq!(response.status, 400, "{body}");
        assert!(
            response.body.contains(expected_text),
            "{body}: {}",
            response.body
        );
    }
    assert!(api.calls().is_empty());
}

#[tokio::test]
async fn session_statements_use_the_format_of_db_request() {
    let outcomes = vec![
        written(3, 1),
        rows(&["a:integer"], vec![vec![Value::Integer(1)]]),
        failed("no such table: u"),
    ];
    let api = Mock {
        session: Ok(Reply { outcomes }),
        ..Mock::new()
    }
    .serve();
    let body = r#"[["INSERT INTO t VALUES (?)", 1], "SELECT a FROM t", "SELECT * FROM u"]"#;
    let response = api.post(&path("/statements?qualify_columns"), body).await;
    assert_eq!(response.status, 200);
    assert_eq!(
        response.body,
        "{\"results\":[{\"last_insert_id\":3,\"rows_affected\":1},\
         {\"columns\":[\"a\"],\"types\":[\"integer\"],\"values\":[[1]]},\
         {\"error\":\"no such table: u\"}]}"
    );
    let calls = api.calls();
    let [Call::Run(of, request)] = &calls[..] else {
        panic!("{calls:?}");
    };
    assert_eq!((*of, request.shape), (session(), Shape::Request));
    assert!(request.qualify_columns && request.statements.len() == 3);
    let response = api.post(&path("/statements?transaction"), body).await;
    assert_eq!(response.status, 400);
    assert!(response.body.contains("SAVEPOINT"), "{}", response.body);
    assert_eq!(api.post(&path("/statements"), "[]").await.status, 400);
}

#[tokio::test]
async fn a_transaction_ends_by_commit_rollback_or_delete() {
    let api = Mock::new().serve();
    let response = api.post(&path("/commit"), "").await;
    assert_eq!(
        (response.status, response.body.as_str()),
        (200, "{\"raft_index\":9}")
    );
    assert_eq!(response.header("x-sqlrep-index"), Some("9"));
    assert_eq!(response.header("x-sqlrep-outcome"), Some("committed"));
    let response = api.post(&path("/rollback"), "").await;
    assert_eq!((response.status, response.body.as_str()), (200, "{}"));
    let response = delete(&api, &path("")).await;
    assert_eq!((response.status, response.body.as_str()), (204, ""));
    let calls = api.calls();
    let expected = [
        matches!(calls[0], Call::Commit(of) if of == session()),
        matches!(calls[1], Call::Rollback(of) if of == session()),
        matches!(calls[2], Call::Rollback(_)),
    ];
    assert_eq!(expected, [true; 3]);
}

#[tokio::test]
async fn other_paths_and_methods_are_rejected() {
    let api = Mock::new().serve();
    let token = session().token();
    for (method, target, status) in [
        ("GET", "/v1/sessions".to_owned(), 405),
        ("DELETE", "/v1/sessions".to_owned(), 405),
        ("POST", path(""), 405),
        ("DELETE", path("/commit"), 405),
        ("POST", path("/undo"), 404),
        ("POST", "/v1/sessionsx".to_owned(), 404),
        ("POST", "/v1/sessions/2-ab/commit".to_owned(), 404),
        ("DELETE", format!("/v1/sessions/0{token}"), 404),
    ] {
        let response = api.send(method, &target, "", "").await;
        assert_eq!(response.status, status, "{method} {target}");
    }
    assert!(api.calls().is_empty());
}

fn errors() -> Vec<(SessionError, u16, &'static str)> {
    let text = || "why".to_owned();
    let error = SqlError {
        code: 787,
        message: text(),
    };
    let over = SessionError::Ended;
    vec![
        (SessionError::NotFound, 404, "refused"),
        (over(End::Idle), 410, "refused"),
        (over(End::Total), 410, "refused"),
        (over(End::LeaderChanged), 410, "refused"),
        (over(End::NodeStopped), 410, "refused"),
        (over(End::Committed(Some(LogIndex(3)))), 410, "committed"),
        (over(End::Unknown(text())), 410, "unknown"),
        (SessionError::ReadOnly, 409, "refused"),
        (SessionError::Outdated, 409, "refused"),
        (SessionError::Open(error), 409, "refused"),
        (SessionError::Full { limit: 256 }, 429, "refused"),
        (
            SessionError::TooLong {
                what: text(),
                limit: 1,
            },
            413,
            "refused",
        ),
        (SessionError::Unreachable(text()), 503, "refused"),
        (WriteError::Conflict.into(), 409, "refused"),
        (
            WriteError::NotLeader { leader: None }.into(),
            503,
            "refused",
        ),
        (WriteError::Unknown { cause: text() }.into(), 200, "unknown"),
        (
            WriteError::Unsupported { what: text() }.into(),
            400,
            "refused",
        ),
        (ReadError::NotLeader { leader: None }.into(), 503, "refused"),
    ]
}

/// Rule 41: each session error has its own status code, and an unknown outcome is never a 5xx.
#[tokio::test]
async fn every_error_has_its_status() {
    for (error, status, outcome) in errors() {
        let api = Mock {
            session: Err(error.clone()),
            ..Mock::new()
        }
        .serve();
        let all = [
            api.post("/v1/sessions", "").await,
            api.post(&path("/statements"), "[\"x\"]").await,
            api.post(&path("/commit"), "").await,
            api.post(&path("/rollback"), "").await,
            delete(&api, &path("")).await,
        ];
        for response in all {
            assert_eq!(response.status, status, "{error:?}");
            assert_eq!(
                response.header("x-sqlrep-outcome"),
                Some(outcome),
                "{error:?}"
            );
            assert!(
                response.body.contains(&error.to_string()),
                "{}",
                response.body
            );
        }
    }
    let idle = SessionError::Ended(End::Idle).to_string();
    assert!(idle.contains("(idle)"), "{idle}");
}

#[tokio::test]
async fn a_statement_that_may_have_kept_changes_is_not_reported_as_failed() {
    for (sql, schema, outcome) in [
        ("INSERT a", "CREATE TABLE t (failed_at)", Some("failed")),
        ("INSERT OR FAIL a", "", None),
        ("INSERT a; INSERT b", "", None),
        (
            "INSERT a",
            "CREATE TABLE t (x UNIQUE ON CONFLICT FAIL)",
            None,
        ),
    ] {
        let outcomes = vec![failed("UNIQUE constraint failed")];
        let schema = rows(&["sql:text"], vec![vec![Value::Text(schema.into())]]);
        let mock = Mock {
            session: Ok(Reply { outcomes }),
            ..Mock::reading(vec![schema])
        };
        let response = mock
            .serve()
            .post(&path("/statements"), &format!("[\"{sql}\"]"))
            .await;
        assert_eq!(response.header("x-sqlrep-outcome"), outcome, "{sql}");
    }
}

#[tokio::test]
async fn a_statement_that_may_have_written_keeps_its_blobs() {
    let outcomes = vec![rows(&["c:"], vec![vec![Value::Blob(vec![255])]])];
    let mock = Mock {
        session: Ok(Reply { outcomes }),
        ..Mock::new()
    };
    let response = mock.serve().post(&path("/statements"), r#"["x"]"#).await;
    assert_eq!(
        response.body,
        r#"{"results":[{"columns":["c"],"types":["blob"],"values":[[[255]]]}]}"#
    );
}
