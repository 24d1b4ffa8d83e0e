//! Passes the result of a blocking job back to the task that waits for it.

use tokio::sync::oneshot;

/// Returns a closure for a worker, and the receiver of the result of `job`. The job is skipped if
/// the receiver has been dropped by the time it starts.
pub fn awaited<T: Send + 'static>(
    job: impl FnOnce() -> T + Send + 'static,
) -> (impl FnOnce() + Send + 'static, oneshot::Receiver<T>) {
    let (sender, receiver) = oneshot::channel();
    let run = move || {
        if !sender.is_closed() {
            // If the caller has stopped waiting meanwhile, the worker drops the result.
            drop(sender.send(job()));
        }
    };
    (run, receiver)
}
