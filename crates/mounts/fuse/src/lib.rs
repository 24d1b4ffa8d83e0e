//! The file system of `sqlrep mount`, through which a program with its own SQLite uses a cluster.
//! It is empty on
//! systems other than Linux.
//!
//! Each SQLite connection gets a private database file, WAL and WAL index, which together are a
//! *view*. SQLite resolves symbolic links itself, and a link with a new target each time gives
//! every connection its own names:
//!
//! ```text
//! app.db -> .app.db-fuse/mount/views/db    an ordinary link
//! views/db -> 1041                         a new number for each readlink
//! views/1041, 1041-wal, 1041-shm           one connection's view
//! ```
//!
//! SQLite therefore shares no locks within a process, and every transaction reaches the daemon. A
//! read lock pins a state, and the write of a commit frame returns the cluster's outcome.
//!
//! This crate is internal to sqlrep, and any release may change its interface.
#![cfg(target_os = "linux")]
#![forbid(unsafe_code)]
#![allow(clippy::missing_errors_doc, reason = "the crate is internal")]
#![allow(
    clippy::disallowed_methods,
    reason = "this crate runs next to the application, never in the simulation"
)]

mod attachment;
mod attributes;
mod cached_inode;
mod dispatch;
mod error;
mod filesystem;
pub mod helper;
mod index;
mod mount;
mod move_in;
mod names;
mod neighbors;
mod open_views;
mod opener;
mod owner;
mod place;
mod probe;
mod program;
mod sizes;
mod view;
mod volume;

pub use {error::MountError, mount::Mount};
pub use {
    mount::MountOptions,
    place::{has_daemon, link_target, linked_database},
};
