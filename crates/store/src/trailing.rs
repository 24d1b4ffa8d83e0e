//! Syncs that trail the writes of a large file, so that its writer and the disk work at the same time.
//!
//! Promise: a sync that fails on the worker is told to the writer, by [`Trailing::finish`] at the latest. The machine tells a lost write
//! only once, so a later sync that succeeds proves nothing.
//!
//! The writer waits for a sync that runs, never for one that is queued: in a simulation both have the same thread.

use sqlrep_disk::{DiskError, File};
use sqlrep_env::{Actor, Executor, QueueFull};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Bytes between two syncs; about twice as many are unsynced at most. Other syncs of the same disk may wait behind them.
const STEP_BYTES: u64 = 32 << 20;

/// The syncs of one file.
pub(crate) struct Trailing {
    syncer: Arc<Syncer>,
    worker: Actor<Arc<Syncer>>,
    /// Written since a sync was last asked for.
    written_bytes: u64,
}

struct Syncer {
    file: Arc<dyn File>,
    /// Of a sync on the worker, until it is told. Locked during every sync.
    failure: Mutex<Option<DiskError>>,
}

impl Syncer {
    fn turn(&self) -> MutexGuard<'_, Option<DiskError>> {
        self.failure.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn sync(&self) {
        let mut failure = self.turn();
        if failure.is_none() {
            *failure = self.file.sync().err();
        }
    }

    /// Waits for the sync that runs, if one does.
    fn outcome(&self) -> Result<(), DiskError> {
        self.turn().take().map_or(Ok(()), Err)
    }
}

impl Trailing {
    pub(crate) fn new(file: Arc<dyn File>, executor: &dyn Executor) -> Self {
        let failure = Mutex::default();
        let syncer = Arc::new(Syncer { file, failure });
        Self {
            worker: Actor::start(executor, "install-sync", 1, syncer.clone()),
            syncer,
            written_bytes: 0,
        }
    }

    /// So many more bytes were written.
    pub(crate) fn wrote(&mut self, bytes: u64) -> Result<(), DiskError> {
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

    /// Makes all that was written durable.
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

    /// Its workers never get a turn.
    struct Starved;

    impl Wake for Starved {
        fn wake(&self) {}
    }

    impl Executor for Starved {
        fn start(&self, _name: &'static str, _worker: Box<dyn Worker>) -> Arc<dyn Wake> {
            Arc::new(Self)
        }
    }

    fn trailing(executor: &dyn Executor) -> (SimulatedDisk, Trailing) {
        let disk = SimulatedDisk::new(1);
        let file = disk.open("file", OpenMode::New).unwrap();
        (disk, Trailing::new(file, executor))
    }

    #[test]
    fn a_sync_that_failed_on_the_worker_is_told_by_the_next_step_or_the_end() {
        for is_last in [false, true] {
            let (disk, mut trailing) = trailing(&InlineExecutor);
            disk.inject(Fault::io(1).only(Operation::Sync));
            trailing.wrote(STEP_BYTES).unwrap();
            assert_eq!(disk.injected(), 1);
            disk.heal();
            let told = match is_last {
                true => trailing.finish(),
                false => trailing.wrote(STEP_BYTES),
            };
            assert!(told.unwrap_err().is_final());
        }
    }

    #[test]
    fn a_writer_whose_worker_lags_syncs_by_itself() {
        let (disk, mut trailing) = trailing(&Starved);
        let syncs = [STEP_BYTES, STEP_BYTES - 1, 1].map(|bytes| {
            trailing.wrote(bytes).unwrap();
            disk.syncs()
        });
        assert_eq!(syncs, [0, 0, 1]);
    }
}
