//! Tests of statement mode, with a single state machine and with an in-process cluster.
#![allow(clippy::unwrap_used, reason = "tests report failures by panicking")]

mod change_feed;
mod cluster;
mod determinism;
mod failures;
mod fixture;
mod machine;
mod members;
mod memory;
mod power_loss;
mod rules;
