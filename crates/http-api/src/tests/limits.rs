//! Request bodies that are too large or have arbitrary content.

use super::fixture::{Serve, TestApi};
use crate::Options;
use proptest::prelude::*;
use sqlrep_service::mock::Mock;

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build()
        .unwrap()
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
             any size\n"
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
