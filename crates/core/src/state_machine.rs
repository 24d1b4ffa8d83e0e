//! The interface that each replication mode implements: the replicated state machine, and the
//! leader's processing of requests before they are proposed.
//!
//! ```text
//!   writer worker (leader only)                          apply worker (every node)
//!   run ─ run ─ seal ──► envelope ──► log, quorum ──► prepare ─► finish ──► replies
//! ```
//!
//! In statement mode, `run` only encodes a request and `prepare` executes it. In page mode, `run`
//! executes the request and its reply is held back, and `prepare` copies pages, except on the
//! leader that produced them. In both modes `finish` publishes the new applied state with its
//! metadata.

use crate::applied_state::AppliedState;
use crate::applied_state::MachineError;
use crate::step::Interrupt;
use crate::step::Step;
use crate::{EntryId, Interactive, LogIndex, NodeId, Retry, Term, WriteError};
use bytes::Bytes;
use std::time::Duration;

/// Identifies a writer epoch: a period during which one process runs requests as the leader without
/// discarding its speculative results. Speculative results never outlive their epoch (safety rules
/// 22 (page set order), 23 (pipeline holes) and 24 (epochs)).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EpochId {
    /// Raft term.
    pub term: Term,
    /// This node.
    pub node: NodeId,
    /// The sequence number of the epoch within this process and term.
    pub epoch: u64,
}

/// The reason why an epoch ended on its own.
#[derive(Clone, Debug)]
pub enum EpochEnd {
    /// The epoch was interrupted, because this node lost leadership or has to start a new epoch.
    Interrupted,
    /// A local failure occurred, which must not be turned into a reply (safety rule 36: replies and
    /// failures).
    Failed(MachineError),
}

/// A command sealed by an epoch: either a whole batch of requests, or one part of a split batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sealed {
    /// The bytes to write to the log.
    pub body: Bytes,
    /// Number of parts of the split batch that follow this one (safety rule 26: split page sets).
    pub parts_left: u32,
}

impl Sealed {
    /// Creates a command that is not split.
    #[must_use]
    pub fn whole(body: Bytes) -> Self {
        let parts_left = 0;
        Self { body, parts_left }
    }
}

/// Processes requests on the leader during one writer epoch. It is owned by the writer worker.
///
/// Contract:
/// 1. No method proposes an entry, waits for Raft or responds to a client.
/// 2. Requests appear in the log in the order of the `run` calls.
/// 3. Dropping the epoch aborts it: the writer connection is closed, and then speculative changes
///    are discarded (safety rule 24: epochs). This leaves the newest applied state.
/// 4. The results of `seal` and the following `next_part` calls form one split set (safety rule 26:
///    split page sets). Parts are produced on demand, so a set of any size needs memory for only a
///    few parts.
pub trait Epoch: Send {
    /// A client's request.
    type Request;
    /// The reply to a request.
    type Reply;

    /// Processes one request.
    fn run(&mut self, request: Self::Request) -> Step<Self::Reply>;

    /// Processes one request whose reply is stored for retries (safety rule 29: stored replies).
    /// The request must be part of a command even if it changes nothing, so the result is never
    /// [`Step::Answered`] unless the request is empty.
    fn run_keyed(&mut self, request: Self::Request) -> Step<Self::Reply> {
        self.run(request)
    }

    /// Processes a batch of requests and returns one step for each. `keyed[i]` says whether the
    /// reply to request `i` is stored. Override this method if a batch is cheaper than individual
    /// calls.
    ///
    /// Once a request is rejected with [`WriteError::Overloaded`], all later requests must be
    /// rejected too, or they would overtake the retry of that request.
    fn run_all(&mut self, requests: Vec<Self::Request>, keyed: &[bool]) -> Vec<Step<Self::Reply>> {
        let mut overloaded = false;
        let step = |(request, keyed): (_, &bool)| {
            let step = match keyed {
                _ if overloaded => Step::Refused(WriteError::Overloaded),
                true => self.run_keyed(request),
                false => self.run(request),
            };
            overloaded = step.is_overloaded();
            step
        };
        requests.into_iter().zip(keyed).map(step).collect()
    }

