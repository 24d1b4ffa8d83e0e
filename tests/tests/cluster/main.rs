//! Whole programs: processes on loopback, killed, paused, stopped and joined as machines are. After each story every
//! acknowledged write is there exactly once, what was refused isn't, and all databases are equal byte for byte.
#![allow(
    clippy::unwrap_used,
    reason = "a test says what went wrong by panicking"
)]

mod admission;
mod backups;
mod bench;
mod check;
mod client;
mod cluster;
mod command;
mod compatible;
mod determinism;
mod directories;
mod disk;
mod divergence;
mod dqlite;
mod elsewhere;
mod entering;
mod faults;
mod files;
mod hangup;
mod hrana;
#[cfg(target_os = "linux")]
mod idle;
mod keys;
mod large;
mod load;
mod manual;
mod membership;
mod memory;
mod migrations;
mod mirror;
mod mode;
mod moved;
mod names;
mod poison;
mod process;
mod programs;
mod queued;
mod reads;
mod recover;
mod released;
mod requests;
mod rqlited;
mod schemas;
mod secure;
mod sessions;
mod settings;
mod single;
mod snapshot;
mod survivor;
mod terminal;
mod upgrade;
mod usage;
mod waiting;
mod wrong;
mod zones;
