//! Request bodies that are too large or have arbitrary content.

use super::fixture::{Serve, TestApi};
use crate::Options;
use proptest::prelude::*;
use sqlrep_service::mock::{Mock, rows, text};

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build()
        .unwrap()
}

#[tokio::test]
async fn a_body_that_exceeds_a_whole_budget_is_too_large() {
    let (mut bodies, mut traffic, mut client) =
        (Options::default(), Options::default(), Options::default());
    bodies.bodies_bytes_max = 10;
    traffic.traffic_bytes_max = 10;
    client.caller.bodies_bytes_max = Some(10);
    for (options, flag) in [
        (bodies, "--memory"),
        (traffic, "--memory"),
        (client, "--client-bytes"),
    ] {
        let api = TestApi::with_options(Mock::new(), options);
        for path in ["/db/execute", "/db/execute?queue", "/v2/pipeline"] {
            let response = api.post(path, "[\"1234567\"]").await;
            let body = response.body;
            assert_eq!(response.status, 413, "{path}: {body}");
            assert!(body.contains("10 bytes") && body.contains(flag), "{body}");
        }
        assert_eq!(api.post("/db/execute", "[\"123456\"]").await.status, 200);
    }
}

#[tokio::test]
async fn a_response_that_exceeds_a_whole_budget_names_the_limit() {
    let value = "x".repeat(100_000);
    let long_query = format!("[\"{value}\"]");
    for (responses_bytes_max, traffic_bytes_max, query, status) in [
        (90_000, 900_000, "[\"x\"]", 400),
        (900_000, 90_000, "[\"x\"]", 400),
        (900_000, 150_000, "[\"x\"]", 200),
        (900_000, 150_000, long_query.as_str(), 400),
    ] {
        let options = Options {
            responses_bytes_max,
            traffic_bytes_max,
            ..Options::default()
        };
        let mock = Mock::reading(vec![rows(&["a:text"], vec![vec![text(&value)]])]);
        let api = TestApi::with_options(mock, options);
        let response = api.post("/db/query", query).await;
        assert_eq!(response.status, status);
        assert_eq!(response.body.contains("--memory"), status == 400);
    }
}

#[tokio::test]
async fn large_bodies_are_rejected() {
    let options = Options {
        body_bytes_max: 10,
        items_max: 2,
        ..Options::default()
    };
    let api = TestApi::with_options(Mock::new(), options);
    let response = api.post("/db/execute", "[\"1234567\"]").await;
    assert_eq!(
        (response.status, response.body.as_str()),
        (
            413,
            "the request body is longer than the limit of 10 bytes; use /db/load for files of \
             any size, or raise --memory\n"
        )
    );
    let response = api.post("/db/execute", "[\"123456\"]").await;
    assert_eq!(response.status, 200);
    let response = api.post("/db/execute", "[[\"a\",1]]").await;
    assert_eq!(response.status, 200);
    let response = api.post("/db/execute", "[[\"\",1,2]").await;
    assert_eq!(
        response.status, 400,
        "a syntax error takes precedence over the item limit"
    );
    let response = api.post("/db/execute", "[\"\",\"\",\"\"]").await;
    assert_eq!(response.status, 413);
}

proptest! {
    #[test]
    fn arbitrary_request_gets_a_response(
        method in prop::sample::select(vec!["GET", "POST", "DELETE", "OPTIONS", "PATCH"]),
        path in prop::sample::select(vec!["/db/execute", "/db/query", "/db/request", "/leader", "/remove", "/status", "/nodes", "/readyz", "/x"]),
        query in "[a-z_%=&0-9+;]{0,30}",
        kind in prop::sample::select(vec!["", "application/json", "text/plain"]),
        body in ".{0,60}",
    ) {
        let api = Mock::new().serve();
        let response = runtime().block_on(api.send(method, &format!("{path}?{query}"), kind, &body));
        prop_assert!(matches!(response.status, 200 | 301 | 400 | 404 | 405 | 500));
    }
}
