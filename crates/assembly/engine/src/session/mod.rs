//! Interactive transactions (sessions): their routing, timeouts and execution.
//!
//! ```text
//!   session ID ─► owning node ─► Registry ─► SessionTask ─► Transaction
//!                                                            ├ ReadTransaction
//!                                                            ├ OptimisticTransaction
//!                                                            ├ LockingTransaction
//!                                                            └ ReplayedTransaction
//! ```
//!
//! The registry finds a session's task, and remembers for a while why a session ended. The task
//! owns the transaction and enforces the idle and total timeouts. Calls reach it one at a time
//! through a short queue. SQLite runs on the workers of [`SessionContext`], except for short work
//! on a thread that only serves clients.
//!
//! # Invariants
//!
//! 1. Once a session has ended, no further call runs, and every call fails with the reason.
//! 2. A timeout never cancels a COMMIT that has begun. Its actual outcome is returned.
//! 3. The registry records the end of a session before the last caller receives its response.

mod context;
mod dedup;
mod idle;
mod lock;
mod locking;
mod open;
mod optimistic;
mod read_only;
mod registry;
mod replayed;
mod resolve_commit;
mod routing;
mod task;
mod transaction;

pub use context::SessionContext;
pub use idle::IdleConnections;
pub use open::SessionOpener;
pub use resolve_commit::{Recorded, settle};
pub use routing::SessionRouter;
pub use task::canceled;

/// Maximum number of sessions that a node has open at the same time.
pub const SESSIONS_MAX: usize = 256;
