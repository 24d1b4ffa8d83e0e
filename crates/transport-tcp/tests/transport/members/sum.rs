//! A minimal state machine for tests, which sums numbers.

use bytes::Bytes;
use sqlrep_core::memory::{MemorySnapshot, MemoryState};
use sqlrep_core::{
    Applied, AppliedState, CheckpointStep, Committed, EntryId, Epoch, EpochId, Interrupt,
    MachineError, NoInterrupt, Retry, Sealed, SnapshotKind, StateMachine, Step,
};
use std::io;

/// A state machine that stores numbers in log order. Each request adds a number, and its reply is
/// the new sum.
#[derive(Default)]
pub(crate) struct Sum(MemoryState<Vec<u64>>);

impl Sum {
    pub(crate) fn numbers(&self) -> Vec<u64> {
        self.0.state()
    }
}

fn malformed() -> MachineError {
    MachineError::new(io::Error::from(io::ErrorKind::InvalidData), Retry::Useless)
}

fn number(bytes: &[u8]) -> Result<u64, MachineError> {
    let bytes = bytes.try_into().map_err(|_| malformed())?;
    Ok(u64::from_le_bytes(bytes))
}

fn bytes(number: u64) -> Bytes {
    Bytes::copy_from_slice(&number.to_le_bytes())
}

/// The leader's epoch, which batches numbers into an entry.
pub(crate) struct SumEpoch(Vec<u8>);

impl Epoch for SumEpoch {
    type Request = u64;
    type Reply = u64;

    fn run(&mut self, request: u64) -> Step<u64> {
        self.0.extend(request.to_le_bytes());
        Step::Encoded
    }

    fn seal(&mut self) -> Option<Sealed> {
        let numbers = std::mem::take(&mut self.0);
        (!numbers.is_empty()).then(|| Sealed::whole(numbers.into()))
    }
}

impl StateMachine for Sum {
    type Request = u64;
    type Reply = u64;
    type Epoch = SumEpoch;
    type Source = MemorySnapshot;
    type Sink = MemorySnapshot;

    fn encode_request(&self, request: &u64) -> Bytes {
        bytes(*request)
    }

    fn decode_request(&self, bytes: &[u8]) -> Result<u64, MachineError> {
        number(bytes)
    }

    fn encode_reply(&self, reply: &u64) -> Bytes {
        bytes(*reply)
    }

    fn decode_reply(&self, bytes: &[u8]) -> Result<u64, MachineError> {
        number(bytes)
    }

    fn lead(&self, _id: EpochId) -> (SumEpoch, Box<dyn Interrupt>) {
        (SumEpoch(Vec::new()), Box::new(NoInterrupt))
    }

    fn prepare(&self, command: Committed<'_>) -> Result<Applied<u64>, MachineError> {
        let (mut numbers, mut replies) = (self.0.state(), Vec::new());
        for bytes in command.body.chunks(8) {
            numbers.push(number(bytes)?);
            replies.push(numbers.iter().sum());
        }
        self.0.prepare(numbers);
        Ok(Applied::Replies(replies))
    }

    fn finish(&self, end: AppliedState) -> Result<(), MachineError> {
        self.0.finish(end);
        Ok(())
    }

    fn applied(&self) -> AppliedState {
        self.0.applied()
    }

    fn durable(&self) -> AppliedState {
        self.0.durable()
    }

    fn checkpoint_step(&self, log: EntryId, _now: bool) -> Result<CheckpointStep, MachineError> {
        Ok(CheckpointStep::Done(self.0.checkpoint(log)))
    }

    fn snapshot(&self, which: SnapshotKind) -> Result<Option<MemorySnapshot>, MachineError> {
        let whole = |(numbers, end): (Vec<u64>, AppliedState)| {
            let numbers = numbers.iter();
            let bytes = numbers.flat_map(|number| number.to_le_bytes()).collect();
            MemorySnapshot {
                end,
                bytes,
                ..MemorySnapshot::default()
            }
        };
        Ok(self.0.at(which).map(whole))
    }

    fn receive(&self, end: AppliedState) -> Result<MemorySnapshot, MachineError> {
        let bytes = Vec::new();
        Ok(MemorySnapshot {
            end,
            bytes,
            ..MemorySnapshot::default()
        })
    }

    fn install(&self, sink: MemorySnapshot) -> Result<(), MachineError> {
        let numbers = sink.bytes.chunks(8).map(number);
        self.0.install(numbers.collect::<Result<_, _>>()?, sink.end);
        Ok(())
    }
}
