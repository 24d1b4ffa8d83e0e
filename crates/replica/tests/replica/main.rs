//! Tests of a replica that SQLite writes on a simulated disk. The tests supply the log entries
//! instead of Raft.
#![allow(clippy::unwrap_used, reason = "tests report failures by panicking")]

mod at_hand;
mod bed;
mod life;
mod readers;
mod snapshot;
