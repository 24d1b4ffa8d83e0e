//! Tests of complete nodes through the embedding API.
#![allow(clippy::unwrap_used, reason = "a test reports a failure by panicking")]

mod advertised;
mod backup;
mod builder;
mod changes;
mod databases;
mod disk_failures;
mod files;
mod functions;
mod keys;
mod loadable;
mod maintenance;
mod mixed_releases;
mod restart;
mod simulated;
mod single_node;

use sqlrep_node::NodeOptions;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Size of a log segment. Zero-filling segments of the default size would dominate the run time.
const SEGMENT_BYTES: u64 = 1 << 20;

fn small_segments(options: &mut NodeOptions) {
    sqlrep_core::memory::exit_at_task_panics();
    options.log_segment_bytes = SEGMENT_BYTES;
}

/// Returns whether a sweep over seeds or faults covers all of them, instead of a fixed sample.
fn sweeps_all() -> bool {
    ["SQLREP_TEST_SWEEP", "SQLREP_TEST_FULL"]
        .iter()
        .any(|name| std::env::var_os(name).is_some())
}

/// Polls `condition` until it holds, in real or simulated time. Panics with `what` on timeout.
async fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(200);
    while !condition() {
        assert!(Instant::now() < deadline, "timed out: {what}");
        // The interval is short, because some simulated tests wait for a transient state.
        sleep(Duration::from_millis(1)).await;
    }
}
