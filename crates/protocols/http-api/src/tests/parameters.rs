//! Translation of parameters and bodies into database calls, and the order of the checks that
//! precede those calls.

use super::fixture::{Serve, TestApi};
use crate::Options;
use sqlrep_core::{ClusterId, LogIndex, NodeId, ReadLevel};
use sqlrep_service::mock::{Call, Mock};
use sqlrep_service::{QueryOptions, WriteOptions};
use sqlrep_sql::{Request, Shape, Statement};
use std::time::Duration;

fn read(api: &TestApi) -> (Request, QueryOptions) {
    match api.calls().pop() {
        Some(Call::Read(request, options)) => (request, options),
        other => panic!("expected a read, got {other:?}"),
    }
}

fn write(api: &TestApi) -> (Request, WriteOptions) {
    match api.calls().pop() {
        Some(Call::Write(request, options)) => (request, options),
        other => panic!("expected a write, got {other:?}"),
    }
}

#[tokio::test]
async fn a_write_is_one_request() {
    let api = Mock::new().serve();
    let response = api
        .post(
            "/db/execute?transaction&timeout=2s&noparse&norwrandom&norwtime&qualify_columns",
            r#"["A",["B",1]]"#,
        )
        .await;
    assert_eq!(response.status, 200);
    let (request, options) = write(&api);
    assert_eq!(request.statements.len(), 2);
    assert!(request.transaction && !request.qualify_columns);
    assert_eq!(request.shape, Shape::Execute);
    assert_eq!(options.wait_max, Some(Duration::from_secs(2)));
    let response = api
        .send(
            "POST",
            "/db/execute",
            "text/plain; charset=utf-8",
            "INSERT 1",
        )
        .await;
    assert_eq!(response.status, 200);
    assert_eq!(write(&api).0, Request::execute("INSERT 1"));
    assert_eq!(write(&api).1.wait_max, None);
}

