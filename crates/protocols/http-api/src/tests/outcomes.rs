//! The status code, body and headers of each outcome.

use super::fixture::Serve;
use sqlrep_core::{ClusterId, ReadError, Retry, WriteError};
use sqlrep_service::AdminError;
use sqlrep_service::mock::{Mock, failed, response_with, written};
use sqlrep_sql::Outcome;
use std::time::Duration;

fn write_errors() -> Vec<(WriteError, u16)> {
    let text = |text: &str| text.to_owned();
    vec![
        (WriteError::NotLeader { leader: None }, 503),
        (WriteError::NotDone, 503),
        (WriteError::Overloaded, 429),
        (WriteError::KeyTableFull, 429),
        (
            WriteError::Expired {
                waited: Duration::from_secs(1),
            },
            503,
        ),
        (
            WriteError::TooLarge {
                bytes: 2,
                limit_bytes: 1,
            },
            413,
        ),
        (WriteError::DiskFull, 503),
        (WriteError::Conflict, 409),
        (WriteError::KeyExpired, 200),
        (WriteError::KeyReused, 422),
        (
            WriteError::Unknown {
                cause: text("the leadership changed"),
            },
            200,
        ),
        (WriteError::Stopped, 503),
        (
            WriteError::Failed {
                what: text("out of memory"),
            },
            503,
        ),
        (
            WriteError::Unsupported {
                what: text("not here"),
            },
            400,
        ),
    ]
}

/// A write that may have been executed never gets a 5xx, and one that was definitely rejected never
/// gets 200.
#[tokio::test]
async fn write_error_reports_whether_the_outcome_is_unknown() {
    for (error, status) in write_errors() {
        let mock = Mock {
            write: Err(error.clone()),
            ..Mock::new()
        };
        let response = mock.serve().post("/db/execute", "[\"x\"]").await;
        assert_eq!(response.status, status, "{error:?}");
        let ambiguous = error.retry() == Retry::Ambiguous;
        assert_eq!(ambiguous, response.status == 200);
        let outcome = if ambiguous { "unknown" } else { "refused" };
        assert_eq!(response.header("x-sqlrep-outcome"), Some(outcome));
        assert_eq!(
            response.header("retry-after").is_some(),
            matches!(status, 429 | 503)
        );
        let body = if ambiguous {
            format!("{{\"results\":[],\"error\":\"{error}\"}}")
        } else {
            format!("{error}\n")
        };
        assert_eq!(response.body, body);
        assert_eq!(response.header("x-rqlite-served-by"), None);
    }
}

