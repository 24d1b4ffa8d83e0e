//! Tests of complete nodes through the embedding API.
#![allow(clippy::unwrap_used, reason = "a test reports a failure by panicking")]

mod backup;
mod disk_failures;
mod examples;
mod functions;
mod keys;
mod restart;
mod simulated;
mod single_node;
