//! A replicated database without its features: the state machine of either mode, the cluster
//! settings, the calls between nodes, and the paths of writes, queries and transactions.
//!
//! The mounts, the backup and the change feed are separate crates that build on this one, and
//! `sqlrep-node` assembles them. openraft's generic code is compiled here, and nowhere above.
//!
//! This crate is internal to sqlrep, and any release may change its interface.
#![forbid(unsafe_code)]
#![allow(
    missing_docs,
    clippy::missing_errors_doc,
    reason = "the crate is internal"
)]

pub mod activity;
mod error;
pub mod inline;
mod invariant;
pub mod job;
pub mod lazy_worker;
pub mod machine;
mod mode;
pub mod peer;
pub mod requests;
pub mod session;
pub mod settings;
pub mod storage;
pub mod tasks;
mod timeouts;

pub use error::{Failure, NodeError, listen_remedy};
pub use mode::Mode;
pub use timeouts::{QUERY_RUN_MAX, QUERY_WAIT_MAX, WRITE_WAIT_MAX};