#[tokio::test]
async fn read_errors_are_reported_as_rejected() {
    for (error, status) in [
        (ReadError::NotLeader { leader: None }, 503),
        (ReadError::Stale, 200),
        (
            ReadError::Timeout {
                waited: Duration::from_secs(1),
            },
            503,
        ),
        (
            ReadError::OtherCluster {
                ours: ClusterId(1),
                theirs: ClusterId(2),
            },
            409,
        ),
        (ReadError::Quarantined, 503),
        (ReadError::Overloaded, 429),
        (ReadError::Stopped, 503),
    ] {
        let mock = Mock {
            read: Err(error.clone()),
            ..Mock::new()
        };
        let response = mock.serve().get("/db/query?q=x").await;
        assert_eq!(response.status, status, "{error:?}");
        assert_eq!(response.header("x-sqlrep-outcome"), Some("refused"));
        if error == ReadError::Stale {
            assert_eq!(response.body, r#"{"results":[],"error":"stale read"}"#);
        }
    }
}

#[tokio::test]
async fn outcome_header_reports_whether_a_write_had_an_effect() {
    let both = || -> Vec<Outcome> { vec![written(1, 1), failed("x")] };
    for (outcomes, parameters, expected) in [
        (vec![written(1, 1)], "", "committed"),
        (both(), "", "committed"),
        (both(), "?transaction", "failed"),
        (vec![failed("x"), failed("y")], "", "failed"),
        (vec![], "", "committed"),
        (vec![], "?transaction", "committed"),
    ] {
        let response = Mock::writing(outcomes)
            .serve()
            .post(&format!("/db/execute{parameters}"), "[\"x\"]")
            .await;
        assert_eq!(response.header("x-sqlrep-outcome"), Some(expected));
    }
}

fn follower() -> Mock {
    let mock = Mock::new();
    mock.set_leader(Some(2));
    mock
}

#[tokio::test]
async fn redirect_goes_to_the_leader_with_the_query_unchanged() {
    for (method, target, body) in [
        ("POST", "/db/execute?redirect&timings", "[\"x\"]"),
        ("POST", "/db/request?redirect", "[\"x\"]"),
        ("GET", "/db/query?q=SELECT+%31&redirect", ""),
        ("DELETE", "/remove?redirect", "{\"id\":\"1\"}"),
        ("POST", "/leader?redirect", ""),
    ] {
        let api = follower().serve();
        let response = api.send(method, target, "", body).await;
        assert_eq!(
            (response.status, response.body.as_str()),
            (301, ""),
            "{target}"
        );
        assert_eq!(
            response.header("location"),
            Some(format!("http://n2:4001{target}").as_str())
        );
        assert!(api.calls().is_empty());
    }
    // Some clients don't encode such characters.
    let unencoded = "/db/query?q=SELECT+'Zoë'&redirect";
    let response = follower().serve().send("GET", unencoded, "", "").await;
    assert_eq!(response.status, 301, "{}", response.body);
    for (target, on) in [
        ("/db/query?q=x&redirect&level=none", follower()),
        ("/db/query?q=x", follower()),
        ("/db/query?q=x&redirect", Mock::new()),
    ] {
        assert_eq!(on.serve().get(target).await.status, 200, "{target}");
    }
}

#[tokio::test]
async fn redirect_fails_without_a_usable_leader_address() {
    let leaderless = follower();
    leaderless.status_mut().leader = None;
    let response = leaderless
        .serve()
        .post("/db/execute?redirect", "[\"x\"]")
        .await;
    assert_eq!(
        (response.status, response.body.as_str()),
        (503, "leader not found\n")
    );
    let silent = follower();
    silent.status_mut().leader.as_mut().unwrap().http_address = None;
    let response = silent.serve().post("/db/execute?redirect", "[\"x\"]").await;
    assert_eq!(
        (response.status, response.body.as_str()),
        (500, "leader not found\n")
    );
    let split = follower();
    split.status_mut().leader.as_mut().unwrap().http_address = Some("a\r\nb".into());
    assert_eq!(
        split
            .serve()
            .post("/db/execute?redirect", "[\"x\"]")
            .await
            .status,
        500
    );
}

#[tokio::test]
async fn admin_errors_use_rqlite_messages() {
    for (error, status, text) in [
        (AdminError::NoLeader, 503, "leader not found\n"),
        (
            AdminError::AlreadyLeader,
            500,
            "stepdown: cannot step down to the current Leader\n",
        ),
        (
            AdminError::UnknownNode("9".into()),
            500,
            "stepdown: node not found in cluster\n",
        ),
        (AdminError::Rejected("no".into()), 500, "stepdown: no\n"),
    ] {
        let mock = Mock {
            admin: Err(error),
            ..Mock::new()
        };
        let response = mock.serve().post("/leader", "{\"id\":\"9\"}").await;
        assert_eq!((response.status, response.body.as_str()), (status, text));
    }
    let mock = Mock::new();
    mock.status_mut().leader = None;
    let response = mock.serve().get("/leader").await;
    assert_eq!(
        (response.status, response.body.as_str()),
        (503, "leader not found\n")
    );
}

#[tokio::test]
async fn read_response_has_no_outcome_header() {
    let mock = Mock {
        read: Ok(response_with(vec![failed("x")])),
        ..Mock::new()
    };
    assert_eq!(
        mock.serve()
            .get("/db/query?q=x")
            .await
            .header("x-sqlrep-outcome"),
        None
    );
}

/// As in rqlite, each statement has one result, which is `{}` for a comment.
#[tokio::test]
async fn comment_gets_an_empty_result_in_its_position() {
    let send = async |outcomes: Vec<Outcome>, path: &str| {
        let mock = Mock {
            write: Ok(response_with(outcomes)),
            ..Mock::new()
        };
        let body = r#"["-- first", "INSERT", "", " /* and */ ; ", "INSERT", "--last"]"#;
        mock.serve().post(path, body).await.body
    };
    let both = || vec![written(1, 1), written(2, 1)];
    let [first, second] =
        [1, 2].map(|id| format!(r#"{{"last_insert_id":{id},"rows_affected":1}}"#));
    assert_eq!(
        send(both(), "/db/execute").await,
        format!(r#"{{"results":[{{}},{first},{{}},{second},{{}}]}}"#)
    );
    // Statements after the error that aborted a transaction have no result.
    let ended = vec![failed("no")];
    assert_eq!(
        send(ended, "/db/execute?transaction").await,
        r#"{"results":[{},{"error":"no"}]}"#
    );
}
