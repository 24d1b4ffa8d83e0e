//! Runs blocking jobs, such as encoding or merging a file.
//!
//! A job normally runs on tokio's blocking pool. For an [inline](crate::Store::is_inline) store it
//! runs on the caller's thread, so that a simulation controls all concurrency.

use futures_util::future::{Either, ready};
use tokio::task::JoinError;

/// Starts `job`. The future returns its result, or an error if the job panicked.
pub(crate) fn spawn<T: Send + 'static>(
    inline: bool,
    job: impl FnOnce() -> T + Send + 'static,
) -> impl Future<Output = Result<T, JoinError>> {
    if inline {
        Either::Left(ready(Ok(job())))
    } else {
        Either::Right(tokio::task::spawn_blocking(job))
    }
}
