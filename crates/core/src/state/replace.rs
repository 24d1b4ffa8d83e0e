//! Replaces an untrusted state without involving Raft (safety rule 16: repair below Raft).
//!
//! ```text
//!   admit ─► receive and verify a whole state ─► install it
//!     ─► replay the local log up to the last entry that Raft has delivered ─► Trusted
//! ```
//!
//! Raft is not notified, because it considers these entries applied already and would ignore the
//! snapshot as outdated. The new state may be older or newer than the last entry that Raft has
//! delivered. If it is newer, the apply worker skips entries until Raft catches up.
//!
//! Invariant 1: `delivered` is raised before an entry is skipped, and skipping stops before
//! `delivered` is read for the last time. No entry can therefore be missed between the installed
//! state and the replay.
//!
//! Invariant 2: the replacement is not older than the durable position, both when the transfer
//! starts and when it is installed, so the log still contains the entries after it.
//!
//! The module `divergence` decides whether a state is wrong and requests the repair.

use crate::state::{ApplyWorker, Halt, LocalState, Trust, TrustEvent, Unapplied, split_off_term};
use crate::worker::{WorkerStopped, await_callback};
use crate::{AppliedState, Entry, LogIndex, MachineError, Retry, StateMachine, StorageError};
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Maximum number of bytes in one log read during the replay.
const READ_BYTES_MAX: usize = 4 << 20;

const OVERTAKEN: &str = "a newer snapshot was installed in the meantime";

/// Installs repairs on this node.
pub(crate) struct Replacer<M: StateMachine> {
    state: Arc<LocalState<M>>,
    worker: ApplyWorker<M>,
    replaced: AtomicU64,
}

fn rejected(what: String) -> MachineError {
    MachineError::new(std::io::Error::other(what), Retry::Safe)
}

fn ended(error: WorkerStopped) -> MachineError {
    MachineError::new(error, Retry::Safe)
}

impl<M: StateMachine> Replacer<M> {
    pub(crate) fn new(state: Arc<LocalState<M>>, worker: ApplyWorker<M>) -> Self {
        let replaced = AtomicU64::new(0);
        Self {
            state,
            worker,
            replaced,
        }
    }

    /// Returns the number of replacements since startup.
    pub(crate) fn replaced(&self) -> u64 {
        self.replaced.load(Ordering::Relaxed)
    }

    /// Checks whether a repair to the state `end` is acceptable.
    ///
    /// # Errors
    ///
    /// Fails if this node needs no repair, or if `end` is older than the durable position.
    pub(crate) fn admit(&self, end: &AppliedState) -> Result<(), MachineError> {
        if !self.state.trust.borrow().needs_replacement() {
            let node = self.state.node;
            return Err(rejected(format!("node {node} does not need a repair")));
        }
        let durable = self.state.machine.durable().id;
        if end.id < durable {
            let what = "the repair snapshot is older than this node's durable position";
            return Err(rejected(what.to_owned()));
        }
        Ok(())
    }

    /// Installs `sink`, replays the entries after it, and puts the node back into service.
    ///
    /// # Errors
    ///
    /// Errors are local to this node and leave it out of service.
    pub(crate) async fn replace(&self, sink: M::Sink) -> Result<(), MachineError> {
        let state = &self.state;
        let is_upgrading = state.trust.borrow().lacks_results();
        state.update_trust(TrustEvent::Installing);
        state.writing.block().await;
        let _pause = state.lookahead.pause().await;
        let installed = self.worker.call(|applier| applier.install_repair(sink));
        let installed = installed.await.unwrap_or_else(|error| Err(ended(error)));
        let event = match installed {
            Ok(true) => TrustEvent::Installed,
            Ok(false) => TrustEvent::Overtaken,
            Err(error) => return Err(self.failed(error)),
        };
        let is_overtaken = event == TrustEvent::Overtaken;
        state.update_trust(event);
        // If a newer snapshot superseded the repair and the old state is still quarantined, no
        // entries are applied.
        if state.trust.borrow().applies() {
            self.catch_up().await.map_err(|error| self.failed(error))?;
        }
        if is_overtaken {
            return Err(rejected(OVERTAKEN.to_owned()));
        }
        self.replaced.fetch_add(1, Ordering::Relaxed);
        state.update_trust(TrustEvent::Replaced);
        if is_upgrading {
            tracing::debug!(node = %state.node, "received the results of the previous release");
            return Ok(());
        }
        let in_service = state.serves();
        tracing::warn!(
            node = %state.node,
            in_service,
            "replaced this node's state with the leader's"
        );
        Ok(())
    }

    /// Executes the commands of an earlier engine, whose results this node has been awaiting.
    ///
    /// # Errors
    ///
    /// Errors are local to this node and leave it out of service.
    pub(crate) async fn replay(&self) -> Result<(), MachineError> {
        let _pause = self.state.lookahead.pause().await;
        self.state.update_trust(TrustEvent::Replay);
        if *self.state.trust.borrow() == Trust::Replaying {
            self.catch_up().await.map_err(|error| self.failed(error))?;
        }
        // A repair that has begun meanwhile reports its own end.
        if *self.state.trust.borrow() == Trust::Replaying {
            self.state.update_trust(TrustEvent::Replaced);
        }
        Ok(())
    }

    fn failed(&self, error: MachineError) -> MachineError {
        self.state.quarantine(&error);
        error
    }

    /// Applies the entries that Raft has delivered beyond the installed state, up to a command for
    /// an earlier engine.
    async fn catch_up(&self) -> Result<(), MachineError> {
        loop {
            let next = self.state.next_index();
            let delivered = self.state.delivered.load(Ordering::SeqCst);
            if next >= delivered || !self.state.trust.borrow().applies() {
                return Ok(());
            }
            let mut entries = self.read(next, delivered).await?;
            while !entries.is_empty() && self.state.trust.borrow().applies() {
                self.apply(split_off_term(&mut entries)).await?;
            }
        }
    }

    async fn apply(&self, mut entries: VecDeque<Entry>) -> Result<(), MachineError> {
        let Some(term) = entries.front().map(|first| first.id.term) else {
            return Ok(());
        };
        self.state.writing.keep_only(term).await;
        loop {
            let applied = self.worker.call(move |applier| applier.apply(entries));
            let Err(Unapplied { rest, halt }) = applied.await.map_err(ended)? else {
                // If these entries replaced the state, new epochs are allowed again.
                self.state.writing.keep_only(term).await;
                return Ok(());
            };
            match halt {
                Halt::Failed(error) => return Err(error),
                Halt::EarlierEngine => {
                    self.state.update_trust(TrustEvent::EarlierEngine);
                    return Ok(());
                }
                Halt::Replaces => self.state.make_replaceable(&self.worker, &rest).await,
                Halt::Running => unreachable!("the lookahead is paused"),
                Halt::Gap => unreachable!("entries read from the log are consecutive"),
            }
            entries = rest;
        }
    }

    async fn read(&self, next: u64, end: u64) -> Result<VecDeque<Entry>, MachineError> {
        let range = LogIndex(next)..LogIndex(end);
        let read = await_callback(|done| self.state.log.read(range, READ_BYTES_MAX, done));
        let failed = |error: StorageError| {
            let retry = error.retry();
            MachineError::new(error, retry)
        };
        let read = read.await.map_err(ended)?;
        let entries = read.map_err(failed)?;
        assert!(
            !entries.is_empty(),
            "the log must contain the entries after a repair"
        );
        Ok(entries.into())
    }
}
