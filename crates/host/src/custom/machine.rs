//! The wrapper around an application's own [`StateMachine`].

use crate::duties::DirectoryLock;
use bytes::Bytes;
use sqlrep_core::{
    Applied, AppliedState, CheckpointStep, Committed, EntryId, EpochId, Interrupt, LogIndex,
    MachineError, Mismatch, SnapshotKind, StateMachine,
};
use std::sync::Arc;
use std::time::Duration;

/// The state machine of a [`Host`](crate::Host) with your own [`StateMachine`].
pub struct Custom<M> {
    pub(super) inner: M,
    /// The machine writes its files directly, and a worker may still call it after the host has
    /// been dropped. This field comes last, so that it is dropped after the machine.
    _lock: Arc<DirectoryLock>,
}

impl<M> Custom<M> {
    pub(super) fn new(inner: M, lock: Arc<DirectoryLock>) -> Self {
        Self { inner, _lock: lock }
    }
}

#[doc(hidden)]
impl<M: StateMachine> StateMachine for Custom<M> {
    type Request = M::Request;
    type Reply = M::Reply;
    type Epoch = M::Epoch;
    type Source = M::Source;
    type Sink = M::Sink;

    fn takes(&self, settings: &[u8]) -> bool {
        crate::key_expiry::decode(settings).is_ok()
    }

    fn encode_request(&self, request: &M::Request) -> Bytes {
        self.inner.encode_request(request)
    }

    fn request_bytes(&self, request: &M::Request) -> usize {
        self.inner.request_bytes(request)
    }

    fn busy_timeout(&self, request: &M::Request) -> Option<Duration> {
        self.inner.busy_timeout(request)
    }

    fn decode_request(&self, bytes: &[u8]) -> Result<M::Request, MachineError> {
        self.inner.decode_request(bytes)
    }

    fn encode_reply(&self, reply: &M::Reply) -> Bytes {
        self.inner.encode_reply(reply)
    }

    fn decode_reply(&self, bytes: &[u8]) -> Result<M::Reply, MachineError> {
        self.inner.decode_reply(bytes)
    }

    fn key_reply(&self, reply: &M::Reply) -> Option<Bytes> {
        self.inner.key_reply(reply)
    }

    fn executes_ahead(&self) -> bool {
        self.inner.executes_ahead()
    }

    fn lead(&self, epoch: EpochId) -> (M::Epoch, Box<dyn Interrupt>) {
        self.inner.lead(epoch)
    }

    fn prepare(&self, command: Committed<'_>) -> Result<Applied<M::Reply>, MachineError> {
        self.inner.prepare(command)
    }

    fn finish(&self, end: AppliedState) -> Result<(), MachineError> {
        self.inner.finish(end)
    }

    fn applied(&self) -> AppliedState {
        self.inner.applied()
    }

    fn durable(&self) -> AppliedState {
        self.inner.durable()
    }

    fn checkpoint_step(&self, log: EntryId, now: bool) -> Result<CheckpointStep, MachineError> {
        self.inner.checkpoint_step(log, now)
    }

    fn checkpoint(&self, log: EntryId, now: bool) -> Result<AppliedState, MachineError> {
        self.inner.checkpoint(log, now)
    }

    fn snapshot(&self, kind: SnapshotKind) -> Result<Option<M::Source>, MachineError> {
        self.inner.snapshot(kind)
    }

    fn receive(&self, end: AppliedState) -> Result<M::Sink, MachineError> {
        self.inner.receive(end)
    }

    fn install(&self, sink: M::Sink) -> Result<(), MachineError> {
        self.inner.install(sink)
    }

    fn stage(&self, staged: bool) {
        self.inner.stage(staged);
    }

    fn checksum_at(&self, index: LogIndex) -> Option<u64> {
        self.inner.checksum_at(index)
    }

    fn mismatch(&self) -> Option<Mismatch> {
        self.inner.mismatch()
    }

    fn unforeseen(&self) -> Option<String> {
        self.inner.unforeseen()
    }

    fn engine(&self) -> u64 {
        self.inner.engine()
    }

    fn verify(&self) -> Result<(), MachineError> {
        self.inner.verify()
    }

    fn distrust(&self, why: &str) -> Result<(), MachineError> {
        self.inner.distrust(why)
    }

    fn distrusted(&self) -> Option<String> {
        self.inner.distrusted()
    }

    fn is_settled(&self) -> bool {
        self.inner.is_settled()
    }

    fn settling_request(&self) -> Option<M::Request> {
        self.inner.settling_request()
    }

    fn cut(&self) {
        self.inner.cut();
    }
}
