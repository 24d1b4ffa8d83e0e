//! Mounts, through which applications open the cluster's database as if it were a local file.
//!
//! ```text
//!   PATH                the marker, which the application opens
//!   PATH-socket         the socket, on which `sqlrep-page-server` serves the pages
//!   PATH-socket.board   the board, if reads are local or use leases
//!   .NAME-sqlrep        the guard, which makes the library reject any other file at PATH
//! ```
//!
//! Invariant: a mount replaces only its own kinds of files, and the marker and the guard stay when
//! the server stops. An application would otherwise create an empty local database.
//!
//! This crate is internal to sqlrep, and any release may change its interface.
#![forbid(unsafe_code)]
#![allow(
    missing_docs,
    clippy::missing_errors_doc,
    reason = "the crate is internal"
)]

mod admission;
mod directory;
mod error;
mod files;
mod first_request;
mod follower;
mod inspect;
mod listener;
mod move_in;
mod options;
mod platform;
mod reads;
#[cfg(target_os = "linux")]
mod shared_memory;
#[cfg(target_os = "linux")]
mod sharing;
#[cfg(target_os = "linux")]
mod socket;
mod unreplicated;
mod usage;
mod watcher;

pub use admission::{admit_seed, marked_cluster};
pub use error::MountError;
pub use listener::Mounts;
pub use move_in::{MoveIn, move_in, move_in_named};
pub use options::{Mount, MountOptions};
