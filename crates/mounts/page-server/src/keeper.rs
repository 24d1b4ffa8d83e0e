//! The task that keeps a claim's hold, and that stops at once when it is cancelled.
//!
//! An aborted tokio task continues on its own thread until it next waits. A keeper that did so
//! could find its hold gone and request another one, which nobody would use or release. All writes
//! would then wait until the lease of that hold expires.

use futures_util::future::BoxFuture;
use sqlrep_env::Lock;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use tokio::task::JoinSet;

/// Dropping a keeper cancels it.
pub(super) struct Keeper {
    /// Locked while the work runs, and `None` once it has finished or been cancelled.
    work: Arc<Lock<Option<BoxFuture<'static, ()>>>>,
    _task: JoinSet<()>,
}

impl Keeper {
    pub(super) fn spawn(work: BoxFuture<'static, ()>) -> Self {
        let work = Arc::new(Lock::new(Some(work)));
        let (shared, mut task) = (work.clone(), JoinSet::new());
        task.spawn(poll_fn(move |context| {
            let mut work = shared.lock();
            let poll = (work.as_mut()).map_or(Poll::Ready(()), |it| it.as_mut().poll(context));
            poll.map(|()| *work = None)
        }));
        Self { work, _task: task }
    }

    /// Returns when the work can't run any further. Returns false if it had already ended.
    pub(super) fn cancel(&self) -> bool {
        let work = self.work.lock().take();
        work.is_some()
    }
}

impl Drop for Keeper {
    fn drop(&mut self) {
        self.cancel();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Barrier;
    use tokio::sync::oneshot;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn nothing_runs_after_a_keeper_is_dropped() {
        let running = Arc::new(Barrier::new(2));
        let shared = running.clone();
        let keeper = Keeper::spawn(Box::pin(async move {
            shared.wait();
            // Stands for a thread that the system has preempted.
            (0..1000).for_each(|_| std::thread::yield_now());
            std::future::pending::<()>().await;
        }));
        running.wait();
        drop(keeper);
        assert_eq!(Arc::strong_count(&running), 1);
    }

    #[tokio::test]
    async fn only_unfinished_work_can_be_cancelled() {
        let waiting = Keeper::spawn(Box::pin(std::future::pending()));
        let (sender, receiver) = oneshot::channel();
        let finished = Keeper::spawn(Box::pin(async { sender.send(()).unwrap() }));
        receiver.await.unwrap();
        let results = [waiting.cancel(), waiting.cancel(), finished.cancel()];
        assert_eq!(results, [true, false, false]);
    }
}
