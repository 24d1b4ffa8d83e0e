//! Writes that wait in a protocol's queue, which submits them in batches until they have a result.
//!
//! Invariant: a write becomes [`Progress::Canceled`] only if no attempt can execute it, and only
//! that state keeps it from being submitted again.

use super::running::{Progress, Running, Tracker};
use super::texts::Texts;
use sqlrep_core::{Cancellation, DatabaseId, IdempotencyKey, WriteError};
use sqlrep_env::Lock;
use sqlrep_service::Response;
use sqlrep_service::monitor::{ActivityKind, Caller};
use sqlrep_sql::Request;
use std::sync::{Arc, MutexGuard};

/// Lists a queued write until it has a result, or until it is dropped.
pub struct QueuedWrite {
    tracker: Arc<Tracker>,
    running: Arc<Running>,
}

impl QueuedWrite {
    pub fn new(tracker: &Arc<Tracker>, request: &Request, caller: Caller) -> Arc<Self> {
        let mut write = tracker.describe(ActivityKind::Write, None, Texts::of(request), caller);
        write.queued = Some(Lock::new(Progress::Waiting));
        Arc::new(Self {
            running: tracker.insert(write),
            tracker: tracker.clone(),
        })
    }

    fn progress(&self) -> MutexGuard<'_, Progress> {
        let progress = self.running.queued.as_ref();
        progress.expect("a queued write has a progress").lock()
    }

    pub fn cancellation(&self) -> Cancellation {
        self.running.cancellation.clone()
    }

    /// Records that the write is being submitted. Returns false if it was canceled instead.
    pub fn begin_attempt(&self, key: &IdempotencyKey, database: DatabaseId) -> bool {
        self.running.cancellation.name_after(key, database);
        let mut progress = self.progress();
        if *progress == Progress::Waiting {
            *progress = Progress::Submitted;
        }
        *progress != Progress::Canceled
    }

    /// Records the result of an attempt, or `None` if the attempt didn't get as far as this write.
    pub fn end_attempt(&self, result: Option<&mut Result<Response, WriteError>>) {
        let mut progress = self.progress();
        if *progress == Progress::Submitted {
            *progress = Progress::Waiting;
        }
        let tracked = || self.tracker.resume(self.running.clone());
        match result {
            None => {}
            // If the leader's response was lost, the queue would report an unknown outcome.
            Some(Err(error)) if *progress == Progress::Canceled => {
                *error = Cancellation::withdrawn();
            }
            Some(Err(error)) if *error == Cancellation::withdrawn() => {
                tracked().failed(*progress == Progress::Waiting);
            }
            Some(Err(error)) if error.is_rejection() => {}
            Some(Err(_)) => *progress = Progress::InDoubt,
            // The request matters only before rules version 5, whose retries are then not listed.
            Some(Ok(done)) if done.reply.is_not_started(&Request::default()) => {}
            Some(Ok(done)) => {
                tracked().written(Ok(done));
            }
        }
    }
}

impl Drop for QueuedWrite {
    fn drop(&mut self) {
        self.tracker.resume(self.running.clone()).failed(false);
    }
}

impl Tracker {
    /// Cancels `write` if it is a queued write whose progress is `expected`.
    pub fn cancel_queued(&self, write: &Arc<Running>, expected: Progress) {
        let Some(mut progress) = write.queued.as_ref().map(Lock::lock) else {
            return;
        };
        if *progress == expected && write.ended.get().is_none() {
            *progress = Progress::Canceled;
            self.resume(write.clone()).failed(true);
        }
    }
}
