//! The adapter from [`SimpleMachine`] to `core`'s [`StateMachine`].
//!
//! The user's state changes in place, and stays locked from `prepare` until `finish`. Reads and
//! snapshots therefore see whole entries, without a copy for each entry.
//!
//! A checkpoint captures the state in memory, and writes it once the log is durable up to that
//! entry. Under load the applied state may always be ahead of that position, so the capture waits
//! instead of being repeated.
//!
//! The order of the locks is `pending`, `state`, `progress`.

use super::batch::{self, Batch};
use super::checkpoint::{CheckpointFile, Draft, STEP_BYTES};
use super::checksums::Checksums;
use super::error::SimpleError;
use super::image::Image;
use super::transfer::{Sink, Source};
use bytes::Bytes;
use sqlrep_core::{
    Applied, AppliedState, CheckpointStep, Committed, EntryId, EpochId, Interrupt, LogIndex,
    MachineError, NoInterrupt, ReadError, SnapshotKind, StateMachine,
};
use sqlrep_disk::Disk;
use sqlrep_env::Lock;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, OwnedMutexGuard, watch};

/// A checkpoint is due once the log has grown by this much, and by the size of the last checkpoint.
/// The cost of checkpoints thus stays proportional to the writes.
const CHECKPOINT_AFTER_BYTES: usize = 4 << 20;

/// What an entry counts in addition to its body, since replaying it takes time too.
const ENTRY_BYTES: usize = 256;

/// Maximum time for which a step of a checkpoint yields to the log.
const PATIENCE: Duration = Duration::from_millis(10);

/// A state in memory that every node builds by applying the same commands in the same order.
///
/// A restart restores the last snapshot, and applies the later commands again. Allow memory for a
/// few copies of a snapshot. A panic on one of the node's threads aborts the process.
pub trait SimpleMachine: Send + 'static {
    /// Applies a committed command, and returns the reply for its writer.
    ///
    /// The result must depend only on the state and the command. Put times and random numbers in
    /// the command, and don't rely on the order of a `HashMap`.
    ///
    /// **Never change what an existing command does**, because a restart applies old commands with
    /// the new code. Add another command instead, and write it once all nodes are upgraded.
    ///
    /// Reject an invalid command in the reply. A panic would repeat on every node at every start.
    fn apply(&mut self, command: &[u8]) -> Vec<u8>;

    /// Serializes the whole state. Commands and reads wait meanwhile.
    ///
    /// # Errors
    ///
    /// An error stops the node, whose log still has the commands.
    fn snapshot(&self) -> io::Result<Vec<u8>>;

    /// Replaces the whole state with a snapshot from this node or another one.
    ///
    /// # Errors
    ///
    /// An error stops the node.
    fn restore(&mut self, snapshot: &[u8]) -> io::Result<()>;

    /// Returns a checksum of the whole state. By default there is none, and nothing notices if the
    /// nodes' states differ.
    ///
    /// The nodes compare their checksums before the first read after a start, and every second
    /// while commands are applied. Once a node is found to differ from the majority, it serves no
    /// reads until it has received the leader's state. While no majority agrees, neither side does.
    ///
    /// This finds a mistake, but doesn't prevent it. Until the next comparison, the node's reads
    /// are wrong, and so are the replies to all writes if it leads. A mistake that a majority has
    /// made isn't corrected.
    ///
    /// This is called after every log entry, so keep the value up to date in `apply`, for example
    /// as the XOR of the hashes of all records. It must be the same on every platform and in every
    /// release of your program, and after `restore`. An upgrade may add or remove the method.
    fn checksum(&self) -> Option<u64> {
        None
    }
}

/// The state machine of a [`Host`](crate::Host) with a [`SimpleMachine`].
pub struct Replicated<S> {
    /// `None` after a failed install, which may have changed a part of the state.
    state: Arc<Mutex<Option<S>>>,
    /// The lock on `state` between `prepare` and `finish`.
    applying: Lock<Option<OwnedMutexGuard<Option<S>>>>,
    progress: Lock<Progress>,
    file: CheckpointFile,
    /// The checkpoint in progress.
    pending: Lock<Option<(Image, Draft)>>,
    /// Whether the state has no checksum, or one that isn't in dispute.
    pub(super) is_agreed: watch::Sender<bool>,
}

