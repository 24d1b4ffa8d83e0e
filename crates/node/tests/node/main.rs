//! Tests of complete nodes through the embedding API.
#![allow(clippy::unwrap_used, reason = "a test reports a failure by panicking")]

mod backup;
mod disk_trouble;
mod examples;
mod functions;
mod keys;
mod lone;
mod restart;
mod simulated;
