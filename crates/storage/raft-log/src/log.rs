//! The public [`RaftLog`] handle. Calls from any thread update the in-memory state, and three
//! workers perform the I/O.

use crate::allocator::Allocator;
use crate::buffer::{Found, LogBuffer, OnFailure, Read, Rejected};
use crate::reader::{self, Reader};
use crate::recover::recover;
use crate::shared::Closing;
use crate::shared::Shared;
use crate::shared::Wakes;
use crate::writer::Writer;
use crate::zeroing::ZerosAhead;
use crate::{LogError, LogIdentity, Options, Stats};
use sqlrep_core::{Done, Entry, EntryId, LogIndex, LogState, LogStore, StorageError, Vote};
use sqlrep_disk::Disk;
use sqlrep_env::{Env, Latency, LatencyCounts, Lock};
use std::fmt;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

/// Maximum number of reads queued for the reader. Beyond this, a caller reads on its own thread.
const READS_MAX: usize = 1024;

/// The durable Raft log of one node. Dropping it stops the workers once the queued operations are
/// done.
pub struct RaftLog {
    shared: Arc<Shared>,
    identity: LogIdentity,
}

impl RaftLog {
    /// Opens or creates the log in the directory `log` of `disk`, and removes a torn tail.
    ///
    /// # Errors
    ///
    /// Fails on a disk error, if the log is corrupt or incomplete, if it belongs to another node or
    /// has an unsupported format, or if its vote is lost.
    pub fn open(
        disk: Arc<dyn Disk>,
        env: &Env,
        options: Options,
        identity: LogIdentity,
    ) -> Result<Arc<Self>, LogError> {
        options.check()?;
        let recovered = recover(&*disk, identity, &options)?;
        let (buffer, end, votes) = LogBuffer::new(options, recovered);
        let shared = Arc::new(Shared {
            buffer: Lock::new(buffer),
            wakes: OnceLock::new(),
            closing: Lock::new(Closing {
                writing: 2,
                closed: None,
            }),
            syncs: Latency::default(),
        });
        let writer = Writer {
            shared: shared.clone(),
            clock: env.clock.clone(),
            identity,
            votes,
            end,
            zeros: ZerosAhead::default(),
            batch_bytes_max: options.batch_bytes_max,
        };
        let files = Allocator {
            shared: shared.clone(),
            disk,
            identity,
        };
        let reader = Reader {
            shared: shared.clone(),
            identity,
        };
        let wakes = Wakes {
            writer: env.executor.start("log-writer", Box::new(writer)),
            files: env.executor.start("log-files", Box::new(files)),
            reader: env.executor.start("log-reader", Box::new(reader)),
        };
        if shared.wakes.set(wakes).is_err() {
            unreachable!("the wakers are set only once");
        }
        shared.wake_allocator();
        Ok(Arc::new(Self { shared, identity }))
    }

    /// Returns the error if the log has failed permanently. The process must then stop.
    #[must_use]
    pub fn failed(&self) -> Option<StorageError> {
        self.shared.buffer().failed.clone()
    }

    /// Registers a callback for a permanent failure of the log. If the log has already failed, the
    /// callback is called immediately.
    pub fn on_failure(&self, callback: Box<dyn FnOnce(&StorageError) + Send>) {
        let failed = {
            let mut buffer = self.shared.buffer();
            let failed = buffer.failed.clone();
            if failed.is_none() {
                let callback: OnFailure = callback;
                buffer.on_failure.push(callback);
                return;
            }
            failed
        };
        if let Some(error) = failed {
            callback(&error);
        }
    }

    /// Returns statistics for monitoring.
    #[must_use]
    pub fn stats(&self) -> Stats {
        let buffer = self.shared.buffer();
        Stats {
            segments: buffer.files.len() as u64,
            file_bytes: buffer.files.values().map(|ready| ready.bytes).sum(),
            queued: buffer.queue.len() as u64,
            ..buffer.stats
        }
    }

    /// Returns the latency histogram of batch syncs.
    #[must_use]
    pub fn sync_times(&self) -> LatencyCounts {
        self.shared.syncs.read()
    }

    /// Stops the log once the queued operations are done, and calls `closed` when no worker
    /// modifies the directory any more. Later operations fail.
    pub fn close(&self, closed: Box<dyn FnOnce() + Send>) {
        let now = {
            let mut closing = self.shared.closing();
            if closing.writing == 0 {
                Some(closed)
            } else {
                closing.closed = Some(closed);
                None
            }
        };
        if let Some(closed) = now {
            return closed();
        }
        self.stop();
    }

