//! End-to-end tests of dumps and scripts, including against the `sqlite3` shell if it is installed.
#![allow(
    clippy::unwrap_used,
    clippy::print_stdout,
    reason = "tests report failures by panicking, and print a line when they are skipped"
)]

mod databases;
mod missing;
mod round_trip;
mod scripts;
mod shell;
