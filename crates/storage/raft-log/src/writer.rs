//! The worker that writes frames and votes. It drains the queue into a batch, issues one write and
//! one sync, and then calls all callbacks.
//!
//! Invariants:
//!
//! 1. Batch n+1 is written only after the sync of batch n has returned (safety rule 13: torn
//!    tails).
//! 2. A batch never spans segments.
//! 3. A segment is sealed, in a separate batch, only once the next segment exists.
//! 4. After a failure nothing more is written, and every operation fails with that error.

use crate::buffer::{LogBuffer, Op, OpKind};
use crate::frame::{Batch, Record, Seed};
use crate::recover::{End, SegmentFile};
use crate::segment::HEADER_BYTES;
use crate::shared::Shared;
use crate::vote::VoteFile;
use crate::zeroing::{Space, ZerosAhead};
use crate::{LogError, LogIdentity};
use sqlrep_core::{StorageError, Vote};
use sqlrep_env::{Clock, Turn, Worker};
use std::sync::Arc;
use std::time::Duration;

pub(crate) struct Writer {
    pub(crate) shared: Arc<Shared>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) identity: LogIdentity,
    pub(crate) votes: VoteFile,
    pub(crate) end: End,
    pub(crate) zeros: ZerosAhead,
    pub(crate) batch_bytes_max: usize,
}

/// The writer's next action.
enum Work {
    Nothing,
    /// The next segment hasn't been allocated yet.
    Blocked,
    Stop(Vec<Op>),
    Fail(StorageError, Vec<Op>),
    Vote(Vote, Op),
    Seal(SegmentFile),
    Batch(SegmentFile, Vec<Op>),
}

/// The result of a write. An error includes the operations that must be failed.
type Done = Result<(), (LogError, Vec<Op>)>;

impl Worker for Writer {
    fn turn(&mut self) -> Turn {
        let work = self.next_work();
        let done = match work {
            Work::Nothing => return Turn::Idle,
            Work::Blocked => {
                self.shared.wake_allocator();
                return Turn::Idle;
            }
            Work::Stop(ops) => {
                complete_all(ops, &Err(LogError::Closed.into()));
                self.shared.writer_stopped();
                return Turn::Stop;
            }
            Work::Fail(error, ops) => {
                complete_all(ops, &Err(error));
                return Turn::Again;
            }
            Work::Vote(vote, op) => self.vote(vote, op),
            Work::Seal(ready) => self.seal(&ready),
            Work::Batch(ready, ops) => self.batch(&ready, ops),
        };
        if let Err((error, ops)) = done {
            // Any error in a preallocated segment is fatal, even a full disk. Mark the log as
            // failed before the callbacks run, so that none of them sees a working log.
            let source = Arc::new(error);
            let error = StorageError::Failed { source };
            self.shared.fail(error.clone());
            complete_all(ops, &Err(error));
        }
        Turn::Again
    }
}

impl Writer {
    fn next_work(&self) -> Work {
        let mut buffer = self.shared.buffer();
        let work = self.choose(&mut buffer);
        buffer.writing = matches!(work, Work::Vote(..) | Work::Seal(_) | Work::Batch(..));
        work
    }

    fn choose(&self, buffer: &mut LogBuffer) -> Work {
        if let Some(error) = buffer.failed.clone().filter(|_| !buffer.queue.is_empty()) {
            return Work::Fail(error, buffer.drain());
        }
        let Some(op) = buffer.queue.front() else {
            return if buffer.closing {
                Work::Stop(Vec::new())
            } else {
                Work::Nothing
            };
        };
        if let OpKind::Vote(vote) = op.kind {
            let op = buffer
                .queue
                .pop_front()
                .expect("the queue was just found to have an operation");
            return Work::Vote(vote, op);
        }
        let ready = buffer.files.get(&op.segment).cloned();
        let Some(ready) = ready.filter(|ready| op.offset + op.bytes <= ready.bytes) else {
            return if buffer.closing {
                Work::Stop(buffer.drain())
            } else {
                Work::Blocked
            };
        };
        if op.segment == self.end.segment {
            let ops = self.take_batch(buffer, ready.bytes);
            return Work::Batch(ready, ops);
        }
        Work::Seal(buffer.files[&self.end.segment].clone())
    }

