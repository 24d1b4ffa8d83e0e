//! Tests of SQL execution on the page store.

#![allow(clippy::unwrap_used, reason = "tests report failures by panicking")]

mod alter_column;
mod budget;
mod built_ins;
mod client_text;
mod connection_counters;
mod counters;
mod determinism;
mod differential;
mod execution;
mod explain;
mod failures;
mod fixture;
mod foreign_keys;
mod idle_drafts;
mod internal_errors;
mod memory;
mod pragmas;
mod reading;
mod regexp;
mod rejections;
mod schemas;
mod sessions;
mod shared;
mod stale_indexes;
mod statistics;
mod text_bytes;
mod timeout;
mod unenforced_drop;
mod vectors;
mod views;
