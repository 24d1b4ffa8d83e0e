//! An executor without threads: a worker's turn runs inside `wake`, on the caller's thread.
//!
//! It is meant for unit tests, and for workers whose turns are too short to justify two context
//! switches. Turns of one worker never overlap. If a wake arrives during a turn, the thread that is
//! running that turn runs another one.

use crate::{Executor, Turn, Wake, Worker};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

/// Runs a worker's turn inside `wake`. It has no timers, so `Turn::After` waits for the next wake.
pub struct InlineExecutor;

struct Inline {
    /// `None` once the worker has stopped.
    worker: Mutex<Option<Box<dyn Worker>>>,
    pending: AtomicBool,
}

impl Executor for InlineExecutor {
    fn start(&self, _name: &'static str, worker: Box<dyn Worker>) -> Arc<dyn Wake> {
        Arc::new(Inline {
            worker: Mutex::new(Some(worker)),
            pending: AtomicBool::new(false),
        })
    }
}

impl Wake for Inline {
    fn wake(&self) {
        self.pending.store(true, Ordering::Release);
        while self.pending.load(Ordering::Acquire) {
            // The lock is held if a turn is running. The loop around that turn will see `pending`.
            let Ok(mut worker) = self.worker.try_lock() else {
                return;
            };
            self.pending.store(false, Ordering::Release);
            let Some(running) = worker.as_mut() else {
                return;
            };
            match running.turn() {
                Turn::Again => self.pending.store(true, Ordering::Release),
                Turn::Idle | Turn::After(_) => {}
                Turn::Stop => *worker = None,
            }
        }
    }
}

/// An executor that never runs its worker, so that the worker's queue fills up.
#[cfg(test)]
pub(crate) struct StalledExecutor;

#[cfg(test)]
impl Wake for StalledExecutor {
    fn wake(&self) {}
}

#[cfg(test)]
impl Executor for StalledExecutor {
    fn start(&self, _name: &'static str, _worker: Box<dyn Worker>) -> Arc<dyn Wake> {
        Arc::new(Self)
    }
}
