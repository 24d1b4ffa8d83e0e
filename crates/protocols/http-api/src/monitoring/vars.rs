//! `/debug/vars`: the counters that have an equivalent in rqlite, under rqlite's expvar names. All
//! other metrics are in `/metrics`.

use crate::monitoring::change_feed::FeedReport;
use crate::request::Call;
use crate::response::{Response, json};
use crate::router::Router;
use serde_json::{Value, json};
use sqlrep_env::memory;
use sqlrep_service::{Status, Task};

pub(crate) fn handle(router: &Router, call: &Call<'_>) -> Response {
    let mut all = all(router, &router.api.admin.status());
    if let Some(key) = call.params.get("key") {
        let one = all.get(key).cloned().unwrap_or(Value::Null);
        all = json!({ key: one });
    }
    let mut text = all.to_string().into_bytes();
    text.push(b'\n');
    json(text, call.pretty())
}

/// Returns the number of observations in a latency histogram.
fn observation_count(status: &Status, name: &str) -> u64 {
    let histogram = status.histograms.get(name);
    histogram
        .and_then(|histogram| histogram.counts.last().copied())
        .unwrap_or(0)
}

fn all(router: &Router, status: &Status) -> Value {
    let counted = |name: &str| status.metrics.get(name).copied().unwrap_or(0.0);
    let [waiting, failed] = router.queue.counts();
    let arguments = std::env::args_os()
        .map(|word| sqlrep_access::redact::redact_argument(&word.to_string_lossy()));
    let arguments: Vec<String> = arguments.collect();
    let tasks = router.api.admin.tasks();
    let [uploads, downloads] =
        [Task::Backup, Task::Restore].map(|task| tasks.get(&task).cloned().unwrap_or_default());
    json!({
        "cmdline": arguments,
        "memstats": { "Sys": memory::resident_of(std::process::id()) },
        "http": {
            "executions": observation_count(status, "write_seconds"),
            "queries": observation_count(status, "query_seconds"),
        },
        "store": {
            "num_snapshots": counted("checkpoints_total"),
            "num_restores": counted("state_repairs_total"),
        },
        "db": {
            "execute_transactions": counted("proposed_requests_total"),
        },
        "queue": { "waiting": waiting, "failed": failed },
        "cdc.service": FeedReport::of(router).vars(),
        "uploader": {
            "num_uploads_ok": uploads.successes,
            "num_uploads_fail": uploads.failures,
            "num_uploads_skipped": uploads.skipped,
        },
        "downloader": {
            "num_downloads_ok": downloads.successes,
            "num_downloads_fail": downloads.failures,
        },
    })
}