    /// Like [`run_all`](Self::run_all), with the cancellation of each request.
    #[doc(hidden)]
    fn run_cancelable(
        &mut self,
        requests: Vec<Self::Request>,
        keyed: &[bool],
        _cancellations: Vec<crate::Cancellation>,
    ) -> Vec<Step<Self::Reply>> {
        self.run_all(requests, keyed)
    }

    /// Returns a command with all requests processed since the last call, or `None` if there is
    /// nothing to replicate. If the command has more parts, the caller fetches them before it calls
    /// any other method.
    fn seal(&mut self) -> Option<Sealed>;

    /// Returns the next part of the most recently sealed command, or `None` if the epoch has ended.
    /// It is called once the previous part has been proposed.
    fn next_part(&mut self) -> Option<Sealed> {
        None
    }

    /// Returns the interface for interactive transactions, or `None` if they do not use the writer
    /// in this mode.
    fn interactive(
        &mut self,
    ) -> Option<&mut dyn Interactive<Request = Self::Request, Reply = Self::Reply>> {
        None
    }

    /// Returns why the epoch has ended, or `None` if it is still active. It is called after `run`,
    /// `seal` and `next_part`. Once the epoch has ended, requests take effect only if all parts of
    /// their command had already been returned.
    fn ended(&mut self) -> Option<EpochEnd> {
        None
    }
}

/// One command that Raft committed.
#[derive(Debug)]
pub struct Committed<'a> {
    /// Term and index.
    pub id: EntryId,
    /// The command, as produced by [`Epoch::seal`] on the leader that proposed it.
    pub body: &'a Bytes,
    /// For each request, whether to skip it because its idempotency key was already used. An empty
    /// slice skips nothing (statement mode).
    pub skip: &'a [bool],
}

/// The result of applying a command. It is identical on every node.
#[derive(Debug)]
pub enum Applied<R> {
    /// The command was executed, producing one reply per request.
    Replies(Vec<R>),
    /// The page set was applied. The leader sends the replies that it has been holding.
    Accepted,
    /// The page set does not follow the last applied page set, so every node ignored it (safety
    /// rule 22: page set order).
    Refused,
    /// The command is a part of a split set, whose outcome is decided by the last part.
    Part,
}

/// Selects the state that a snapshot contains (safety rule 15: snapshot position).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotKind {
    /// The last checkpointed state. It is reported to Raft at startup and determines how far the
    /// log can be purged.
    Durable,
    /// The newest applied state that may be sent to another node.
    Newest,
}

/// The progress of a checkpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CheckpointStep {
    /// There is more to do.
    More {
        /// Maximum time for which the next step may yield to log syncs. Zero means that it must run
        /// immediately.
        patience: Duration,
    },
    /// The checkpoint is complete, and this state is durable.
    Done(AppliedState),
}

/// A difference between this node's checksum and the leader's checksum recorded in the log (safety
/// rule 31: divergence).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mismatch {
    /// The entry after which both checksums were computed.
    pub index: LogIndex,
    /// This node's checksum.
    pub ours: u64,
    /// The checksum recorded in the log.
    pub recorded: u64,
}

