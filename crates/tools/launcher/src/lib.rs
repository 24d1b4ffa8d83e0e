//! Starts and stops sqlrep clusters on the local machine.
//!
//! `sqlrep cluster`, the benchmarks, `cargo xtask` and the end-to-end tests all run nodes as child
//! processes in the same way:
//!
//! 1. [`free_addresses`] allocates loopback addresses.
//! 2. [`NodeCommand`] builds the command line of each node.
//! 3. [`Process`] spawns a node, waits until it is ready, signals it and stops it.
//!
//! The crate depends on no other sqlrep crate and interacts with a node only through its command
//! line and HTTP API, so it can also launch the binaries of earlier releases. All calls are
//! blocking. Async callers should use a blocking thread for the calls that wait.
//!
//! Only the names that the manual shows are stable. The rest of this crate is internal to sqlrep.
#![forbid(unsafe_code)]

mod command;
mod ports;
mod process;
mod readiness;

pub use command::{NodeCommand, clean_command};
pub use ports::{PortLock, free_addresses, is_port_free};
pub use process::{Process, Shutdown};
pub use readiness::is_ready;
#[cfg(unix)]
pub use rustix::process::Signal;
