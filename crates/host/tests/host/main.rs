//! Clusters of hosts on real disks and sockets. `cargo xtask embedding` also runs these tests in a
//! project outside the workspace.
#![allow(clippy::unwrap_used, reason = "a failure in a helper fails the test")]

mod accidents;
mod checksums;
mod fixture;
mod keys;
mod mistakes;
mod recovery;
mod sql;
mod transport;