#[tokio::test]
async fn a_write_carries_db_timeout() {
    let api = Mock::new().serve();
    for (path, timeout) in [
        ("/db/execute?db_timeout=50ms", Some(50)),
        ("/db/execute?db_timeout=50ms&queue&wait", Some(50)),
        ("/db/execute?db_timeout=0s", None),
    ] {
        let response = api.post(path, r#"["INSERT 1"]"#).await;
        assert_eq!(response.status, 200, "{}", response.body);
        let expected = timeout.map(Duration::from_millis);
        assert_eq!(write(&api).1.run_max, expected, "{path}");
    }
}

#[tokio::test]
async fn a_read_carries_its_level_and_bounds() {
    let api = Mock::reading(vec![]).serve();
    api.get("/db/query?q=SELECT+1&level=Linearizable&linearizable_timeout=3s&timeout=9s&db_timeout=50ms&qualify_columns").await;
    let (request, options) = read(&api);
    assert_eq!(request.statements, [Statement::text("SELECT 1")]);
    assert!(request.qualify_columns);
    assert_eq!(request.shape, Shape::Query);
    assert_eq!(options.level, ReadLevel::Linearizable);
    assert_eq!(options.bound.wait_max, Some(Duration::from_secs(3)));
    assert_eq!(options.run_max, Some(Duration::from_millis(50)));
    for (text, level) in [
        ("none", ReadLevel::None),
        ("STRONG", ReadLevel::Strong),
        ("auto", ReadLevel::Auto),
        ("what", ReadLevel::Weak),
    ] {
        api.post(
            &format!("/db/query?level={text}&freshness=1s&freshness_strict"),
            "[\"x\"]",
        )
        .await;
        let (_, options) = read(&api);
        assert_eq!(options.level, level);
        assert_eq!(options.bound.freshness, Some(Duration::from_secs(1)));
        assert!(options.bound.freshness_strict);
    }
    api.get("/db/query?freshness=0").await;
    let (request, options) = read(&api);
    assert_eq!(
        (request.statements, options.bound.freshness),
        (vec![Statement::text("")], None)
    );
}

/// Rule 43: the index that a read waits for is qualified by a cluster id. An id from the client
/// overrides the node's own.
#[tokio::test]
async fn min_index_is_qualified_by_its_cluster() {
    let api = Mock::reading(vec![]).serve();
    api.get("/db/query?q=x&level=none&min_index=7").await;
    assert_eq!(
        read(&api).1.bound.at_least,
        Some((ClusterId(0xc1), LogIndex(7)))
    );
    api.get("/db/query?q=x&level=none&min_index=7&cluster=00000000000000bb")
        .await;
    assert_eq!(
        read(&api).1.bound.at_least,
        Some((ClusterId(0xbb), LogIndex(7)))
    );
}

#[tokio::test]
async fn a_request_reads_unless_something_writes() {
    let api = Mock::reading(vec![]).serve();
    api.post("/db/request?level=strong", "[\"x\"]").await;
    let (request, options) = read(&api);
    assert_eq!(
        (request.shape, options.level),
        (Shape::Request, ReadLevel::Strong)
    );
    let api = Mock::new().serve();
    api.post("/db/request?qualify_columns", "[\"x\"]").await;
    assert!(write(&api).0.qualify_columns);
    let response = api
        .send("POST", "/db/request", "text/plain", "INSERT 1")
        .await;
    assert_eq!(
        (response.status, response.body.as_str()),
        (400, "invalid JSON body\n")
    );
}

#[tokio::test]
async fn checks_run_in_the_same_order_as_in_rqlite() {
    let api = Mock::new().serve();
    for (method, target, status, body) in [
        ("OPTIONS", "/nowhere?timeout=x", 200, ""),
        (
            "GET",
            "/nowhere?timeout=x",
            400,
            "timeout is not a valid duration\n",
        ),
        ("GET", "/nowhere", 404, ""),
        ("GET", "/", 302, ""),
        ("GET", "/console", 301, ""),
        ("GET", "/console/nothing.js", 404, ""),
        ("GET", "/db/execute", 405, ""),
        ("PUT", "/db/query", 405, ""),
        ("GET", "/db/request", 405, ""),
        ("POST", "/status", 405, ""),
        ("POST", "/nodes", 405, ""),
        ("GET", "/remove", 405, ""),
        ("PUT", "/leader", 405, ""),
        ("GET", "/leader/", 404, ""),
        ("POST", "/db/execute", 400, "invalid JSON body\n"),
        ("GET", "/db/query?q=", 400, "query parameter not set\n"),
        ("GET", "/db/sql", 400, "query not specified\n"),
        (
            "GET",
            "/debug/pprof",
            404,
            "/debug/pprof is not available in this release of sqlrep\n",
        ),
        ("GET", "/db/executes", 405, ""),
        ("POST", "/db/backup", 405, ""),
        ("GET", "/db/load", 405, ""),
        ("GET", "/boot", 405, ""),
    ] {
        let response = api.send(method, target, "", "").await;
        assert_eq!(
            (response.status, response.body.as_str()),
            (status, body),
            "{method} {target}"
        );
        assert_eq!(response.header("x-rqlite-version"), Some("v10.2.7"));
        assert_eq!(
            response.header("access-control-allow-methods"),
            Some("OPTIONS, GET, POST")
        );
        assert_eq!(response.header("access-control-allow-origin"), None);
        if status == 400 {
            assert_eq!(
                response.header("content-type"),
                Some("text/plain; charset=utf-8")
            );
            assert_eq!(response.header("x-content-type-options"), Some("nosniff"));
        }
    }
    assert!(api.calls().is_empty());
}

#[tokio::test]
async fn configured_origin_is_allowed() {
    let options = Options {
        allow_origin: Some("https://a".into()),
        ..Options::default()
    };
    let response = TestApi::with_options(Mock::new(), options)
        .send("OPTIONS", "/db/query", "", "")
        .await;
    assert_eq!(
        response.header("access-control-allow-origin"),
        Some("https://a")
    );
}

#[tokio::test]
async fn members_are_named_in_the_body() {
    let api = Mock::new().serve();
    let two = NodeId::new(2).unwrap();
    for (method, target, kind, body, status) in [
        ("DELETE", "/remove", "", r#"{"id":"2"}"#, 200),
        ("DELETE", "/remove", "", r#"{"id":"nobody"}"#, 200),
        ("DELETE", "/remove", "", r#"{"id":"2","x":"y"}"#, 400),
        ("DELETE", "/remove", "", r#"{"id":2}"#, 400),
        ("DELETE", "/remove", "", "", 400),
        ("POST", "/leader", "application/json", r#"{"id":"2"}"#, 200),
        ("POST", "/leader", "application/json", "{}", 200),
        (
            "POST",
            "/leader",
            "application/json; charset=utf-8",
            r#"{"id":"2"}"#,
            200,
        ),
        ("POST", "/leader?wait", "", "", 200),
    ] {
        let response = api.send(method, target, kind, body).await;
        assert_eq!(
            (response.status, response.body.as_str()),
            (status, ""),
            "{target} {body}"
        );
    }
    let calls = api.calls();
    assert!(
        matches!(calls[..], [Call::Remove(a), Call::Remove(named), Call::StepDown(Some(b)), Call::StepDown(None), Call::StepDown(None), Call::StepDown(None)]
            if a == two && b == two && Some(named) == NodeId::from_name("nobody"))
    );
}

#[tokio::test]
async fn a_malformed_successor_is_rejected_and_the_leader_stays() {
    for body in [r#"{"id": "2""#, r#"{"id":2}"#, r#"["2"]"#, "2", " "] {
        let api = Mock::new().serve();
        assert_eq!(api.post("/leader", body).await.status, 400, "{body}");
        assert!(api.calls().is_empty(), "{body}");
    }
    for (body, expected) in [
        (r#"{"ID":"2","reason":1}"#, NodeId::from_name("2")),
        (r#"{"id":""}"#, None),
        ("null", None),
        ("", None),
    ] {
        let api = Mock::new().serve();
        assert_eq!(api.post("/leader", body).await.status, 200, "{body}");
        let calls = api.calls();
        assert!(matches!(calls[..], [Call::StepDown(to)] if to == expected));
    }
}

#[tokio::test]
async fn timeout_parameter_limits_the_wait_for_members() {
    let api = Mock::new().serve();
    api.get("/nodes?timeout=5s&retries=2").await;
    api.get("/nodes").await;
    api.get("/readyz?sync").await;
    let calls = api.calls();
    assert!(
        matches!(calls[..], [Call::Nodes(a), Call::Nodes(b), Call::Health(true)] if a.as_secs() == 5 && b.as_secs() == 30)
    );
}
