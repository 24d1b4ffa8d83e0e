//! End-to-end tests. They run real `sqlrep` processes on the loopback interface, and kill, pause,
//! stop and add nodes. The fault tests then verify that every acknowledged write is present exactly
//! once, that no rejected write is present, and that all databases are byte-identical.
#![allow(clippy::unwrap_used, reason = "tests report failures by panicking")]
#![allow(clippy::print_stdout, reason = "tests print their measurements")]

mod activity;
mod address_changes;
mod admission;
mod aging;
mod backups;
mod bench;
mod change_stream;
mod check;
mod client;
mod client_text;
mod cluster;
mod command;
mod compatible;
#[cfg(not(target_os = "freebsd"))]
mod connections;
mod databases;
mod descriptors;
mod determinism;
mod directories;
mod disconnects;
mod disk;
mod divergence;
mod dqlite;
mod dump_warnings;
mod encrypted_backups;
mod exits;
#[cfg(target_os = "linux")]
mod extension;
mod faults;
mod files;
mod forwarding;
mod hrana;
mod idempotency;
#[cfg(target_os = "linux")]
mod idle;
mod initial_data;
mod invalid_input;
mod joining;
mod large_transactions;
#[cfg(target_os = "linux")]
mod library;
mod lifecycle;
mod litestream;
mod load;
mod loadable;
mod manual;
mod membership;
mod memory;
mod migrations;
mod mirror;
mod mode;
mod names;
mod poison;
mod problems;
mod process;
mod queued;
mod reads;
mod recover;
mod released;
mod replicate_exec;
mod reports;
mod requests;
mod retry_timeouts;
mod rewind;
mod rqlite_start;
mod rqlited;
mod schemas;
mod secure;
mod sessions;
mod settings;
mod shell;
mod single_node;
mod snapshot;
mod stalled_log;
mod store_certificate;
mod subcommands;
mod succession;
mod survivor;
#[cfg(not(target_os = "freebsd"))]
mod terminal;
mod time_zones;
mod trap;
mod upgrade;
mod usage;
mod waiting;
mod webhook;
