//! Tests of a replica that SQLite writes on a simulated disk. The tests supply the log entries
//! instead of Raft.
#![allow(clippy::unwrap_used, reason = "tests report failures by panicking")]

mod fixture;
mod lifecycle;
mod local_pages;
mod messages;
mod readers;
mod snapshot;