    fn stop(&self) {
        {
            let mut buffer = self.shared.buffer();
            buffer.flush_mark();
            buffer.closing = true;
        }
        self.shared.wake_writer();
    }

    /// Applies a change under the lock, then wakes the writer. The callback of a rejected change is
    /// called outside the lock.
    fn change(&self, done: Done<()>, change: impl FnOnce(&mut LogBuffer, Done<()>) -> Submission) {
        let changed = {
            let mut buffer = self.shared.buffer();
            match buffer.rejection() {
                Some(error) => Submission::Rejected(Rejected { done, error }),
                None => change(&mut buffer, done),
            }
        };
        match changed {
            Submission::Queued => self.shared.wake_writer(),
            Submission::Nothing(done) => done(Ok(())),
            Submission::Rejected(Rejected { done, error }) => {
                self.shared.wake_allocator();
                done(Err(error));
            }
        }
    }
}

/// The outcome of submitting a change.
enum Submission {
    Queued,
    Nothing(Done<()>),
    Rejected(Rejected),
}

impl From<Result<(), Rejected>> for Submission {
    fn from(result: Result<(), Rejected>) -> Self {
        result.map_or_else(Self::Rejected, |()| Self::Queued)
    }
}

impl Drop for RaftLog {
    fn drop(&mut self) {
        self.stop();
    }
}

impl fmt::Debug for RaftLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RaftLog")
            .field("identity", &self.identity)
            .finish_non_exhaustive()
    }
}

impl LogStore for RaftLog {
    fn bytes_behind(&self, index: Option<LogIndex>) -> u64 {
        self.shared.buffer().bytes_behind(index)
    }

    fn state(&self) -> LogState {
        self.shared.buffer().state()
    }

    fn read(&self, range: Range<LogIndex>, bytes_max: usize, done: Done<Vec<Entry>>) {
        let mut buffer = self.shared.buffer();
        let found = match buffer.failed.clone() {
            Some(error) => Err(error),
            None => buffer.find(range, bytes_max),
        };
        // Every arm releases the lock first, because `done` may call the log.
        match found {
            Ok(Found::Files(entries)) if buffer.reads.len() < READS_MAX && !buffer.closing => {
                buffer.reads.push_back(Read { entries, done });
                drop(buffer);
                self.shared.wake(|wakes| &wakes.reader);
            }
            Ok(Found::Files(entries)) => {
                drop(buffer);
                reader::serve(&self.shared, self.identity, Read { entries, done });
            }
            Ok(Found::Memory(entries)) => {
                drop(buffer);
                done(Ok(entries));
            }
            Err(error) => {
                drop(buffer);
                done(Err(error));
            }
        }
    }

    fn append(&self, entries: Vec<Entry>, done: Done<()>) {
        self.change(done, |buffer, done| {
            if entries.is_empty() {
                return Submission::Nothing(done);
            }
            buffer.append(entries, done).into()
        });
    }

    fn save_vote(&self, vote: Vote, done: Done<()>) {
        self.change(done, |buffer, done| {
            buffer.save_vote(vote, done);
            Submission::Queued
        });
    }

    fn truncate_after(&self, last: Option<EntryId>, done: Done<()>) {
        self.change(done, |buffer, done| buffer.truncate(last, done).into());
    }

    fn purge(&self, upto: EntryId, done: Done<()>) {
        self.change(done, |buffer, done| match buffer.purge(upto, done) {
            Ok(None) => Submission::Queued,
            Ok(Some(done)) => Submission::Nothing(done),
            Err(rejected) => Submission::Rejected(rejected),
        });
    }

    fn save_committed(&self, committed: Option<EntryId>) {
        self.shared.buffer().save_committed(committed);
    }

    fn set_floor(&self, floor: Option<LogIndex>) {
        self.shared.buffer().set_floor(floor);
    }

    fn durable(&self) -> Option<EntryId> {
        self.shared.buffer().durable()
    }

    fn is_syncing(&self) -> bool {
        let buffer = self.shared.buffer();
        buffer.writing || !buffer.queue.is_empty()
    }

    /// Returns whether the current segment is half full and the next one can't be allocated. If so,
    /// the allocation is retried.
    fn is_full(&self) -> bool {
        let full = self.shared.buffer().is_full();
        if full {
            self.shared.wake_allocator();
        }
        full
    }

    fn has_room(&self, bytes: u64) -> bool {
        !self.is_full() && self.fits(bytes)
    }

    fn probe(&self, done: Done<()>) {
        self.change(done, |buffer, done| buffer.probe(done).into());
    }

    fn fits(&self, bytes: u64) -> bool {
        self.shared.buffer().has_room(bytes)
    }
}
