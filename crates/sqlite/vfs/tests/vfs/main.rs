//! Tests of SQLite on the page store: isolation, page capture and crash recovery.

#![allow(clippy::unwrap_used, reason = "tests report failures by panicking")]

mod capture;
mod counters;
mod crash;
mod environment;
mod fixture;
mod fuzz;
mod isolation;
mod large_transactions_example;
mod lifetime;
mod private;
mod rejections;
mod runner;
mod script;
mod spilling;
mod splitter;
mod standalone_example;
