//! Serves the database's pages to applications that run their own SQLite with `libsqlrep`, and
//! commits the pages that they change (safety rule 46: page commits). `sqlrep_pages_wire` specifies
//! the protocol.
//!
//! ```text
//!   application ─► connection ─┬─ read:   permit ─► pin ─► pages          (reading, boards)
//!                              └─ write:  claim ──► hold on the leader    (claim, holds)
//!                                         commit ─► one log entry ─► applied here ─► response
//! ```
//!
//! # Invariants
//!
//! 1. Safety never depends on who has the writer, because the leader compares the base of every
//!    commit with its newest state. The writer only makes that comparison succeed.
//! 2. A commit is retried only after an attempt that definitely had no effect.
//! 3. Once a connection has seen a state or has been told of a commit, no transaction that begins
//!    later on this node sees an older state.

mod boards;
mod claim;
mod commit;
mod connection;
mod frames;
mod holds;
mod reading;
mod service;
mod socket;
mod state;
mod workers;

pub use boards::BoardFile;
pub use service::PageService;
pub(crate) use service::PagesStop;
pub use socket::PageServiceOptions;
pub(crate) use state::Mounts;

use sqlrep_pages_wire::{Failure, FailureKind};
use std::time::Duration;
use tokio::sync::watch;

/// Time that an open transaction has to finish, or to send its next request, before a leadership
/// transfer or a shutdown interrupts it. If another write came first, it would fail.
const GRACE: Duration = Duration::from_millis(500);

/// Waits until the node is stopping.
async fn stopped(stopping: &mut watch::Receiver<bool>) {
    // An error means that the node has been dropped.
    stopping.wait_for(|stopping| *stopping).await.ok();
}

fn unavailable(why: impl std::fmt::Display) -> Failure {
    Failure::new(FailureKind::Unavailable, why.to_string())
}
