//! Cross-origin and DNS rebinding requests from browsers.

use super::auth::with_users;
use super::fixture::Serve;
use sqlrep_service::mock::Mock;

const PATHS: [&str; 10] = [
    "/db/execute",
    "/db/execute?queue",
    "/db/request",
    "/db/query",
    "/db/load",
    "/boot",
    "/v1/sessions",
    "/v1/changes",
    "/v2/pipeline",
    "/snapshot",
];

#[tokio::test]
async fn every_endpoint_rejects_a_foreign_origin_or_host() {
    let api = Mock::new().serve();
    for host in ["127.0.0.1:4001", "example.com:4001"] {
        let headers = [("host", host), ("origin", "http://example.com:4001")];
        for path in PATHS {
            let response = api.send_with("POST", path, &headers, r#"["x"]"#).await;
            assert_eq!(response.status, 403, "{path} at {host}");
            assert_eq!(response.header("x-sqlrep-outcome"), Some("refused"));
        }
    }
    assert!(api.calls().is_empty(), "{:?}", api.calls());
}

#[tokio::test]
async fn a_node_with_users_checks_the_origin_but_not_the_host() {
    let api = with_users();
    for (origin, status) in [("http://example.com", 200), ("http://example.org", 403)] {
        // The credentials `all:pw` in base64.
        let user = ("authorization", "Basic YWxsOnB3");
        let headers = [("host", "example.com"), ("origin", origin), user];
        let response = api.send_with("GET", "/status", &headers, "").await;
        assert_eq!(response.status, status, "{origin}");
    }
}
