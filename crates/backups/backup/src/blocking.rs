//! Runs blocking jobs, such as encoding or merging a file.
//!
//! A job normally runs on tokio's blocking pool. For an [inline](crate::Store::is_inline) store it
//! runs on the caller's thread, so that a simulation controls all concurrency.
//!
//! Some jobs wait for other jobs of the pool: a merge waits for the reads of a directory, and the
//! write of a file waits for its encoder. If such jobs filled a pool, none of them could end. A
//! process with many databases therefore admits only a few of them at a time.

use futures_util::future::{Either, ready};
use std::sync::OnceLock;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::task::JoinError;

/// Maximum number of admitted jobs of each kind.
const JOBS_MAX: usize = 8;

/// Number of threads for the jobs that wait for no other job.
const FREE_THREADS: usize = 16;

/// The free slots for each kind of job, or nothing if the number of jobs is unlimited.
static SLOTS: OnceLock<[Semaphore; 3]> = OnceLock::new();

/// A kind of job that waits for other jobs. Each has its own slots, so that snapshots delay neither
/// commits nor checks.
#[derive(Clone, Copy)]
pub(crate) enum Kind {
    Changes,
    Maintenance,
    Check,
}

/// Limits the number of files that this process encodes or verifies at once. Returns the number of
/// blocking threads that is then enough for any number of replications.
#[must_use]
pub fn limit_blocking_jobs() -> usize {
    let slots = SLOTS.get_or_init(|| [JOBS_MAX; 3].map(Semaphore::new));
    // An upload to a directory takes two threads.
    2 * JOBS_MAX * slots.len() + FREE_THREADS
}

/// Waits until a job of this kind may start. The job must own the result until it ends.
pub(crate) async fn admit(kind: Kind) -> Option<SemaphorePermit<'static>> {
    let slot = SLOTS.get()?[kind as usize].acquire().await;
    Some(slot.expect("the semaphores are never closed"))
}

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
