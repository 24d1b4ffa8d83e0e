//! Serves a database's pages to applications that run their own SQLite with `libsqlrep`, and
//! commits the pages that they change (safety rule 46: page commits). `sqlrep_pages_wire` specifies
//! the protocol.
//!
//! ```text
//!   application ─► connection ─┬─ read:   permit ─► pin ─► pages          (reading, boards)
//!                              ├─ write:  claim ──► hold on the leader    (line, hold_client, holds)
//!                              └─ commit: chain ──► one log entry         (chain, sending)
//! ```
//!
//! # The states of the write lock
//!
//! A connection has a *claim*. The claims of a *line* take *turns*. A turn uses a *hold* on the
//! leader, and its commit joins a *chain*, which uses that hold until the commit is decided.
//!
//! ```text
//!   claim:  idle ─► in line ─► turn: waiting ─► turn: has the writer ─► commit in a chain ─► idle
//!                      │            │                 ▲   │ time limit            │
//!                      │            │                 └───┼── the next in line ◄──┘
//!                      └────────────┴── release or drop ──┴─► idle
//!
//!   hold:   none ─► requested ─► granted ─► spent on an attempt ─► committed ─► none
//!                       ▲           │ new leader    │ failed
//!                       └─ reclaim ─┴───────────────┘
//! ```
//!
//! An *exclusive* claim keeps its turn after a commit, and has no time limit. Each of its commits
//! puts the next hold at the front of the leader's queue, as for a successor in a chain.
//!
//! | state | owner | dropping the owner |
//! | --- | --- | --- |
//! | in line | the receiver of a `Turn` | leaves the line |
//! | turn | `Turn` | passes the turn on, and releases the hold unless a chain needs it |
//! | has the writer | `Keeper`, the task of that state | ends the renewals and the time limit |
//! | hold | `HoldClient` here, `HoldService` on the leader | releases it |
//! | chain | `Sender` | reports unknown outcomes, and leaves the hold to the successor |
//!
//! # Invariants
//!
//! 1. Safety never depends on who has the writer, because the leader compares the base of every
//!    commit with its newest state. The writer only makes that comparison succeed.
//! 2. All attempts of a commit have the same key, so at most one takes effect. After an attempt
//!    with an unknown outcome, no failure is reported as a rejection.
//! 3. Once a connection has seen a state or has been told of a commit, no transaction that begins
//!    later on this node sees an older state.
//! 4. No hold outlives its owner, unless the leader is unreachable. The hold's lease then ends it.
//! 5. A transaction that has had the writer releases a hold only once the leader has queued the
//!    hold that replaces it, so that no other write comes in between.
//!
//! This crate is internal to sqlrep, and any release may change its interface.
#![forbid(unsafe_code)]
#![allow(
    missing_docs,
    clippy::missing_errors_doc,
    reason = "the crate is internal"
)]

mod boards;
mod chain;
mod claim;
mod commit;
mod connection;
mod fence;
mod frames;
mod head;
mod hold_client;
mod holds;
mod keeper;
mod leases;
mod line;
mod listing;
mod placement;
mod reading;
mod reclaims;
mod resends;
mod reuse;
mod roster;
mod sending;
mod service;
mod shared_cache;
mod socket;
mod space;
mod starts;
mod state;
mod supervisors;
mod unreplicated;
mod workers;

pub use boards::BoardFile;
pub use listing::MountRecord;
pub use service::PageService;
pub use service::{PagesStop, check_mode};
pub use shared_cache::CacheMemory;
pub use socket::PageServiceOptions;
pub use state::{Mounts, NodeMounts};

use sqlrep_pages_wire::{Failure, FailureKind};
use std::time::Duration;
use tokio::sync::watch;

/// Time that an open transaction has to finish before a leadership transfer, and to send its next
/// request during a shutdown.
const GRACE: Duration = Duration::from_millis(500);

/// Waits until the node is stopping.
async fn stopped(stopping: &mut watch::Receiver<bool>) {
    // An error means that the node has been dropped.
    stopping.wait_for(|stopping| *stopping).await.ok();
}

fn unavailable(why: impl std::fmt::Display) -> Failure {
    Failure::new(FailureKind::Unavailable, why.to_string())
}
