//! A replicated counter on three members in one process, with an in-memory log and network.
//!
//! Run it with `cargo run -p sqlrep-core --example counter`.

use bytes::Bytes;
use sqlrep_core::memory::{MemoryNetwork, MemorySnapshot, MemoryState};
use sqlrep_core::{
    Applied, AppliedState, CheckpointStep, Committed, EntryId, Epoch, EpochId, Interrupt,
    MachineError, Member, NoInterrupt, NodeId, Peer, ReadBound, ReadLevel, Retry, Route, Sealed,
    SnapshotKind, StateMachine, Step,
};
use std::collections::BTreeMap;
use std::error::Error;
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// The replicated state machine.
#[derive(Default)]
struct Counter(MemoryState<u64>);

/// Decodes a number from a log entry, a peer message or a snapshot.
fn number(bytes: &[u8]) -> Result<u64, MachineError> {
    let malformed = |_| {
        let what = io::Error::new(
            io::ErrorKind::InvalidData,
            "expected a number of eight bytes",
        );
        MachineError::new(what, Retry::Useless)
    };
    let eight = <[u8; 8]>::try_from(bytes);
    eight.map(u64::from_le_bytes).map_err(malformed)
}

fn bytes(number: u64) -> Bytes {
    Bytes::copy_from_slice(&number.to_le_bytes())
}

/// The leader's epoch, which buffers the increments received since the last entry.
#[derive(Default)]
struct CounterEpoch(Vec<u64>);

impl Epoch for CounterEpoch {
    type Request = u64;
    type Reply = u64;

    fn run(&mut self, request: u64) -> Step<u64> {
        self.0.push(request);
        Step::Encoded
    }

    fn seal(&mut self) -> Option<Sealed> {
        let numbers = std::mem::take(&mut self.0).into_iter();
        let body: Vec<u8> = numbers.flat_map(u64::to_le_bytes).collect();
        (!body.is_empty()).then(|| Sealed::whole(body.into()))
    }
}

impl StateMachine for Counter {
    type Request = u64;
    type Reply = u64;
    type Epoch = CounterEpoch;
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
    fn lead(&self, _epoch: EpochId) -> (CounterEpoch, Box<dyn Interrupt>) {
        (CounterEpoch::default(), Box::new(NoInterrupt))
    }
    fn prepare(&self, command: Committed<'_>) -> Result<Applied<u64>, MachineError> {
        let (mut value, mut replies) = (self.0.state(), Vec::new());
        for (at, request) in command.body.chunks(8).enumerate() {
            // A retry has been counted already. Its client gets the reply of the first attempt.
            if command.skip.get(at) != Some(&true) {
                value = value.wrapping_add(number(request)?);
            }
            replies.push(value);
        }
        self.0.prepare(value);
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
    fn snapshot(&self, kind: SnapshotKind) -> Result<Option<MemorySnapshot>, MachineError> {
        let snapshot = |(value, end)| MemorySnapshot {
            end,
            bytes: bytes(value).into(),
            sent: 0,
        };
        Ok(self.0.at(kind).map(snapshot))
    }
    fn receive(&self, end: AppliedState) -> Result<MemorySnapshot, MachineError> {
        Ok(MemorySnapshot {
            end,
            ..MemorySnapshot::default()
        })
    }
    fn install(&self, sink: MemorySnapshot) -> Result<(), MachineError> {
        self.0.install(number(&sink.bytes)?, sink.end);
        Ok(())
    }
}

/// Increments the counter once through each of three members, and reads the value from the last
/// member.
async fn count() -> Result<u64, Box<dyn Error>> {
    let network = MemoryNetwork::default();
    let (mut members, mut peers) = (Vec::new(), BTreeMap::<NodeId, Peer>::new());
    for node in [1u64, 2, 3] {
        let (node, machine) = (NodeId::try_from(node)?, Arc::new(Counter::default()));
        peers.insert(node, MemoryNetwork::peer(node));
        let member = Member::start(network.parts(node, machine.clone())).await?;
        members.push((member, machine));
    }
    members[0].0.bootstrap(peers).await?;
    let wait_max = Duration::from_secs(10);
    for (member, _) in &members {
        member.write(1, Route::Forward, wait_max).await?;
    }
    let (last, machine) = &members[2];
    let bound = ReadBound::default();
    last.permit(ReadLevel::Linearizable, bound).await?;
    let value = machine.0.state();
    for (member, _) in &members {
        member.stop().await;
    }
    Ok(value)
}

#[tokio::main(flavor = "current_thread")]
#[allow(clippy::print_stdout, reason = "the example prints its result")]
async fn main() -> Result<(), Box<dyn Error>> {
    println!("three members counted to {}", Box::pin(count()).await?);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use sqlrep_core::{DirectoryId, IdempotencyKey};

    #[tokio::test(start_paused = true)]
    async fn a_retry_counts_once_under_a_leader_that_began_with_a_snapshot() {
        let (network, wait) = (MemoryNetwork::default(), Duration::from_secs(20));
        let start = async |number| {
            let node = NodeId::new(number).unwrap();
            let mut parts = network.parts(node, Arc::new(Counter::default()));
            parts.settings.log_retention_entries = 1;
            let mut peer = MemoryNetwork::peer(node);
            peer.directory = DirectoryId(number);
            (Member::start(parts).await.unwrap(), node, peer)
        };
        let add_once = async |member: &Member<Counter>| {
            let key = IdempotencyKey::new("once").ok();
            member
                .write_keyed(1, key, Route::Forward, wait)
                .await
                .unwrap()
        };
        let (first, node, peer) = start(1).await;
        first.bootstrap([(node, peer)].into()).await.unwrap();
        // Both requests are in one entry, where the second must be skipped.
        tokio::join!(add_once(&first), add_once(&first));
        assert_eq!(first.write(0, Route::Here, wait).await.unwrap().reply, 1);
        first.checkpoint(true).await.unwrap();
        tokio::time::sleep(wait).await;

        let (second, node, peer) = start(2).await;
        first.join(node, peer, true, wait).await.unwrap();
        assert!(first.status().counts.snapshot_sent_bytes > 0);
        first.transfer(Some(node), wait).await.unwrap();
        assert!(add_once(&second).await.replayed);
        assert_eq!(second.write(0, Route::Here, wait).await.unwrap().reply, 1);
    }

    #[tokio::test(start_paused = true)]
    async fn three_members_count_to_three() {
        let counted = Box::pin(count()).await;
        assert!(matches!(counted, Ok(3)), "{counted:?}");
    }
}
