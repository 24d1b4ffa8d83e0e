//! Hrana over the HTTP port: routing, content types and authorization.

use super::auth::with_users;
use super::fixture::Serve;
use serde_json::Value;
use sqlrep_core::ReadLevel;
use sqlrep_service::mock::{Call, Mock, rows, text};
use std::time::Duration;

const SELECT: &str =
    r#"{"requests":[{"type":"execute","stmt":{"sql":"SELECT 1"}},{"type":"close"}]}"#;
const DELETE: &str =
    r#"{"requests":[{"type":"execute","stmt":{"sql":"DELETE FROM t"}},{"type":"close"}]}"#;

#[tokio::test]
async fn responses_have_the_exact_content_type_that_clients_expect() {
    let api = Mock::reading(vec![rows(&["a:"], vec![vec![text("x")]])]).serve();
    for path in ["/v2/pipeline", "/v3/pipeline"] {
        let response = api.send("POST", path, "", SELECT).await;
        assert_eq!(
            (response.status, response.header("content-type")),
            (200, Some("application/json"))
        );
        assert!(
            response
                .body
                .contains(r#""rows":[[{"type":"text","value":"x"}]]"#),
            "{}",
            response.body
        );
    }
    for path in ["/v1", "/v2", "/v3"] {
        assert_eq!(api.get(path).await.status, 200);
    }
    for (method, path, status) in [
        ("GET", "/v2/pipeline", 405),
        ("GET", "/v3-protobuf", 404),
        ("POST", "/v2/pipelines", 404),
    ] {
        assert_eq!(
            api.send(method, path, "", "").await.status,
            status,
            "{path}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn token_authenticates_as_user_and_password() {
    let api = with_users();
    let status = async |token: &str, body: &str| {
        let token = format!("Bearer {token}");
        let headers = [("authorization", token.as_str())];
        let response = api.send_with("POST", "/v2/pipeline", &headers, body).await;
        let parsed: Value = serde_json::from_str(&response.body).unwrap();
        (
            response.status,
            parsed["code"].as_str().unwrap_or_default().to_owned(),
        )
    };
    let rejected = (401, "AUTH_FAILED".to_owned());
    for token in ["", "None", "both:wrong", "both", "execute:pw", "status:pw"] {
        assert_eq!(status(token, SELECT).await, rejected, "{token}");
    }
    // The last two tokens are `both:pw` in base64, with and without padding.
    for token in [
        "both:pw",
        "all:pw",
        "query:pw",
        "Ym90aDpwdw==",
        "Ym90aDpwdw",
    ] {
        assert_eq!(status(token, SELECT).await.0, 200, "{token}");
        api.mock.calls.lock().unwrap().clear();
        assert_eq!(status(token, DELETE).await.0, 200, "{token}");
        let wrote = matches!(api.calls()[..], [Call::Write(..)]);
        assert_eq!(wrote, token != "query:pw", "{token}");
    }
}

#[tokio::test]
async fn query_parameters_apply_to_one_request() {
    let api = Mock::new().serve();
    let second = Some(Duration::from_secs(1));
    let response = api
        .post("/v3/pipeline?level=none&freshness=1s", SELECT)
        .await;
    assert_eq!(response.header("x-sqlrep-level"), Some("none"));
    api.post("/v3/pipeline?timeout=1s", DELETE).await;
    let response = api.post("/v3/pipeline", SELECT).await;
    assert_eq!(response.header("x-sqlrep-level"), None);
    let calls = api.mock.take_calls();
    let [
        Call::Read(_, chosen),
        Call::Write(_, write),
        Call::Read(_, default),
    ] = &calls[..]
    else {
        panic!("{calls:?}");
    };
    assert_eq!(
        (chosen.level, chosen.bound.freshness),
        (ReadLevel::None, second)
    );
    assert_eq!(write.wait_max, second);
    assert_eq!(
        (default.level, default.bound.freshness),
        (ReadLevel::Weak, None)
    );

    for query in ["level=fast", "idle_ms=0", "total_ms=1s", "defaults=libsql"] {
        let response = api.post(&format!("/v3/pipeline?{query}"), DELETE).await;
        assert_eq!(response.status, 400, "{query}");
        let (name, _) = query.split_once('=').unwrap();
        assert!(response.body.contains(name), "{}", response.body);
    }
    assert_eq!(api.calls(), []);
}

#[tokio::test]
async fn transaction_gets_its_timeouts_and_names_its_client() {
    let api = Mock::new().serve();
    let begin = DELETE.replace("DELETE FROM t", "BEGIN IMMEDIATE");
    api.post("/v3/pipeline?defaults=sqlite&idle_ms=7&total_ms=9", &begin)
        .await;
    let calls = api.calls();
    let Some(Call::OpenWriter(options, wait)) = calls.first() else {
        panic!("{calls:?}");
    };
    assert_eq!(
        [options.idle_max, options.total_max],
        [7, 9].map(Duration::from_millis)
    );
    assert_eq!(wait.client, "Hrana over HTTP from 127.0.0.1");
}

#[tokio::test]
async fn health_and_version_need_no_authentication() {
    let api = with_users();
    for method in ["GET", "HEAD"] {
        let health = api.send(method, "/health", "", "").await;
        assert_eq!((health.status, health.body.as_str()), (200, ""));
    }
    let version = api.get("/version").await;
    let expected = concat!("sqlrep ", env!("CARGO_PKG_VERSION"));
    assert_eq!((version.status, version.body.as_str()), (200, expected));
}
