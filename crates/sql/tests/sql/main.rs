//! Tests of SQL execution on the page store.

#![allow(clippy::unwrap_used, reason = "tests report failures by panicking")]

mod bed;
mod budget;
mod counters;
mod determinism;
mod differential;
mod explain;
mod failures;
mod foreign_keys;
mod memory;
mod pragmas;
mod reading;
mod refusals;
mod running;
mod sessions;
mod shared;
mod unforeseen;
