//! A running node: its components, background tasks and shutdown.
//!
//! ```text
//!   start: open the data directory ─► Member::start ─► form or join a cluster ─► serve
//!   stop:  drain ─► transfer leadership ─► stop Raft ─► checkpoint ─► close the log ─► unlock
//! ```
//!
//! # Invariants
//!
//! 1. The lock on the data directory is released last, and nothing is written afterwards.
//! 2. A failure that makes written data untrustworthy is reported by [`Node::failed`]. The node
//!    never tries to continue after it.
//!
//! The body of an async function, including everything that it awaits, is compiled in every crate
//! that awaits it. The node's methods therefore return a boxed future, so that they are compiled
//! only once, in this crate.

mod ancestry;
mod assemble;
mod features;
mod handle;
mod named_mount;
mod open;
mod start;
mod stop;

pub use ancestry::Ancestry;
pub use handle::Node;
pub use named_mount::{MountedDatabase, NamedMounts};
