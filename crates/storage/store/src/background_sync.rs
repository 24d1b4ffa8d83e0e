//! Background syncs for a large file that is being written, so that the writer and the disk work
//! concurrently.
//!
//! A failed background sync is reported to the writer, at the latest by [`BackgroundSync::finish`].
//! The kernel reports a lost write only once, so a later successful sync proves nothing.
//!
//! The writer waits for a running sync but never for a queued one, because in a simulation the
//! writer and the worker share a thread.

use sqlrep_disk::{DiskError, File};
use sqlrep_env::{Actor, Executor, Lock, QueueFull};
use std::sync::Arc;

/// Number of bytes between two syncs. At most about twice this amount is unsynced, which bounds the
/// delay for other syncs on the same disk.
const STEP_BYTES: u64 = 32 << 20;

/// Schedules the background syncs of one file.
pub(crate) struct BackgroundSync {
    syncer: Arc<Syncer>,
    worker: Actor<Arc<Syncer>>,
    /// Bytes written since the last sync was requested.
    written_bytes: u64,
}

struct Syncer {
    file: Arc<dyn File>,
    /// The error of a background sync, until it is reported. The mutex is held during every sync.
    failure: Lock<Option<DiskError>>,
}

impl Syncer {
    fn sync(&self) {
        let mut failure = self.failure.lock();
        if failure.is_none() {
            *failure = self.file.sync().err();
        }
    }

    /// Waits for a running sync to finish, and returns any error that has not been reported yet.
    fn outcome(&self) -> Result<(), DiskError> {
        self.failure.lock().take().map_or(Ok(()), Err)
    }
}

impl BackgroundSync {
    pub(crate) fn new(file: Arc<dyn File>, executor: &dyn Executor) -> Self {
        let failure = Lock::default();
        let syncer = Arc::new(Syncer { file, failure });
        Self {
            worker: Actor::start(executor, "install-sync", 1, syncer.clone()),
            syncer,
            written_bytes: 0,
        }
    }

    /// Records that `bytes` more bytes were written, and requests a sync if one is due.
    pub(crate) fn record_write(&mut self, bytes: u64) -> Result<(), DiskError> {
        self.written_bytes += bytes;
        if self.written_bytes < STEP_BYTES {
            return Ok(());
        }
        self.written_bytes = 0;
        self.syncer.outcome()?;
        match self.worker.send(|syncer| syncer.sync()) {
            Ok(()) => Ok(()),
            Err(QueueFull) => self.finish(),
        }
    }

    /// Makes everything written so far durable.
    pub(crate) fn finish(&self) -> Result<(), DiskError> {
        self.syncer.sync();
        self.syncer.outcome()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sqlrep_disk::{Disk, Fault, OpenMode, Operation, SimulatedDisk};
    use sqlrep_env::{InlineExecutor, Wake, Worker};

    /// An executor that never runs its workers.
    struct Starved;

    impl Wake for Starved {
        fn wake(&self) {}
    }

    impl Executor for Starved {
        fn start(&self, _name: &'static str, _worker: Box<dyn Worker>) -> Arc<dyn Wake> {
            Arc::new(Self)
        }
    }

    fn background_sync(executor: &dyn Executor) -> (SimulatedDisk, BackgroundSync) {
        let disk = SimulatedDisk::new(1);
        let file = disk.open("file", OpenMode::New).unwrap();
        (disk, BackgroundSync::new(file, executor))
    }

    #[test]
    fn background_sync_error_is_reported_by_the_next_step_or_finish() {
        for is_last in [false, true] {
            let (disk, mut background) = background_sync(&InlineExecutor);
            disk.inject(Fault::io(1).only(Operation::Sync));
            background.record_write(STEP_BYTES).unwrap();
            assert_eq!(disk.injected(), 1);
            disk.heal();
            let result = match is_last {
                true => background.finish(),
                false => background.record_write(STEP_BYTES),
            };
            assert!(result.unwrap_err().is_final());
        }
    }

    #[test]
    fn writer_syncs_inline_when_the_worker_lags() {
        let (disk, mut background) = background_sync(&Starved);
        let syncs = [STEP_BYTES, STEP_BYTES - 1, 1].map(|bytes| {
            background.record_write(bytes).unwrap();
            disk.syncs()
        });
        assert_eq!(syncs, [0, 0, 1]);
    }
}
