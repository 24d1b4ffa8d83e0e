//! The [`Mode`] trait, which covers the differences between statement mode and page mode, and a
//! shared implementation of [`StateMachine`](sqlrep_core::StateMachine) on top of it.
//!
//! Rust's orphan rule forbids a blanket implementation here, so
//! [`state_machine!`](crate::state_machine) implements the trait for one type at a time. A new
//! state machine method needs one edit in that macro, and one in each mode that needs its own
//! behavior.

use crate::{Replica, Sink};
use sqlrep_core::{
    Applied, AppliedState, Committed, Epoch, EpochId, Interrupt, MachineError, Mismatch,
};
use sqlrep_sql::{Reply, Request};
use std::sync::Arc;

/// A replication mode. Each method has the same contract as the corresponding method of
/// [`StateMachine`](sqlrep_core::StateMachine).
pub trait Mode: Send + Sync + 'static {
    /// The leader's write state for one leadership.
    type Epoch: Epoch<Request = Request, Reply = Reply> + 'static;
    /// A failure that is local to this node.
    type Error: Into<MachineError>;

    /// Returns the replica that holds the pages.
    fn replica(&self) -> &Arc<Replica>;

    /// Returns whether an epoch executes requests speculatively, before they are committed to the
    /// log.
    fn executes_ahead(&self) -> bool;

    /// Starts an epoch at the last applied entry.
    fn lead(&self, epoch: EpochId) -> (Self::Epoch, Box<dyn Interrupt>);

    /// Returns whether this state is compatible with the given cluster settings.
    fn takes(&self, settings: &[u8]) -> bool {
        let _ = settings;
        false
    }

    /// Applies new cluster settings to all subsequent entries.
    ///
    /// # Errors
    ///
    /// Returns only failures that are local to this node.
    fn configure(&self, settings: &[u8]) -> Result<(), Self::Error> {
        let _ = settings;
        Ok(())
    }

    /// Applies a committed command. Its effects are invisible until `finish` is called.
    ///
    /// # Errors
    ///
    /// Returns only failures that are local to this node.
    fn prepare(&self, command: Committed<'_>) -> Result<Applied<Reply>, Self::Error>;

    /// Marks the entry as applied and makes its effects visible.
    ///
    /// # Errors
    ///
    /// Returns only failures that are local to this node.
    fn finish(&self, end: AppliedState) -> Result<(), Self::Error>;

    /// Replaces the state with a completely received snapshot.
    ///
    /// # Errors
    ///
    /// Returns only failures that are local to this node. The state is unchanged after an error.
    fn install(&self, sink: Sink) -> Result<(), Self::Error>;

    /// Returns the most recent checksum mismatch found while applying entries since the last call.
    fn mismatch(&self) -> Option<Mismatch>;

    /// Returns the number of checksum mismatches (safety rule 31: divergence). It is zero on a
    /// healthy node.
    fn checksum_mismatches(&self) -> u64;

    /// Returns a description of any internal error that occurred during the last `prepare`.
    fn unforeseen(&self) -> Option<String> {
        None
    }

    /// Returns the fingerprint of the SQLite engine if every node executes SQL, or 0 if only the
    /// leader does (safety rule 32: SQLite versions).
    fn engine(&self) -> u64 {
        0
    }

    /// Returns the versions of the commands, if every node executes SQL.
    fn rules(&self) -> Option<&dyn sqlrep_core::ExecutionRules> {
        None
    }

    /// Makes the entry that is finished next, which has no command, an anchor.
    fn cut(&self) {}

    /// Returns the storage of named databases.
    fn databases(&self) -> Option<&dyn sqlrep_core::Databases<Self>>
    where
        Self: Sized,
    {
        None
    }
}

