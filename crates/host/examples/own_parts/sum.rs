//! A state machine that adds up numbers, and keeps its checkpoint in one file.

use bytes::Bytes;
use sqlrep_core::memory::{MemorySnapshot, MemoryState};
use sqlrep_core::{
    Applied, AppliedState, CheckpointStep, Committed, EncodeTable, EntryId, Epoch, EpochId,
    Interrupt, KeyTable, MachineError, NoInterrupt, Retry, Sealed, SnapshotKind, StateMachine,
    Step,
};
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The contents of the file: the sum, the last entry, the metadata and the idempotency keys.
type Stored = (u64, Option<EntryId>, Bytes, Bytes);

pub(crate) struct Sum {
    applied: MemoryState<u64>,
    durable: Mutex<(u64, AppliedState)>,
    /// The directory, whose lock orders checkpoints and installs.
    directory: Mutex<PathBuf>,
}

impl Sum {
    pub(crate) fn open(directory: &Path) -> io::Result<Self> {
        let (sum, id, side, keys): Stored = match fs::read(directory.join("sum")) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Stored::default(),
            contents => serde_json::from_slice(&contents?)?,
        };
        let encode: EncodeTable = Arc::new(move || Box::new([keys.clone()].into_iter()));
        let keys = KeyTable::new(Some(encode));
        let end = AppliedState { id, side, keys };
        let applied = MemoryState::default();
        applied.install(sum, end.clone());
        Ok(Self {
            applied,
            durable: Mutex::new((sum, end)),
            directory: Mutex::new(directory.to_owned()),
        })
    }

    pub(crate) fn value(&self) -> u64 {
        self.applied.state()
    }

    /// Replaces the file atomically, and only then reports its state as durable.
    fn save(&self, directory: &Path, sum: u64, end: AppliedState) -> io::Result<()> {
        let stored: Stored = (sum, end.id, end.side.clone(), end.keys.bytes());
        let new = directory.join("sum.new");
        fs::write(&new, serde_json::to_vec(&stored)?)?;
        File::open(&new)?.sync_all()?;
        fs::rename(new, directory.join("sum"))?;
        File::open(directory)?.sync_all()?;
        *lock(&self.durable) = (sum, end);
        Ok(())
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// After a failed write or sync, the node must stop.
fn fatal(error: io::Error) -> MachineError {
    MachineError::new(error, Retry::Useless).with_final(true)
}

fn encode(number: u64) -> Bytes {
    Bytes::copy_from_slice(&number.to_le_bytes())
}

fn decode(bytes: &[u8]) -> Result<u64, MachineError> {
    let number = bytes.try_into().map(u64::from_le_bytes);
    number.map_err(|error| MachineError::new(error, Retry::Useless))
}

/// The numbers that the leader has received since its last entry.
#[derive(Default)]
pub(crate) struct Batch(Vec<u8>);

impl Epoch for Batch {
    type Request = u64;
    type Reply = u64;

    fn run(&mut self, number: u64) -> Step<u64> {
        self.0.extend(encode(number));
        Step::Encoded
    }

    fn seal(&mut self) -> Option<Sealed> {
        let body = std::mem::take(&mut self.0);
        (!body.is_empty()).then(|| Sealed::whole(body.into()))
    }
}

impl StateMachine for Sum {
    type Request = u64;
    type Reply = u64;
    type Epoch = Batch;
    type Source = MemorySnapshot;
    type Sink = MemorySnapshot;

    fn encode_request(&self, number: &u64) -> Bytes {
        encode(*number)
    }

    fn decode_request(&self, bytes: &[u8]) -> Result<u64, MachineError> {
        decode(bytes)
    }

    fn encode_reply(&self, sum: &u64) -> Bytes {
        encode(*sum)
    }

    fn decode_reply(&self, bytes: &[u8]) -> Result<u64, MachineError> {
        decode(bytes)
    }

    fn lead(&self, _: EpochId) -> (Batch, Box<dyn Interrupt>) {
        (Batch::default(), Box::new(NoInterrupt))
    }

    fn prepare(&self, command: Committed<'_>) -> Result<Applied<u64>, MachineError> {
        let mut sum = self.value();
        let mut replies = Vec::new();
        for (position, number) in command.body.chunks(8).enumerate() {
            // A retry has been added already. Its client gets the reply of the first attempt.
            if command.skip.get(position) != Some(&true) {
                sum = sum.wrapping_add(decode(number)?);
            }
            replies.push(sum);
        }
        self.applied.prepare(sum);
        Ok(Applied::Replies(replies))
    }

    fn finish(&self, end: AppliedState) -> Result<(), MachineError> {
        self.applied.finish(end);
        Ok(())
    }

    fn applied(&self) -> AppliedState {
        self.applied.applied()
    }

    fn durable(&self) -> AppliedState {
        lock(&self.durable).1.clone()
    }

    fn checkpoint_step(&self, log: EntryId, _now: bool) -> Result<CheckpointStep, MachineError> {
        let directory = lock(&self.directory);
        if let Some((sum, end)) = self.applied.at(SnapshotKind::Newest)
            && end.id > self.durable().id
            && end.id <= Some(log)
        {
            self.save(&directory, sum, end).map_err(fatal)?;
        }
        Ok(CheckpointStep::Done(self.durable()))
    }

    fn snapshot(&self, kind: SnapshotKind) -> Result<Option<MemorySnapshot>, MachineError> {
        let state = match kind {
            SnapshotKind::Durable => Some(lock(&self.durable).clone()),
            SnapshotKind::Newest => self.applied.at(kind),
        };
        let state = state.filter(|(_, end)| end.id.is_some());
        Ok(state.map(|(sum, end)| MemorySnapshot {
            end,
            bytes: encode(sum).into(),
            sent: 0,
        }))
    }

    fn receive(&self, end: AppliedState) -> Result<MemorySnapshot, MachineError> {
        Ok(MemorySnapshot {
            end,
            ..MemorySnapshot::default()
        })
    }

    fn install(&self, sink: MemorySnapshot) -> Result<(), MachineError> {
        let sum = decode(&sink.bytes)?;
        let directory = lock(&self.directory);
        self.save(&directory, sum, sink.end.clone())
            .map_err(fatal)?;
        self.applied.install(sum, sink.end);
        Ok(())
    }
}
