//! The state of the change feed and its webhook in `/status`, `/debug/vars` and `/metrics`.

use crate::router::Router;
use serde_json::{Value, json};
use sqlrep_service::{FeedStatus, Status, WebhookStatus};
use std::path::Path;

/// The state of the feed on this node, and the number of streams that read it.
pub(crate) struct FeedReport {
    feed: FeedStatus,
    streams: usize,
}

impl FeedReport {
    pub(crate) fn of(router: &Router) -> Self {
        let feed = router.api.admin.change_feed();
        Self {
            feed: feed.map(|feed| feed.status()).unwrap_or_default(),
            streams: router.streams.count(),
        }
    }

    /// Returns the number of log entries from the last delivered one to the newest event. It stands
    /// in for the length of rqlite's queue of request bodies.
    fn undelivered(&self, webhook: &WebhookStatus) -> u64 {
        let newest = self.feed.newest_index.unwrap_or(0);
        newest.saturating_sub(webhook.delivered_index)
    }

    /// Adds rqlite's `store.cdc` and `cdc`, which describe the webhook, and `sqlrep.change_feed`.
    pub(super) fn add_to_status(&self, whole: &mut Value, status: &Status) {
        let feed = &self.feed;
        let has_webhook = feed.webhook.is_some();
        whole["store"]["cdc"] =
            json!({ "enabled": has_webhook, "registered": has_webhook && feed.enabled });
        if let Some(webhook) = &feed.webhook {
            let length = self.undelivered(webhook);
            whole["cdc"] = json!({
                "dir": Path::new(&status.directory_path).join("changes").to_string_lossy(),
                "fifo": { "has_next": length > 0, "length": length },
                "highwater_mark": webhook.delivered_index,
                "is_leader": webhook.is_leader,
                "node_id": status.node.to_string(),
                "sink": webhook.endpoint,
            });
            if let Some(service_id) = &webhook.service_id {
                whole["cdc"]["service_id"] = json!(service_id);
            }
        }
        let webhook = feed.webhook.as_ref().map(|webhook| {
            json!({
                "delivered_index": webhook.delivered_index,
                "lag_seconds": webhook.lag.as_secs_f64(),
                "failing": webhook.failure,
            })
        });
        whole["sqlrep"]["change_feed"] = json!({
            "enabled": feed.enabled,
            "complete_after_index": feed.complete_after,
            "newest_index": feed.newest_index,
            "bytes": feed.bytes,
            "bytes_max": feed.bytes_max,
            "gaps": feed.gaps,
            "failing": feed.failure,
            "streams": self.streams,
            "webhook": webhook,
        });
    }

    /// Returns rqlite's `cdc.service` counters.
    pub(super) fn vars(&self) -> Value {
        let webhook = self.feed.webhook.as_ref();
        let counters = webhook.cloned().unwrap_or_default();
        json!({
            "num_events_tx_ok": counters.requests_succeeded,
            "num_events_tx_failed": counters.requests_failed,
            "num_bytes_tx": counters.bytes_sent,
            "retries": counters.retries,
            "dropped_failed_to_send": counters.bodies_dropped,
            "fifo_size": webhook.map_or(0, |webhook| self.undelivered(webhook)),
        })
    }

    /// Returns the names and values of the metrics.
    pub(super) fn metrics(&self) -> Vec<(&'static str, f64)> {
        let feed = &self.feed;
        let mut counts = vec![
            ("change_feed_enabled", feed.enabled.into()),
            ("change_feed_bytes", feed.bytes),
            ("change_feed_bytes_max", feed.bytes_max),
            ("change_feed_failing", feed.failure.is_some().into()),
            ("change_feed_gaps_total", feed.gaps),
            ("change_feed_streams", self.streams as u64),
        ];
        for (name, index) in [
            ("change_feed_complete_after_index", feed.complete_after),
            ("change_feed_newest_index", feed.newest_index),
        ] {
            counts.extend(index.map(|index| (name, index)));
        }
        let mut lag = None;
        if let Some(webhook) = &feed.webhook {
            lag = Some(("webhook_lag_seconds", webhook.lag.as_secs_f64()));
            counts.extend([
                ("webhook_delivered_index", webhook.delivered_index),
                ("webhook_failing", webhook.failure.is_some().into()),
                ("webhook_successes_total", webhook.requests_succeeded),
                ("webhook_failures_total", webhook.requests_failed),
                ("webhook_dropped_bodies_total", webhook.bodies_dropped),
                ("webhook_sent_bytes_total", webhook.bytes_sent),
            ]);
        }
        let counts = counts.into_iter().map(|(name, count)| (name, count as f64));
        counts.chain(lag).collect()
    }
}
