//! Tests of SQLite on the page store: isolation, page capture and crash recovery.

#![allow(clippy::unwrap_used, reason = "tests report failures by panicking")]

mod bed;
mod capture;
mod counters;
mod crash;
mod fuzz;
mod isolation;
mod lifetime;
mod private;
mod refusals;
mod runner;
mod script;
mod spilling;
mod splitter;
mod surroundings;