/// A replicated state machine.
///
/// Contract:
/// 1. For each entry, in log order, one worker calls `prepare` and then `finish`, or only `finish`
///    if the entry has no command. An entry that is not after the last applied entry causes a
///    panic.
/// 2. No effect of an entry is visible, pinned, checkpointed or sent before its `finish` (safety
///    rule 4: entry boundaries).
/// 3. The result depends only on the log and the metadata.
/// 4. An `Err` is local to this node. It takes the node out of service and is never turned into a
///    reply.
/// 5. A live epoch is dropped before `prepare` is called for an entry from a different leadership.
/// 6. After a restart, the applied state is the durable state.
/// 7. `checkpoint_step` never goes beyond `log_durable` and stops before an incomplete split set.
/// 8. All methods except `prepare`, `finish` and `install` may be called concurrently from any
///    thread.
///
/// [`conformance::state_machine`](crate::conformance::state_machine) tests an implementation.
pub trait StateMachine: Send + Sync + 'static {
    /// A client's request.
    type Request: Send + 'static;
    /// The reply to a request.
    type Reply: Send + 'static;
    /// The type that processes requests on the leader.
    type Epoch: Epoch<Request = Self::Request, Reply = Self::Reply> + 'static;
    /// A snapshot to send.
    type Source: SnapshotSource;
    /// A snapshot being received.
    type Sink: SnapshotSink;

    /// Encodes a request for forwarding to the leader.
    fn encode_request(&self, request: &Self::Request) -> Bytes;

    /// Returns the approximate number of bytes that `request` adds to a command. Queue and command
    /// limits count this size.
    fn request_bytes(&self, request: &Self::Request) -> usize {
        self.encode_request(request).len()
    }

    /// Returns how long `request` may wait for interactive transactions to release the writer, if
    /// its client has limited that time.
    fn busy_timeout(&self, _request: &Self::Request) -> Option<Duration> {
        None
    }

    /// Decodes a forwarded request.
    ///
    /// # Errors
    ///
    /// Fails if the bytes are not a valid request. They come from a peer, so decoding must use
    /// bounded memory and never panic.
    fn decode_request(&self, bytes: &[u8]) -> Result<Self::Request, MachineError>;

    /// Encodes the reply to a forwarded request.
    fn encode_reply(&self, reply: &Self::Reply) -> Bytes;

    /// Decodes a reply.
    ///
    /// # Errors
    ///
    /// As for [`decode_request`](Self::decode_request).
    fn decode_reply(&self, bytes: &[u8]) -> Result<Self::Reply, MachineError>;

    /// Returns the reply to store for retries with the same idempotency key (safety rule 29: stored
    /// replies), or `None` if this reply is not stored, for example because it contains rows. The
    /// result is replicated state and must be identical on every node that executed the request.
    fn key_reply(&self, reply: &Self::Reply) -> Option<Bytes> {
        Some(self.encode_reply(reply))
    }

    /// Returns whether an epoch executes requests before they are committed, which requires a
    /// dedicated thread. An epoch that only buffers and encodes requests runs on the same thread as
    /// Raft's tasks, which saves two thread switches per command.
    fn executes_ahead(&self) -> bool {
        true
    }

    /// Starts an epoch on the applied state. The previous epoch has already been dropped.
    fn lead(&self, epoch: EpochId) -> (Self::Epoch, Box<dyn Interrupt>);

    /// Returns whether this state machine can adopt `settings` when it joins a cluster whose
    /// settings differ from its own.
    fn takes(&self, settings: &[u8]) -> bool {
        let _ = settings;
        false
    }

    /// Applies new cluster settings. It is called between two entries when the settings change, and
    /// whenever a state is loaded. Epochs that start afterwards use the new settings.
    ///
    /// # Errors
    ///
    /// Fails if the settings come from a newer release. The error is local to this node (contract
    /// item 4).
    fn configure(&self, settings: &[u8]) -> Result<(), MachineError> {
        let _ = settings;
        Ok(())
    }

    /// Executes a command or copies its pages. The result is invisible until `finish`.
    ///
    /// # Errors
    ///
    /// Errors are local to this node (contract item 4).
    fn prepare(&self, command: Committed<'_>) -> Result<Applied<Self::Reply>, MachineError>;

    /// Publishes the entry's result as the applied state.
    ///
    /// # Errors
    ///
    /// Errors are local to this node (contract item 4).
    fn finish(&self, end: AppliedState) -> Result<(), MachineError>;

    /// Returns the applied state.
    fn applied(&self) -> AppliedState;

    /// Returns the durable state, from which a restart begins.
    fn durable(&self) -> AppliedState;

    /// Performs one step of a checkpoint, if a checkpoint is due or `now` is set. A step writes at
    /// most 1 MiB and syncs it before returning (safety rule 12: paced checkpoints). `prepare`,
    /// `finish` and `install` may be called between steps. With `now`, [`CheckpointStep::Done`]
    /// means that the newest checkpointable state at or before `log_durable` is durable.
    ///
    /// # Errors
    ///
    /// Errors are local to this node, and a full disk is [`Retry::Safe`]. The next call restarts
    /// the checkpoint, or resumes the checkpoint if a restart is not possible.
    fn checkpoint_step(
        &self,
        log_durable: EntryId,
        now: bool,
    ) -> Result<CheckpointStep, MachineError>;

    /// Runs all steps of a checkpoint without pausing, for shutdown. Returns the durable state.
    ///
    /// # Errors
    ///
    /// As for [`checkpoint_step`](Self::checkpoint_step).
    fn checkpoint(&self, log_durable: EntryId, now: bool) -> Result<AppliedState, MachineError> {
        loop {
            if let CheckpointStep::Done(end) = self.checkpoint_step(log_durable, now)? {
                return Ok(end);
            }
        }
    }

    /// Opens a snapshot. Returns `None` if no entry has been applied yet.
    ///
    /// # Errors
    ///
    /// Errors are local to this node.
    fn snapshot(&self, kind: SnapshotKind) -> Result<Option<Self::Source>, MachineError>;

    /// Starts receiving a snapshot of the state `end`. The idempotency keys arrive with the chunks.
    ///
    /// # Errors
    ///
    /// Errors are local to this node, and a full disk is [`Retry::Safe`].
    fn receive(&self, end: AppliedState) -> Result<Self::Sink, MachineError>;

    /// Switches to a complete snapshot atomically and durably (safety rule 3: atomic installs). Any
    /// epoch has already been dropped.
    ///
    /// # Errors
    ///
    /// Errors are local to this node and leave the state unchanged.
    fn install(&self, sink: Self::Sink) -> Result<(), MachineError>;

    /// Sets whether a replacement state is being loaded through the log
    /// ([`Member::load_part`](crate::Member::load_part)). During a load, no state may be
    /// checkpointed or sent.
    fn stage(&self, staged: bool) {
        let _ = staged;
    }

    /// Returns the checksum of the whole state after entry `index`, which is identical on every
    /// healthy node. Returns `None` if the checksum is no longer or not yet known. A state machine
    /// without checksums is never checked for divergence.
    fn checksum_at(&self, index: LogIndex) -> Option<u64> {
        let _ = index;
        None
    }

    /// Returns the most recent checksum mismatch found while applying entries since the last call.
    fn mismatch(&self) -> Option<Mismatch> {
        None
    }

    /// If an unexpected internal error made the last `prepare` reject part of its command, returns
    /// that error. Other nodes may not have hit the same error, so this node returns no results
    /// until its state has been compared with theirs.
    fn unforeseen(&self) -> Option<String> {
        None
    }

    /// Identifies the engine, for example a library version. Healthy nodes with different engines
    /// may have states that differ byte for byte (safety rule 32: SQLite versions).
    fn engine(&self) -> u64 {
        0
    }

    /// Reads back all durable data and verifies it.
    ///
    /// # Errors
    ///
    /// Errors are local to this node. [`Retry::Useless`] means corruption, and any other value
    /// means a temporary read failure.
    fn verify(&self) -> Result<(), MachineError> {
        Ok(())
    }

    /// Durably marks this state as unusable until another state is installed.
    ///
    /// # Errors
    ///
    /// Errors are local to this node.
    fn distrust(&self, why: &str) -> Result<(), MachineError> {
        let _ = why;
        Ok(())
    }

    /// Returns the reason passed to [`distrust`](Self::distrust) for the current state, even after
    /// a restart.
    fn distrusted(&self) -> Option<String> {
        None
    }

    /// Returns the storage of named databases, or `None` if this is the only one.
    #[doc(hidden)]
    fn databases(&self) -> Option<&dyn crate::Databases<Self>>
    where
        Self: Sized,
    {
        None
    }

    /// Returns the versions of the commands, if every node executes them and an upgrade can change
    /// their results.
    #[doc(hidden)]
    fn rules(&self) -> Option<&dyn crate::ExecutionRules> {
        None
    }

    /// Returns whether a restart from the applied state would apply later entries in the same way.
    #[doc(hidden)]
    fn is_settled(&self) -> bool {
        true
    }

    /// Returns a request that changes no data, if a snapshot needs one to include the last entry.
    #[doc(hidden)]
    fn settling_request(&self) -> Option<Self::Request> {
        None
    }

    /// Makes the entry that is finished next, which has no command, leave this machine settled. It
    /// discards the parts of an incomplete set.
    #[doc(hidden)]
    fn cut(&self) {}
}

