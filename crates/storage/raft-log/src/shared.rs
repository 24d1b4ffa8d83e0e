//! The state that a log shares with its writer, reader and allocator.

use crate::buffer::LogBuffer;
use sqlrep_core::StorageError;
use sqlrep_env::{Latency, Lock, Wake};
use std::sync::{Arc, MutexGuard, OnceLock};

/// The state shared between callers and workers.
pub(crate) struct Shared {
    pub(crate) buffer: Lock<LogBuffer>,
    pub(crate) wakes: OnceLock<Wakes>,
    pub(crate) closing: Lock<Closing>,
    /// Latency histogram of batch syncs.
    pub(crate) syncs: Latency,
}

impl Shared {
    pub(crate) fn buffer(&self) -> MutexGuard<'_, LogBuffer> {
        self.buffer.lock()
    }

    pub(crate) fn wake(&self, which: impl FnOnce(&Wakes) -> &Arc<dyn Wake>) {
        if let Some(wakes) = self.wakes.get() {
            which(wakes).wake();
        }
    }

    pub(crate) fn wake_writer(&self) {
        self.wake(|wakes| &wakes.writer);
    }

    pub(crate) fn wake_allocator(&self) {
        self.wake(|wakes| &wakes.files);
    }

    /// Marks the log as permanently failed. Only the first failure is recorded.
    pub(crate) fn fail(&self, error: StorageError) {
        let callback = {
            let mut buffer = self.buffer();
            if buffer.failed.is_some() {
                return;
            }
            buffer.failed = Some(error.clone());
            std::mem::take(&mut buffer.on_failure)
        };
        for callback in callback {
            callback(&error);
        }
        self.wake_writer();
    }

    pub(crate) fn closing(&self) -> MutexGuard<'_, Closing> {
        self.closing.lock()
    }

    /// Records that the writer has stopped, and wakes the other workers so that they stop too.
    pub(crate) fn writer_stopped(&self) {
        self.wake_allocator();
        self.wake(|wakes| &wakes.reader);
        self.stopped();
    }

    /// Records that a worker that modifies the directory has stopped. Once all such workers have
    /// stopped, the directory can be reopened.
    pub(crate) fn stopped(&self) {
        let closed = {
            let mut closing = self.closing();
            closing.writing -= 1;
            match closing.writing {
                0 => closing.closed.take(),
                _ => None,
            }
        };
        if let Some(closed) = closed {
            closed();
        }
    }
}

/// The shutdown state of the log.
pub(crate) struct Closing {
    /// Number of running workers that modify the log's directory: the writer and the segment
    /// allocator.
    pub(crate) writing: usize,
    pub(crate) closed: Option<Closed>,
}

pub(crate) struct Wakes {
    pub(crate) writer: Arc<dyn Wake>,
    pub(crate) files: Arc<dyn Wake>,
    pub(crate) reader: Arc<dyn Wake>,
}

/// A callback that is called once the log has stopped.
pub(crate) type Closed = Box<dyn FnOnce() + Send>;
