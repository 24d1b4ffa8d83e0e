//! Tests of complete nodes through the embedding API.
#![allow(clippy::unwrap_used, reason = "a test reports a failure by panicking")]

mod advertised;
mod backup;
mod changes;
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

/// Size of a log segment. Zero-filling segments of the default size would dominate the run time.
const SEGMENT_BYTES: u64 = 1 << 20;

fn small_segments(options: &mut NodeOptions) {
    options.log_segment_bytes = SEGMENT_BYTES;
}