/// A snapshot being sent: pages and idempotency keys at one index, in chunks.
pub trait SnapshotSource: Send + Sync + 'static {
    /// Returns the applied state that the snapshot contains.
    fn end(&self) -> AppliedState;

    /// Returns the next chunk, of at most 256 KiB, or `None` at the end.
    ///
    /// # Errors
    ///
    /// Errors are local to this node. A corrupt page is never sent (safety rule 7: page hashes).
    fn next(&mut self) -> Result<Option<Bytes>, MachineError>;

    /// Resumes after the first `chunks` chunks, which must already have been read. The following
    /// chunks cover the same parts of the state as they did before. The receiver's previous offers
    /// are discarded.
    ///
    /// # Errors
    ///
    /// As for [`next`](Self::next).
    fn seek(&mut self, chunks: u64) -> Result<(), MachineError>;

    /// Accepts an offer ([`SnapshotSink::offer`]), which describes data that the receiver already
    /// has, so that chunks can omit that data. An empty offer means that the receiver has nothing
    /// more. Without an offer, everything is sent.
    ///
    /// # Errors
    ///
    /// Fails if the bytes are not a valid offer. They come from a peer, so decoding must use
    /// bounded memory and never panic.
    fn offered(&mut self, offer: &[u8]) -> Result<(), MachineError> {
        let _ = offer;
        Ok(())
    }

    /// Returns whether the next chunk has to wait for another offer. The receiver sends offers on
    /// its own as it consumes chunks.
    fn awaits_offer(&self) -> bool {
        false
    }

    /// Returns the number of pages omitted so far because the receiver already has them.
    fn spared_pages(&self) -> u64 {
        0
    }
}

