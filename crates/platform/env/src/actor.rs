//! A worker that owns a value and runs the closures that are sent to it. This is the usual way to
//! give state a single owner.
//!
//! The queue is bounded, and a send to a full queue fails immediately.
//!
//! Invariant 1: jobs run in the order in which they were sent.
//!
//! Invariant 2: the state is dropped on the worker after the last job, never on a caller's thread.

use crate::lock::Lock;
use crate::{Executor, Turn, Wake, Worker};
use std::collections::VecDeque;
use std::sync::{Arc, MutexGuard};

type Job<S> = Box<dyn FnOnce(&mut S) + Send>;

/// The error returned when a job is not queued because the queue is full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueueFull;

/// A callback that runs after an actor's state has been dropped.
pub type Closed = Box<dyn FnOnce() + Send>;

struct Queue<S> {
    jobs: VecDeque<Job<S>>,
    /// Number of live handles. The worker stops when it reaches zero.
    handles: usize,
    closing: Option<Closed>,
    /// Whether the worker has taken its last jobs. A later job must not be queued, because it would
    /// keep what it captured alive, and its caller waiting.
    is_closed: bool,
}

struct Shared<S> {
    queue: Lock<Queue<S>>,
    jobs_max: usize,
}

impl<S> Shared<S> {
    fn queue(&self) -> MutexGuard<'_, Queue<S>> {
        self.queue.lock()
    }
}

/// A handle to an actor. Clones share the worker. When the last handle is dropped, the worker runs
/// the queued jobs and then stops.
pub struct Actor<S> {
    shared: Arc<Shared<S>>,
    wake: Arc<dyn Wake>,
}

impl<S: Send + 'static> Actor<S> {
    /// Starts a worker that owns `state` and whose queue holds at most `jobs_max` jobs.
    pub fn start(executor: &dyn Executor, name: &'static str, jobs_max: usize, state: S) -> Self {
        let queue = Queue {
            jobs: VecDeque::new(),
            handles: 1,
            closing: None,
            is_closed: false,
        };
        let shared = Arc::new(Shared {
            queue: Lock::new(queue),
            jobs_max,
        });
        let owner = Owner {
            state: Some(state),
            shared: shared.clone(),
        };
        let wake = executor.start(name, Box::new(owner));
        Self { shared, wake }
    }
}

impl<S> Actor<S> {
    /// Queues `job`.
    ///
    /// # Errors
    ///
    /// Returns [`QueueFull`] immediately if the queue is at its limit. The job is then dropped
    /// without running.
    pub fn send(&self, job: impl FnOnce(&mut S) + Send + 'static) -> Result<(), QueueFull> {
        {
            let mut queue = self.shared.queue();
            if queue.is_closed {
                return Ok(());
            }
            if queue.jobs.len() >= self.shared.jobs_max {
                return Err(QueueFull);
            }
            queue.jobs.push_back(Box::new(job));
        }
        self.wake.wake();
        Ok(())
    }

    /// Returns the number of queued jobs, for monitoring.
    #[must_use]
    pub fn queued(&self) -> usize {
        self.shared.queue().jobs.len()
    }

    /// Stops the worker after the jobs that are already queued, and calls `closed` once the state
    /// has been dropped. Jobs that other handles send later are dropped without running.
    pub fn close(self, closed: impl FnOnce() + Send + 'static) {
        self.shared.queue().closing = Some(Box::new(closed));
        self.wake.wake();
    }
}

impl<S> Clone for Actor<S> {
    fn clone(&self) -> Self {
        self.shared.queue().handles += 1;
        Self {
            shared: self.shared.clone(),
            wake: self.wake.clone(),
        }
    }
}

impl<S> Drop for Actor<S> {
    fn drop(&mut self) {
        let last = {
            let mut queue = self.shared.queue();
            queue.handles -= 1;
            queue.handles == 0
        };
        if last {
            self.wake.wake();
        }
    }
}

struct Owner<S> {
    /// `None` once the worker has stopped.
    state: Option<S>,
    shared: Arc<Shared<S>>,
}

impl<S: Send> Worker for Owner<S> {
    fn turn(&mut self) -> Turn {
        let (jobs, closing, orphaned) = {
            let mut queue = self.shared.queue();
            queue.is_closed |= queue.closing.is_some();
            (
                std::mem::take(&mut queue.jobs),
                queue.closing.take(),
                queue.handles == 0,
            )
        };
        let Some(state) = self.state.as_mut() else {
            return Turn::Stop;
        };
        for job in jobs {
            job(state);
        }
        if closing.is_none() && !orphaned {
            return Turn::Idle;
        }
        self.state = None;
        if let Some(closed) = closing {
            closed();
        }
        Turn::Stop
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Env;
    use crate::inline::StalledExecutor;
    use std::sync::atomic::{AtomicU64, Ordering};

    #[test]
    fn jobs_run_in_order_and_the_state_is_dropped_before_closed_is_called() {
        struct Dropped(Arc<AtomicU64>, Vec<u64>);
        impl Drop for Dropped {
            fn drop(&mut self) {
                assert_eq!(self.1, [1, 2, 3]);
                self.0.store(7, Ordering::Release);
            }
        }
        let env = Env::inline(1);
        let mark = Arc::new(AtomicU64::new(0));
        let actor = Actor::start(&*env.executor, "test", 8, Dropped(mark.clone(), Vec::new()));
        for number in 1..=3 {
            actor.send(move |state| state.1.push(number)).unwrap();
        }
        let seen = Arc::new(AtomicU64::new(0));
        let (at_close, into) = (mark.clone(), seen.clone());
        actor.close(move || into.store(at_close.load(Ordering::Acquire), Ordering::Release));
        assert_eq!(seen.load(Ordering::Acquire), 7);
    }

    #[test]
    fn a_job_that_is_sent_to_a_stopped_worker_is_dropped() {
        let actor = Actor::start(&*Env::inline(1).executor, "test", 1, ());
        actor.clone().close(|| ());
        let captured = Arc::new(());
        for captured in [captured.clone(), captured.clone()] {
            assert_eq!(actor.send(move |()| panic!("ran {captured:?}")), Ok(()));
        }
        assert_eq!(Arc::strong_count(&captured), 1);
    }

    #[test]
    fn a_full_queue_rejects_jobs_immediately() {
        let actor = Actor::start(&StalledExecutor, "test", 2, ());
        assert_eq!(actor.send(|()| ()), Ok(()));
        assert_eq!(actor.send(|()| ()), Ok(()));
        assert_eq!(actor.send(|()| ()), Err(QueueFull));
        assert_eq!(actor.queued(), 2);
    }
}
