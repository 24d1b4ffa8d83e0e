//! End-to-end tests. They run real `sqlrep` processes on the loopback interface, and kill, pause,
//! stop and add nodes. The fault tests then verify that every acknowledged write is present exactly
//! once, that no rejected write is present, and that all databases are byte-identical.
#![allow(clippy::unwrap_used, reason = "tests report failures by panicking")]
#![allow(clippy::print_stdout, reason = "tests print their measurements")]

mod backups;
mod changes;
mod clients;
mod commands;
mod compatibility;
mod databases;
#[cfg(target_os = "linux")]
mod extension;
mod harness;
mod limits;
mod manual;
mod members;
mod operation;
mod replication;
