//! A complete sqlrep server: a node, its client protocols and its background tasks.
//!
//! [`run`] starts everything that [`ServerOptions`] describes, calls the application, and shuts
//! down gracefully when the application returns. `sqlrep node` is a command-line wrapper around
//! this function, and the crate `sqlrep` wraps it for applications.
//!
//! | Concern | Entry point |
//! | --- | --- |
//! | Startup and shutdown order | [`run`] |
//! | Client protocols other than HTTP | [`Protocol`], [`ServerOptions::register`], [`Dqlite`] |
//! | Applications that open the database as a file | [`Mount`] |
//! | Initial database of a new cluster | [`Seed`] |
//! | Scheduled full backups and VACUUM | [`AutoBackup`], [`ServerOptions::vacuum_interval`] |
//! | Scheduled `PRAGMA optimize` | [`ServerOptions::optimize_interval`] |
//! | Memory limits | [`MemoryLimit`] |
//! | Authorization of joining nodes | [`ServerOptions::join_as`] |
//! | Metrics export | [`MetricsExporter`] |
//! | Delivery of the change feed | [`Webhook`] |
//!
//! This crate doesn't parse command lines, install a log subscriber or choose exit codes. To embed
//! a node that doesn't listen for clients, use `sqlrep-node` directly.
//!
//! Only the names that the manual shows are stable. The rest of this crate is internal to sqlrep.
#![forbid(unsafe_code)]

mod auto_backup;
mod backup_guard;
mod dqlite;
mod error;
mod exposure;
mod join_auth;
mod local_file;
mod maintenance;
mod memory;
mod metrics_exporter;
mod mounts;
mod options;
mod protocol;
mod rqlite_data;
mod runtimes;
mod seed;
mod seed_backup;
mod seed_configuration;
mod server;
mod signals;
mod succession;
mod systemd;
#[cfg(target_os = "linux")]
mod timerfd_clock;
mod watchdog;
mod webhook;

pub use auto_backup::{AutoBackup, AutoRestore};
pub use dqlite::Dqlite;
pub use error::ServerError;
pub use local_file::LocalFile;
pub use memory::MemoryLimit;
pub use metrics_exporter::MetricsExporter;
pub use options::{Seed, ServerOptions};
pub use protocol::{Protocol, ProtocolContext};
pub use rqlite_data::is_initialized;
pub use server::{Server, run};
pub use signals::Signals;
pub use sqlrep_mount_files::Mount;
pub use sqlrep_node::{Mode, NodeOptions, Profile};
pub use sqlrep_pages_wire::{BeginMode, Level as MountReads};
pub use sqlrep_webhook::Webhook;
pub use systemd::notify_systemd;