/// The positions. Raft's tasks read them, so their lock is never held for long.
#[derive(Default)]
struct Progress {
    applied: AppliedState,
    durable: AppliedState,
    durable_bytes: usize,
    /// The growth of the log since the last checkpoint.
    log_bytes: usize,
    /// The last snapshot for a follower. Raft asks again after each failed transfer.
    sent: Option<Image>,
    checksums: Checksums,
}

impl Progress {
    fn record_durable(&mut self, image: Image) {
        (self.durable, self.durable_bytes) = (image.end, image.bytes.len());
        (self.log_bytes, self.sent) = (0, None);
    }

    fn record_applied(&mut self, end: AppliedState, checksum: Option<u64>) {
        if let Some(id) = end.id {
            self.checksums.record(id.index, checksum);
        }
        self.applied = end;
    }

    fn record_restored(&mut self, image: Image, checksum: Option<u64>) {
        self.checksums = Checksums::default();
        self.record_applied(image.end.clone(), checksum);
        self.record_durable(image);
    }

    fn needs_checkpoint(&self, now: bool) -> bool {
        let is_due = self.log_bytes >= CHECKPOINT_AFTER_BYTES.max(self.durable_bytes);
        (now || is_due) && self.applied.id > self.durable.id
    }
}

impl<S: SimpleMachine> Replicated<S> {
    pub(super) fn open(disk: Arc<dyn Disk>, mut state: S) -> Result<Self, SimpleError> {
        let (file, mut progress) = (CheckpointFile::open(disk)?, Progress::default());
        if let Some(image) = file.load()? {
            state.restore(&image.state).map_err(SimpleError::Restore)?;
            progress.record_restored(image, state.checksum());
        }
        Ok(Self {
            is_agreed: watch::Sender::new(state.checksum().is_none()),
            state: Arc::new(Mutex::new(Some(state))),
            applying: Lock::new(None),
            progress: Lock::new(progress),
            file,
            pending: Lock::new(None),
        })
    }

    pub(super) async fn read<T>(&self, read: impl FnOnce(&S) -> T) -> Result<T, ReadError> {
        let state = self.state.lock().await;
        state.as_ref().map(read).ok_or(ReadError::Stopped)
    }

    /// Locks the state on a worker. A simulated worker runs inside the runtime, where it must not
    /// even ask to block, but always finds the lock free.
    fn lock_state(&self) -> OwnedMutexGuard<Option<S>> {
        let free = self.state.clone().try_lock_owned();
        free.unwrap_or_else(|_| self.state.clone().blocking_lock_owned())
    }

    fn capture(&self) -> Result<Option<Image>, SimpleError> {
        let state = self.lock_state();
        let bytes = state.as_ref().ok_or(SimpleError::Lost)?.snapshot();
        let end = self.applied();
        drop(state);
        Ok(Image::encode(end, &bytes.map_err(SimpleError::Snapshot)?))
    }

    /// Returns an image from which the log continues.
    fn image_to_send(&self) -> Result<Option<Image>, SimpleError> {
        if let Some(image) = &self.progress.lock().sent {
            return Ok(Some(image.clone()));
        }
        let image = self.capture()?;
        self.progress.lock().sent.clone_from(&image);
        Ok(image)
    }

    /// Performs a step of a checkpoint, and returns whether another should follow.
    fn advance_checkpoint(&self, log_durable: EntryId, now: bool) -> Result<bool, SimpleError> {
        let mut pending = self.pending.lock();
        if pending.is_none() && self.progress.lock().needs_checkpoint(now) {
            let draft = self.file.draft()?;
            *pending = self.capture()?.map(|image| (image, draft));
        }
        let ready = pending.take_if(|(image, _)| image.end.id <= Some(log_durable));
        let Some((image, mut draft)) = ready else {
            return Ok(false);
        };
        let rest = &image.bytes[draft.written()..];
        draft.append(&rest[..rest.len().min(STEP_BYTES)])?;
        if rest.len() > STEP_BYTES {
            *pending = Some((image, draft));
            return Ok(true);
        }
        draft.commit()?;
        // An earlier call may have captured this image.
        let is_outdated = now && image.end.id < Some(log_durable);
        self.progress.lock().record_durable(image);
        Ok(is_outdated)
    }
}