    /// Takes the operations for the next batch from the queue. It always takes at least one.
    fn take_batch(&self, buffer: &mut LogBuffer, segment_bytes: u64) -> Vec<Op> {
        let (mut ops, mut bytes) = (Vec::new(), 0);
        while let Some(op) = buffer.queue.front() {
            let fits = op.segment == self.end.segment && op.offset + op.bytes <= segment_bytes;
            let vote = matches!(op.kind, OpKind::Vote(_));
            if !fits || vote || bytes >= self.batch_bytes_max as u64 {
                break;
            }
            bytes += op.bytes;
            ops.extend(buffer.queue.pop_front());
        }
        ops
    }

    fn open_batch(&self) -> Batch {
        let seed = Seed::new(self.identity, self.end.segment);
        let End {
            offset,
            batch,
            chain,
            ..
        } = self.end;
        Batch::new(seed, batch + 1, offset, chain)
    }

    fn batch(&mut self, ready: &SegmentFile, ops: Vec<Op>) -> Done {
        let mut batch = self.open_batch();
        for op in &ops {
            assert_eq!(
                batch.end(),
                op.offset,
                "queued operations must be contiguous"
            );
            match &op.kind {
                OpKind::Entries(entries) => {
                    entries.iter().for_each(|entry| batch.push_entry(entry))
                }
                OpKind::Record(record) => batch.push(record),
                OpKind::Vote(_) => unreachable!("a batch never contains a vote"),
            }
        }
        match self.write(ready, batch) {
            Ok(()) => {
                self.complete(ops);
                Ok(())
            }
            Err(error) => Err((error, ops)),
        }
    }

    /// Seals the current segment. The next segment must already exist.
    fn seal(&mut self, ready: &SegmentFile) -> Done {
        let mut batch = self.open_batch();
        batch.push(&Record::Seal);
        self.write(ready, batch)
            .map_err(|error| (error, Vec::new()))?;
        self.end.segment += 1;
        self.end.offset = HEADER_BYTES;
        self.zeros = ZerosAhead::default();
        Ok(())
    }

    /// Writes and syncs one batch.
    fn write(&mut self, ready: &SegmentFile, batch: Batch) -> Result<(), LogError> {
        let end = batch.end();
        let (mut bytes, chain) = batch.finish();
        let frame_bytes = bytes.len() as u64;
        if ready.space == Space::Reserved {
            let zeros = self.zeros.after(self.end.offset..end, ready.bytes);
            let zeros = usize::try_from(zeros).expect("at most 1 MiB of zeros is written");
            bytes.resize(bytes.len() + zeros, 0);
        }
        ready.file.write_at(self.end.offset, &bytes)?;
        let began = self.clock.now();
        ready.file.sync()?;
        let took = self.clock.now().since(began);
        self.end = End {
            segment: self.end.segment,
            offset: end,
            batch: self.end.batch + 1,
            chain,
        };
        self.record_stats(frame_bytes, took);
        Ok(())
    }

    fn record_stats(&self, bytes: u64, took: Duration) {
        let mut buffer = self.shared.buffer();
        buffer.synced_segment = self.end.segment;
        buffer.stats.batches += 1;
        buffer.stats.syncs += 1;
        buffer.stats.bytes_written += bytes;
        buffer.stats.last_sync = took;
        drop(buffer);
        self.shared.syncs.observe(took);
    }

    fn vote(&mut self, vote: Vote, op: Op) -> Done {
        match self.votes.record(vote) {
            Ok(()) => {
                self.shared.buffer().stats.syncs += 2;
                self.complete(vec![op]);
                Ok(())
            }
            Err(error) => Err((error, vec![op])),
        }
    }

    fn complete(&self, ops: Vec<Op>) {
        let files = {
            let mut buffer = self.shared.buffer();
            buffer.complete(&ops);
            buffer.has_file_work()
        };
        complete_all(ops, &Ok(()));
        if files {
            self.shared.wake_allocator();
        }
    }
}

fn complete_all(ops: Vec<Op>, result: &Result<(), StorageError>) {
    for done in ops.into_iter().filter_map(|op| op.done) {
        done(result.clone());
    }
}