/// Implements [`StateMachine`](sqlrep_core::StateMachine) for a type that implements
/// [`Mode`](crate::Mode).
#[macro_export]
macro_rules! state_machine {
    ($machine:ty) => {
        $crate::state_machine!($machine where);
    };
    ($machine:ty where $($parameter:ident: $bound:path)?) => {
        const _: () = {
            use ::bytes::Bytes;
            use ::sqlrep_core::{
                Applied, AppliedState, CheckpointStep, Committed, EntryId, EpochId, Interrupt,
                LogIndex, MachineError, Mismatch, SnapshotKind, StateMachine,
            };
            use ::sqlrep_sql::{Reply, Request};
            use $crate::{Mode, Sink, Source, codec, messages};

            impl$(<$parameter: $bound>)? StateMachine for $machine {
                type Request = Request;
                type Reply = Reply;
                type Epoch = <Self as Mode>::Epoch;
                type Source = Source;
                type Sink = Sink;

                fn encode_request(&self, request: &Request) -> Bytes {
                    codec::encode(request)
                }
                fn request_bytes(&self, request: &Request) -> usize {
                    messages::request_bytes(request)
                }
                fn busy_timeout(&self, request: &Request) -> Option<::std::time::Duration> {
                    request.busy_timeout()
                }
                fn decode_request(&self, bytes: &[u8]) -> Result<Request, MachineError> {
                    Ok(messages::request(bytes)?)
                }
                fn encode_reply(&self, reply: &Reply) -> Bytes {
                    codec::encode(reply)
                }
                fn decode_reply(&self, bytes: &[u8]) -> Result<Reply, MachineError> {
                    Ok(messages::reply(bytes)?)
                }
                fn key_reply(&self, reply: &Reply) -> Option<Bytes> {
                    messages::kept_reply(reply)
                }
                fn executes_ahead(&self) -> bool {
                    Mode::executes_ahead(self)
                }
                fn lead(&self, epoch: EpochId) -> (Self::Epoch, Box<dyn Interrupt>) {
                    Mode::lead(self, epoch)
                }
                fn takes(&self, settings: &[u8]) -> bool {
                    Mode::takes(self, settings)
                }
                fn configure(&self, settings: &[u8]) -> Result<(), MachineError> {
                    Mode::configure(self, settings).map_err(Into::into)
                }
                fn prepare(&self, it: Committed<'_>) -> Result<Applied<Reply>, MachineError> {
                    Mode::prepare(self, it).map_err(Into::into)
                }
                fn finish(&self, end: AppliedState) -> Result<(), MachineError> {
                    Mode::finish(self, end).map_err(Into::into)
                }
                fn applied(&self) -> AppliedState {
                    Mode::replica(self).applied()
                }
                fn durable(&self) -> AppliedState {
                    Mode::replica(self).durable()
                }
                fn checkpoint_step(
                    &self,
                    log_durable: EntryId,
                    now: bool,
                ) -> Result<CheckpointStep, MachineError> {
                    Ok(Mode::replica(self).checkpoint_step(log_durable, now)?)
                }
                fn snapshot(&self, which: SnapshotKind) -> Result<Option<Source>, MachineError> {
                    Ok(Mode::replica(self).snapshot(which))
                }
                fn receive(&self, end: AppliedState) -> Result<Sink, MachineError> {
                    Ok(Mode::replica(self).receive(end))
                }
                fn install(&self, sink: Sink) -> Result<(), MachineError> {
                    Mode::install(self, sink).map_err(Into::into)
                }
                fn stage(&self, staged: bool) {
                    Mode::replica(self).stage(staged);
                }
                fn checksum_at(&self, index: LogIndex) -> Option<u64> {
                    Mode::replica(self).checksum_at(index)
                }
                fn mismatch(&self) -> Option<Mismatch> {
                    Mode::mismatch(self)
                }
                fn unforeseen(&self) -> Option<String> {
                    Mode::unforeseen(self)
                }
                fn engine(&self) -> u64 {
                    Mode::engine(self)
                }
                fn verify(&self) -> Result<(), MachineError> {
                    Ok(Mode::replica(self).verify()?)
                }
                fn distrust(&self, why: &str) -> Result<(), MachineError> {
                    Ok(Mode::replica(self).distrust(why)?)
                }
                fn distrusted(&self) -> Option<String> {
                    Mode::replica(self).distrusted()
                }
                fn databases(&self) -> Option<&dyn ::sqlrep_core::Databases<Self>> {
                    Mode::databases(self)
                }
                fn rules(&self) -> Option<&dyn ::sqlrep_core::ExecutionRules> {
                    Mode::rules(self)
                }
                fn is_settled(&self) -> bool {
                    Mode::replica(self).store().committed().anchor
                }
                fn settling_request(&self) -> Option<Request> {
                    // A write could invalidate a load. A mode that executes ahead has only pages to
                    // replay, which give the same result on every node.
                    let is_useful = !Mode::executes_ahead(self) && !Mode::replica(self).is_staged();
                    (is_useful && !self.is_settled()).then(Request::reset_point)
                }
                fn cut(&self) {
                    Mode::cut(self);
                }
            }
        };
    };
}
