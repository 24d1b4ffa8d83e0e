//! Limits the work that runs on the threads of the async runtime instead of on a worker.
//!
//! Such work is usually short, but a single step of SQLite can take seconds, and a disk can hang.
//!
//! Invariant (safety rule 52: stalled disks): one client thread is always free for health checks
//! and other clients, because all kinds of inline work share one count.

use std::cell::Cell;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use tokio::runtime::{Handle, RuntimeFlavor};

thread_local! {
    /// Cached, because every access to the runtime's handle writes to memory that all threads
    /// share.
    static INLINE_MAX: usize = inline_max();
    static IS_CLIENT_THREAD: Cell<bool> = const { Cell::new(false) };
}

/// Number of client threads that are running inline work.
static OCCUPIED: AtomicUsize = AtomicUsize::new(0);

/// Declares that the calling thread only serves clients, and that its runtime stays responsive
/// while the thread is blocked. Statements of transactions that are usually short then run on this
/// thread, which is faster. Never call this on a runtime that also runs Raft.
pub fn mark_client_thread() {
    IS_CLIENT_THREAD.set(true);
}

/// The permission to block the calling thread. It must be dropped before the next `await`.
pub struct Inline {
    is_counted: bool,
}

impl Inline {
    /// Returns the permission, unless this is the last free client thread.
    pub fn enter() -> Option<Self> {
        match IS_CLIENT_THREAD.get() {
            true => Self::enter_client_thread(),
            false => Some(Self { is_counted: false }),
        }
    }

    /// Like [`enter`](Self::enter), for work that must not block a thread which may run Raft.
    pub fn enter_client_thread() -> Option<Self> {
        if !IS_CLIENT_THREAD.get() {
            return None;
        }
        let occupy = |occupied: usize| (occupied < inline_statements_max()).then_some(occupied + 1);
        OCCUPIED.try_update(Relaxed, Relaxed, occupy).ok()?;
        Some(Self { is_counted: true })
    }
}

impl Drop for Inline {
    fn drop(&mut self) {
        if self.is_counted {
            OCCUPIED.fetch_sub(1, Relaxed);
        }
    }
}

/// Returns how many statements may be running inline when another starts on this thread.
pub(crate) fn inline_statements_max() -> usize {
    INLINE_MAX.with(|max| *max)
}

/// Leaves one thread of the current runtime free. A single-threaded runtime has none to spare.
fn inline_max() -> usize {
    match Handle::try_current() {
        Ok(runtime) if runtime.runtime_flavor() == RuntimeFlavor::MultiThread => {
            runtime.metrics().num_workers() - 1
        }
        _ => usize::MAX,
    }
}
