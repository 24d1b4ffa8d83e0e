//! Runs the requests that may wait for the node, without ever occupying all FUSE threads.
//!
//! A fixed pool would stall once waiting writers fill it, and a thread for each view would add two
//! context switches to every request.

use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, Mutex, Weak};

use crate::open_views::lock;

/// Number of threads that read FUSE requests.
pub(crate) const THREADS: usize = 8;

/// Maximum number of spare threads that are kept. Starting one costs more than most requests.
const IDLE_MAX: usize = 64;

type Job = Box<dyn FnOnce() + Send>;
type Idle = Mutex<Vec<SyncSender<Job>>>;

/// How often a kind of request waits.
#[derive(Clone, Copy)]
pub(crate) enum Waits {
    /// The starts of transactions. They get only half of the FUSE threads, so that the many short
    /// requests of running transactions find a free one.
    Often,
    Rarely,
}

#[derive(Default)]
pub(crate) struct Dispatcher {
    occupied: AtomicUsize,
    idle: Arc<Idle>,
}

impl Dispatcher {
    /// Runs `request` on this thread, or on a spare one if too few FUSE threads are free. Each busy
    /// spare thread stands for a thread of the application that waits in a system call.
    pub(crate) fn run(&self, waits: Waits, request: impl FnOnce() + Send + 'static) {
        let limit = match waits {
            Waits::Often => THREADS / 2,
            Waits::Rarely => THREADS - 1,
        };
        match self.occupied.fetch_add(1, SeqCst) < limit {
            true => request(),
            false => self.run_on_spare(Box::new(request)),
        }
        self.occupied.fetch_sub(1, SeqCst);
    }

    fn run_on_spare(&self, job: Job) {
        let spare = lock(&self.idle).pop();
        if let Some(spare) = spare {
            return spare.send(job).expect("an idle thread waits for a job");
        }
        let idle = Arc::downgrade(&self.idle);
        let thread = std::thread::Builder::new().name("fuse-spare".into());
        let started = thread.spawn(move || {
            job();
            while let Some(job) = wait_for_job(&idle) {
                job();
            }
        });
        if let Err(error) = started {
            tracing::error!(%error, "failed to start a thread for a request");
        }
    }
}

/// Returns `None` if enough threads are idle, or once the dispatcher is gone.
fn wait_for_job(idle: &Weak<Idle>) -> Option<Job> {
    let (sender, jobs) = sync_channel(1);
    {
        let idle = idle.upgrade()?;
        let mut idle = lock(&idle);
        if idle.len() == IDLE_MAX {
            return None;
        }
        idle.push(sender);
    }
    jobs.recv().ok()
}

#[cfg(test)]
mod tests {
    use std::thread;
    use std::time::{Duration, Instant};

    use super::*;

    #[test]
    fn requests_that_find_too_few_free_threads_reuse_a_spare_one() {
        let dispatcher = Dispatcher::default();
        let thread_of = |occupied, waits| {
            let (sender, id) = sync_channel(1);
            dispatcher.occupied.store(occupied, SeqCst);
            dispatcher.run(waits, move || sender.send(thread::current().id()).unwrap());
            id.recv().unwrap()
        };
        let (own, spare) = (thread::current().id(), thread_of(THREADS / 2, Waits::Often));
        assert_ne!(spare, own);
        assert_eq!(thread_of(THREADS / 2, Waits::Rarely), own);
        let start = Instant::now();
        while lock(&dispatcher.idle).is_empty() {
            assert!(start.elapsed() < Duration::from_secs(60));
            thread::yield_now();
        }
        assert_eq!(thread_of(THREADS - 1, Waits::Rarely), spare);
    }
}