#[doc(hidden)]
impl<S: SimpleMachine> StateMachine for Replicated<S> {
    type Request = Bytes;
    type Reply = Vec<u8>;
    type Epoch = Batch;
    type Source = Source;
    type Sink = Sink;

    fn takes(&self, settings: &[u8]) -> bool {
        crate::key_expiry::decode(settings).is_ok()
    }

    fn encode_request(&self, request: &Bytes) -> Bytes {
        request.clone()
    }

    fn decode_request(&self, bytes: &[u8]) -> Result<Bytes, MachineError> {
        Ok(Bytes::copy_from_slice(bytes))
    }

    fn encode_reply(&self, reply: &Vec<u8>) -> Bytes {
        Bytes::copy_from_slice(reply)
    }

    fn decode_reply(&self, bytes: &[u8]) -> Result<Vec<u8>, MachineError> {
        Ok(bytes.to_vec())
    }

    fn executes_ahead(&self) -> bool {
        false
    }

    fn lead(&self, _: EpochId) -> (Batch, Box<dyn Interrupt>) {
        (Batch::default(), Box::new(NoInterrupt))
    }

    fn prepare(&self, entry: Committed<'_>) -> Result<Applied<Vec<u8>>, MachineError> {
        let commands = batch::decode(entry.body.clone())?;
        let mut guard = self.lock_state();
        let state = guard.as_mut().ok_or(SimpleError::Lost)?;
        let apply = |(at, command): (usize, &Bytes)| match entry.skip.get(at) {
            // `core` substitutes the reply of the first attempt.
            Some(true) => Vec::new(),
            _ => state.apply(command),
        };
        let replies = commands.iter().enumerate().map(apply).collect();
        self.progress.lock().log_bytes += entry.body.len();
        *self.applying.lock() = Some(guard);
        Ok(Applied::Replies(replies))
    }

    fn finish(&self, end: AppliedState) -> Result<(), MachineError> {
        let prepared = self.applying.lock().take();
        let state = prepared.unwrap_or_else(|| self.lock_state());
        let checksum = state.as_ref().and_then(S::checksum);
        let mut progress = self.progress.lock();
        assert!(
            end.id > progress.applied.id,
            "an entry must only be applied once"
        );
        progress.record_applied(end, checksum);
        progress.log_bytes += ENTRY_BYTES;
        Ok(())
    }

    fn applied(&self) -> AppliedState {
        self.progress.lock().applied.clone()
    }

    fn durable(&self) -> AppliedState {
        self.progress.lock().durable.clone()
    }

    fn checkpoint_step(&self, log: EntryId, now: bool) -> Result<CheckpointStep, MachineError> {
        Ok(match self.advance_checkpoint(log, now)? {
            true => CheckpointStep::More { patience: PATIENCE },
            false => CheckpointStep::Done(self.durable()),
        })
    }

    fn snapshot(&self, kind: SnapshotKind) -> Result<Option<Source>, MachineError> {
        let image = match kind {
            SnapshotKind::Durable => self.file.load()?,
            SnapshotKind::Newest => self.image_to_send()?,
        };
        Ok(image.map(Source::new))
    }

    fn receive(&self, end: AppliedState) -> Result<Sink, MachineError> {
        Ok(Sink::new(
            end,
            self.file.draft().map_err(SimpleError::from)?,
        ))
    }

    fn install(&self, sink: Sink) -> Result<(), MachineError> {
        let (image, draft) = sink.into_parts()?;
        let mut pending = self.pending.lock();
        *pending = None;
        let mut guard = self.lock_state();
        let mut state = guard.take().ok_or(SimpleError::Lost)?;
        // A snapshot that the user's code rejects must not replace the checkpoint.
        state.restore(&image.state).map_err(SimpleError::Restore)?;
        draft.commit().map_err(SimpleError::from)?;
        let checksum = state.checksum();
        *guard = Some(state);
        self.progress.lock().record_restored(image, checksum);
        Ok(())
    }

    fn checksum_at(&self, index: LogIndex) -> Option<u64> {
        self.progress.lock().checksums.at(index)
    }

    /// A repair follows. With an older image, the node would again apply the commands that have
    /// made it diverge.
    fn settling_request(&self) -> Option<Bytes> {
        self.progress.lock().sent = None;
        None
    }
}