/// A snapshot being received. Dropping it deletes the received data.
pub trait SnapshotSink: Send + Sync + 'static {
    /// Returns the applied state that the snapshot contains. The keys are available once the
    /// snapshot is complete.
    fn end(&self) -> AppliedState;

    /// Writes the next chunk.
    ///
    /// # Errors
    ///
    /// Fails on a local error or an invalid chunk.
    fn write(&mut self, chunk: &[u8]) -> Result<(), MachineError>;

    /// Verifies that the snapshot is complete and relabels it as the state `end`, for a state that
    /// was loaded through the log. The mode's own metadata is taken from the live state.
    ///
    /// # Errors
    ///
    /// As for [`write`](Self::write). The default implementation always fails, which disables
    /// loading.
    fn becomes(&mut self, end: AppliedState) -> Result<(), MachineError> {
        let what = format!(
            "this state machine does not support loading a state (at entry {:?})",
            end.id
        );
        Err(MachineError::new(
            std::io::Error::other(what),
            Retry::Useless,
        ))
    }

    /// Describes data that this node already has, in the format of [`SnapshotSource::offered`]. It
    /// is called before the first chunk and after each chunk. Returns `None` if there is nothing to
    /// offer now, and empty bytes if there will be no more offers. If offered data is missing when
    /// a chunk relies on it, [`write`](Self::write) fails.
    fn offer(&mut self) -> Option<Bytes> {
        None
    }

    /// Returns the first offer on a link if there is no other. It can't describe data, because it
    /// is also sent when no data may be reused.
    #[doc(hidden)]
    fn greeting(&self) -> Bytes {
        Bytes::new()
    }

    /// Takes over the data of an abandoned transfer, so that it can be offered.
    fn inherit(&mut self, abandoned: Self)
    where
        Self: Sized,
    {
        drop(abandoned);
    }

    /// Reads back and verifies the data written so far, before an interrupted transfer resumes.
    /// Offers start again from the beginning.
    ///
    /// # Errors
    ///
    /// Fails on a local error, including corruption. The sink is then dropped.
    fn verify(&mut self) -> Result<(), MachineError>;

    /// Verifies and syncs the complete snapshot.
    ///
    /// # Errors
    ///
    /// As for [`write`](Self::write).
    fn complete(&mut self) -> Result<(), MachineError>;
}
