//! A fixed number of workers that share one queue of closures, for blocking jobs that carry their
//! own state.
//!
//! Any idle worker takes the next job, so a long job blocks only one worker. The queue is bounded,
//! and a send to a full queue fails immediately.
//!
//! Invariant 1: while a job may start, either no worker is idle or a worker has already been woken.
//!
//! Invariant 2: the jobs of one database start in the order in which they were sent.

use crate::{Actor, DatabaseId, Executor, FairQueue, Lock, PoolLimit, QueueFull};
use std::sync::Arc;

type Job = Box<dyn FnOnce() + Send>;

struct State {
    jobs: FairQueue<Job>,
    sent: u64,
    /// The workers that found the queue empty and have not been woken since.
    idle: Vec<usize>,
}

struct Queue {
    state: Lock<State>,
}

impl Queue {
    fn next(&self, worker: usize, finished: Option<DatabaseId>) -> Option<(DatabaseId, Job)> {
        let mut state = self.state.lock();
        if let Some(database) = finished {
            state.jobs.finish(database);
        }
        let job = state.jobs.start();
        if job.is_none() {
            state.idle.push(worker);
        }
        job
    }
}

/// A pool of workers. When it is dropped, the workers run the queued jobs and then stop.
pub struct Pool {
    queue: Arc<Queue>,
    workers: Vec<Actor<()>>,
}

/// The queue size of each worker's actor. The queue holds one job that drains the shared queue,
/// plus a second one if the worker is woken just as it finds the shared queue empty.
const WAKEUPS_MAX: usize = 2;

impl Pool {
    /// Starts `workers` workers, with a queue for at most `jobs_max` jobs.
    pub fn start(
        executor: &dyn Executor,
        name: &'static str,
        workers: usize,
        jobs_max: usize,
    ) -> Self {
        let workers = workers.max(1);
        Self::with_queue(executor, name, workers, FairQueue::new(workers, jobs_max))
    }

    /// Like [`start`](Self::start), with a reserve of workers for [`send_for`](Self::send_for).
    pub fn with_reserve(
        executor: &dyn Executor,
        name: &'static str,
        workers: usize,
        jobs_max: usize,
    ) -> Self {
        let all = PoolLimit(workers).with_reserve();
        Self::with_queue(executor, name, all, FairQueue::new(workers, jobs_max))
    }

    fn with_queue(
        executor: &dyn Executor,
        name: &'static str,
        workers: usize,
        jobs: FairQueue<Job>,
    ) -> Self {
        let state = State {
            jobs,
            sent: 0,
            idle: (0..workers).rev().collect(),
        };
        let start = |_| Actor::start(executor, name, WAKEUPS_MAX, ());
        Self {
            queue: Arc::new(Queue {
                state: Lock::new(state),
            }),
            workers: (0..workers).map(start).collect(),
        }
    }

    /// Queues `job`.
    ///
    /// # Errors
    ///
    /// Returns [`QueueFull`] immediately if the queue is at its limit. The job is then dropped
    /// without running.
    pub fn send(&self, job: impl FnOnce() + Send + 'static) -> Result<(), QueueFull> {
        self.send_for(DatabaseId::DEFAULT, job)
    }

    /// Like [`send`](Self::send), in a pool that several databases share.
    pub fn send_for(
        &self,
        database: DatabaseId,
        job: impl FnOnce() + Send + 'static,
    ) -> Result<(), QueueFull> {
        let woken = {
            let State { jobs, sent, idle } = &mut *self.queue.state.lock();
            if !jobs.has_room_for(database) {
                return Err(QueueFull);
            }
            *sent += 1;
            jobs.push(database, *sent, Box::new(job));
            idle.pop_if(|_| jobs.can_start())
        };
        if let Some(worker) = woken {
            self.wake(worker);
        }
        Ok(())
    }

    fn wake(&self, worker: usize) {
        let queue = self.queue.clone();
        let sent = self.workers[worker].send(move |()| {
            let mut finished = None;
            while let Some((database, job)) = queue.next(worker, finished) {
                finished = Some(database);
                job();
            }
        });
        assert_eq!(sent, Ok(()), "an idle worker has space for one more wakeup");
    }

    /// Returns the number of queued jobs, for monitoring.
    #[must_use]
    pub fn queued(&self) -> usize {
        self.queue.state.lock().jobs.waiting()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Env;
    use crate::inline::StalledExecutor;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::sync::mpsc;

    #[test]
    fn blocked_jobs_of_one_database_leave_a_worker_for_another() {
        let pool = Pool::with_reserve(&crate::ThreadExecutor, "test", 2, 100);
        let block = |_| {
            let (release, released) = mpsc::channel::<()>();
            pool.send(move || assert!(released.recv().is_err()))
                .unwrap();
            release
        };
        let _releases = Vec::from_iter((0..20).map(block));
        let (sender, ran) = mpsc::channel();
        pool.send_for(DatabaseId(1), move || sender.send(()).unwrap())
            .unwrap();
        ran.recv_timeout(std::time::Duration::from_secs(60))
            .unwrap();
        assert!(pool.queued() >= 18);
    }

    #[test]
    fn jobs_run_concurrently_and_exactly_once() {
        let env = Env::real();
        let pool = Pool::start(&*env.executor, "test", 3, 1_000);
        let (sender, receiver) = mpsc::channel();
        // Two jobs that wait for each other can only finish on two workers.
        let (left, right) = (mpsc::channel(), mpsc::channel());
        let done = sender.clone();
        pool.send(move || {
            left.0.send(()).unwrap();
            right.1.recv().unwrap();
            done.send(0).unwrap();
        })
        .unwrap();
        let done = sender.clone();
        pool.send(move || {
            left.1.recv().unwrap();
            right.0.send(()).unwrap();
            done.send(0).unwrap();
        })
        .unwrap();
        for number in 1..=500 {
            let done = sender.clone();
            pool.send(move || done.send(number).unwrap()).unwrap();
        }
        drop(sender);
        let mut seen: Vec<usize> = receiver.iter().collect();
        seen.sort_unstable();
        assert_eq!(seen[2..], (1..=500).collect::<Vec<_>>());
    }

    #[test]
    fn a_job_can_queue_another_job() {
        let env = Env::inline(1);
        let pool = Arc::new(Pool::start(&*env.executor, "test", 1, 8));
        let count = Arc::new(AtomicUsize::new(0));
        let (inner, seen) = (pool.clone(), count.clone());
        pool.send(move || {
            seen.fetch_add(1, Ordering::Relaxed);
            inner
                .send(move || {
                    seen.fetch_add(1, Ordering::Relaxed);
                })
                .unwrap();
        })
        .unwrap();
        assert_eq!((count.load(Ordering::Relaxed), pool.queued()), (2, 0));
    }

    #[test]
    fn a_full_queue_rejects_jobs_immediately() {
        let pool = Pool::start(&StalledExecutor, "test", 1, 2);
        assert_eq!((pool.send(|| ()), pool.send(|| ())), (Ok(()), Ok(())));
        assert_eq!((pool.send(|| ()), pool.queued()), (Err(QueueFull), 2));
    }
}
