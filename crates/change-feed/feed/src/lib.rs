//! The change feed within a node: records the changed rows of each commit, and serves them as a
//! [`ChangeFeed`](sqlrep_service::ChangeFeed). The crate also has the node's side of a mirror.
//!
//! ```text
//!   apply worker ─► Recorder ─► ChangeLog ─► read ─► consumers
//!                                 ▲   └────► members ─► other members
//!           other members ─► fetch
//! ```
//!
//! # Invariants
//!
//! 1. An event is returned only after its entry is visible to queries on this node.
//! 2. A node that is suspected or quarantined returns no events, to consumers or to other members.
//! 3. A read never passes a log index for which this node has no record. It waits until the events
//!    have been fetched, or reports a gap once they are known to be gone.
//! 4. While the feed is off, it has no threads, timers or files, and sends no requests.
//!
//! This crate is internal to sqlrep, and any release may change its interface.
#![forbid(unsafe_code)]
#![allow(
    missing_docs,
    clippy::missing_errors_doc,
    reason = "the crate is internal"
)]

mod delivered;
mod feed;
mod fetch;
mod members;
mod messages;
pub mod mirror;
mod read;
mod recorder;
mod service;
mod workers;

pub use delivered::mark_former_cluster;
pub use feed::Feed;
pub use recorder::Recorder;

use std::time::Duration;

/// Delay before a failed exchange with other members is repeated.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
