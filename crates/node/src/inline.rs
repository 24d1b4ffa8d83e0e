//! Limits the work that runs on the threads of the async runtime instead of on a worker.

use std::cell::Cell;
use tokio::runtime::{Handle, RuntimeFlavor};

thread_local! {
    /// Cached, because every access to the runtime's handle writes to memory that all threads
    /// share.
    static INLINE_MAX: usize = inline_max();
    static IS_CLIENT_THREAD: Cell<bool> = const { Cell::new(false) };
}

/// Declares that the calling thread only serves clients, and that its runtime stays responsive
/// while the thread is blocked. Statements of locking transactions that are usually short then run
/// on this thread, which is faster. Never call this on a runtime that also runs Raft.
pub fn mark_client_thread() {
    IS_CLIENT_THREAD.set(true);
}

/// Returns how many statements may be running inline when a query starts on this thread.
pub(crate) fn inline_queries_max() -> usize {
    INLINE_MAX.with(|max| *max)
}

/// Returns how many statements may be running inline when a write starts on this thread.
pub(crate) fn inline_writes_max() -> usize {
    match IS_CLIENT_THREAD.get() {
        true => inline_queries_max(),
        false => 0,
    }
}

/// Returns how many queries may run inline at once on the current runtime. An inline query can
/// block its thread for seconds, so one thread always stays free for health checks and other
/// clients. A single-threaded runtime has no thread to reserve.
fn inline_max() -> usize {
    match Handle::try_current() {
        Ok(runtime) if runtime.runtime_flavor() == RuntimeFlavor::MultiThread => {
            runtime.metrics().num_workers() - 1
        }
        _ => usize::MAX,
    }
}
