//! Moves the encoding and decoding of large messages off the threads that serve clients.
//!
//! Converting the largest result to JSON takes hundreds of milliseconds. A few such conversions at
//! once would occupy every runtime thread and delay health checks. The HTTP API uses this module
//! too.

use std::sync::LazyLock;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::Semaphore;

/// Minimum data size for which work is offloaded. Smaller data takes at most about a millisecond.
pub const OFFLOAD_BYTES_MIN: usize = 256 << 10;

/// One permit per processor: more conversions at once would only use more memory.
static PERMITS: LazyLock<Semaphore> =
    LazyLock::new(|| Semaphore::new(std::thread::available_parallelism().map_or(1, usize::from)));

/// Runs CPU-bound `work` on `bytes` of data: on tokio's blocking pool if the data is large, and
/// inline if it is small or the runtime is single-threaded, as in a simulation.
///
/// # Panics
///
/// Panics if `work` panics.
pub async fn offload<T: Send + 'static>(
    bytes: usize,
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    let is_threaded = |runtime: Handle| runtime.runtime_flavor() == RuntimeFlavor::MultiThread;
    if bytes < OFFLOAD_BYTES_MIN || !Handle::try_current().is_ok_and(is_threaded) {
        return work();
    }
    let permit = PERMITS
        .acquire()
        .await
        .expect("the semaphore is never closed");
    let task = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        work()
    });
    match task.await.map_err(tokio::task::JoinError::try_into_panic) {
        Ok(result) => result,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        // The runtime is shutting down, and is about to drop the calling task too.
        Err(Err(_cancelled)) => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::thread;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn only_large_work_leaves_the_calling_thread() {
        let thread_of = |bytes| offload(bytes, || thread::current().id());
        assert_eq!(
            thread_of(OFFLOAD_BYTES_MIN - 1).await,
            thread::current().id()
        );
        assert_ne!(thread_of(OFFLOAD_BYTES_MIN).await, thread::current().id());
    }
}
