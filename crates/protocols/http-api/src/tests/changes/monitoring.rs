//! The state of the change feed in `/status`, `/debug/vars` and `/metrics`.

use super::feed::Consumer;
use super::serve;
use crate::tests::fixture::TestApi;
use serde_json::{Value, json};
use sqlrep_service::{ChangeFeed, METRICS, WebhookStatus};
use std::time::Duration;

async fn get(api: &TestApi, target: &str) -> Value {
    serde_json::from_str(&api.get(target).await.body).unwrap()
}

#[tokio::test]
async fn node_without_a_webhook_reports_that_cdc_is_off() {
    let (_, api) = serve();
    let status = get(&api, "/status").await;
    let off = json!({"enabled": false, "registered": false});
    assert_eq!((&status["store"]["cdc"], status.get("cdc")), (&off, None));
    let metrics = api.get("/metrics").await.body;
    assert!(
        metrics.contains("\nsqlrep_change_feed_enabled 0\n")
            && !metrics.contains("sqlrep_webhook_")
    );
}

#[tokio::test]
async fn lag_and_failures_are_reported_everywhere() {
    let (feed, api) = serve();
    feed.0.send_modify(|state| {
        let status = &mut state.status;
        (status.enabled, status.failure) = (true, Some("disk full".to_owned()));
        (status.complete_after, status.newest_index) = (Some(3), Some(90));
        (status.bytes, status.bytes_max, status.gaps) = (10, 20, 2);
    });
    let mut webhook = WebhookStatus::default();
    (webhook.endpoint, webhook.service_id) = ("stdout".to_owned(), Some("shop".to_owned()));
    (webhook.is_leader, webhook.failure) = (true, Some("refused".to_owned()));
    (webhook.delivered_index, webhook.lag) = (88, Duration::from_millis(1500));
    (webhook.requests_succeeded, webhook.requests_failed) = (7, 6);
    (webhook.retries, webhook.bodies_dropped, webhook.bytes_sent) = (5, 4, 300);
    feed.report_webhook(webhook);
    let _consumer = Consumer::open(&api, "", &[]).await;

    api.mock.status_mut().directory_path = "data".to_owned();
    let status = get(&api, "/status").await;
    let on = json!({"enabled": true, "registered": true});
    assert_eq!(status["store"]["cdc"], on);
    let cdc = json!({
        "dir": "data/changes", "fifo": {"has_next": true, "length": 2}, "highwater_mark": 88,
        "is_leader": true, "node_id": "1", "service_id": "shop", "sink": "stdout",
    });
    assert_eq!(status["cdc"], cdc);
    let own = json!({
        "enabled": true, "complete_after_index": 3, "newest_index": 90, "bytes": 10,
        "bytes_max": 20, "gaps": 2, "failing": "disk full", "streams": 1,
        "webhook": {"delivered_index": 88, "lag_seconds": 1.5, "failing": "refused"},
    });
    assert_eq!(status["sqlrep"]["change_feed"], own);
    let vars = json!({
        "num_events_tx_ok": 7, "num_events_tx_failed": 6, "num_bytes_tx": 300, "retries": 5,
        "dropped_failed_to_send": 4, "fifo_size": 2,
    });
    assert_eq!(get(&api, "/debug/vars").await["cdc.service"], vars);

    let metrics = api.get("/metrics").await.body;
    let names = METRICS.iter().map(|(name, _)| *name);
    let names =
        names.filter(|name| name.starts_with("change_feed_") || name.starts_with("webhook_"));
    let value = |name| {
        let prefix = format!("sqlrep_{name} ");
        let value = metrics.lines().find_map(|line| line.strip_prefix(&prefix));
        value.unwrap_or("missing")
    };
    let values: Vec<&str> = names.map(value).collect();
    assert_eq!(values.join(" "), "1 10 20 3 90 1 2 1 88 1.5 1 7 6 4 300");
}
