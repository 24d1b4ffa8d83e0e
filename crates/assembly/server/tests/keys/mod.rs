//! Writes with idempotency keys over HTTP, past the limit of their table.

use super::{TIMEOUT, assert_value, exchange, get, options, post, with_server};
use sqlrep_core::KeyLimits;
use sqlrep_server::Server;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Increments the value under the key `number`. Returns `false` if the table is full.
async fn increment(server: &Server, number: i32) -> bool {
    let body = r#"["UPDATE t SET v = v + 1"]"#;
    let request = format!(
        "POST /db/execute HTTP/1.0\r\nHost: localhost\r\nIdempotency-Key: {number}\r\n\
         Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    let response = exchange(server.http_address(), &request).await;
    let is_full = response.starts_with("HTTP/1.0 429");
    let expected = match is_full {
        true => "key_expiry_by_age",
        false => r#""rows_affected":1"#,
    };
    assert!(response.contains(expected), "{response}");
    !is_full
}

#[test]
fn a_full_table_of_keys_is_reported_and_drains_once_the_setting_is_on() {
    let directory = tempfile::tempdir().unwrap();
    let small = |expires: bool| {
        let mut options = options(directory.path());
        options.node.key_age = Duration::ZERO;
        options.node.key_limits = Some(KeyLimits {
            table_bytes: 500,
            ..KeyLimits::default()
        });
        let setting = ("key_expiry_by_age".to_owned(), expires.to_string());
        options.node.cluster_settings.extend([setting]);
        options
    };
    with_server(small(false), async |server| {
        post(server, "/db/execute", "CREATE TABLE t AS SELECT 0 AS v").await;
        let mut was_warned = false;
        for number in 1..50 {
            if !increment(server, number).await {
                assert!(was_warned, "the warning must precede the rejection");
                return;
            }
            let problems = get(server, "/v1/problems").await;
            was_warned |=
                problems.contains("key_table_near_limit") && !problems.contains("100% full");
        }
        panic!("the table doesn't fill up");
    });
    with_server(small(true), async |server| {
        post(server, "/db/execute", "UPDATE t SET v = 0").await;
        let writes = async {
            for number in 100..130 {
                while !increment(server, number).await {
                    sleep(Duration::from_millis(20)).await;
                }
            }
        };
        timeout(TIMEOUT, writes).await.unwrap();
        assert_value(server, 30).await;
    });
}
