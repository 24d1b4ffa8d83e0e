//! Paced checkpoints, written in small steps that yield to log syncs.
//!
//! The checkpoint and the log share a device, and every client write waits for a log sync. Between
//! two steps of at most 1 MiB, a checkpoint therefore waits while a log sync is pending or running
//! (safety rule 12: paced checkpoints). The state machine limits that wait, and shortens it as its
//! memory usage grows. The wait is skipped if a caller has requested a checkpoint and is waiting
//! for it. A checkpoint thus always makes progress, however busy the log is.
//!
//! Invariant 1 (safety rules 15 (snapshot position) and 17 (log retention)): the log's floor is
//! raised to the durable position before that position is reported.
//!
//! Invariant 2 (safety rule 16: repair below Raft): an untrusted state is never checkpointed.

use crate::state::LocalState;
use crate::worker::Worker;
use crate::{
    AppliedState, CheckpointStep, EntryId, LogIndex, MachineError, MemberError, Retry, StateMachine,
};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

/// Interval between checks for a log sync, which is the resolution of tokio's timers.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Runs checkpoints on a dedicated worker.
pub(crate) struct Checkpointer<M: StateMachine> {
    state: Arc<LocalState<M>>,
    worker: Worker<()>,
    /// Whether a failure has been logged since the last success.
    is_failing: AtomicBool,
    /// The last durable index. A run also succeeds if no checkpoint was due.
    durable: AtomicU64,
}

impl<M: StateMachine> Checkpointer<M> {
    pub(crate) fn start(state: Arc<LocalState<M>>) -> Self {
        let worker = Worker::start(&*state.env.executor, "checkpoint", ());
        Self {
            state,
            worker,
            is_failing: AtomicBool::new(false),
            durable: AtomicU64::new(0),
        }
    }

    /// Writes a checkpoint if one is due, or unconditionally if `now` is set, and returns the
    /// durable position. `hurry` returns whether a caller is waiting for the next checkpoint.
    pub(crate) async fn run(
        &self,
        now: bool,
        hurry: impl Fn() -> bool,
    ) -> Result<Option<EntryId>, MemberError> {
        let state = &self.state;
        self.ensure_trusted()?;
        let durable = match state.log.durable() {
            Some(log_durable) => self.steps(log_durable, now, hurry).await?.id,
            None => None,
        };
        state.retention.durable(durable.map(|id| id.index));
        Ok(durable)
    }

    /// Fails if the state is not trusted (invariant 2).
    fn ensure_trusted(&self) -> Result<(), MemberError> {
        let trust = self.state.trust.borrow();
        let rejected = |what| Err(MemberError::Rejected { what });
        match trust.fault() {
            Some(fault) => rejected(format!(
                "cannot checkpoint an untrusted state: {}",
                fault.why
            )),
            None if !trust.may_respond() => rejected(
                "cannot checkpoint until this node's state has been compared with the other nodes"
                    .to_owned(),
            ),
            None => Ok(()),
        }
    }

    async fn steps(
        &self,
        log_durable: EntryId,
        now: bool,
        hurry: impl Fn() -> bool,
    ) -> Result<AppliedState, MemberError> {
        loop {
            match self.step(log_durable, now).await? {
                CheckpointStep::Done(end) => return Ok(end),
                CheckpointStep::More { patience } if !now && !patience.is_zero() => {
                    let quiet = self.wait_for_idle_log(&hurry);
                    // Continue with the next step whether the log became idle or the wait timed
                    // out.
                    tokio::time::timeout(patience, quiet).await.ok();
                }
                CheckpointStep::More { .. } => {}
            }
            self.ensure_trusted()?;
        }
    }

    /// Returns once the log is not syncing, or a caller is waiting for a checkpoint.
    async fn wait_for_idle_log(&self, hurry: impl Fn() -> bool) {
        while self.state.log.is_syncing() && !hurry() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn step(&self, log_durable: EntryId, now: bool) -> Result<CheckpointStep, MemberError> {
        let state = &self.state;
        let machine = state.machine.clone();
        let step = self
            .worker
            .call(move |()| machine.checkpoint_step(log_durable, now));
        let step = step.await.map_err(|ended| MemberError::Stopped {
            node: state.node,
            why: ended.to_string(),
        })?;
        if let Ok(CheckpointStep::Done(AppliedState { id: Some(id), .. })) = &step
            && self.durable.swap(id.index.0, Ordering::Relaxed) < id.index.0
            && self.is_failing.swap(false, Ordering::Relaxed)
        {
            tracing::info!(node = %state.node, "checkpoints no longer fail");
        }
        Ok(step.inspect_err(|error: &MachineError| match error.retry {
            Retry::Useless => state.quarantine(error),
            _ if self.is_failing.swap(true, Ordering::Relaxed) => {}
            _ => tracing::warn!(node = %state.node, %error, "checkpoint failed; will retry"),
        })?)
    }
}

impl<M: StateMachine> LocalState<M> {
    /// Returns the index up to which the log can be purged: the durable position, except for a tail
    /// that lets followers catch up without a snapshot. Returns `None` if there is nothing new to
    /// purge.
    pub(crate) fn purgeable(&self) -> Option<LogIndex> {
        let settings = &self.settings;
        let held_max = self.log_size.older_than(settings.log_retention_max_bytes);
        self.retention.cut_off(held_max);
        let log = self.log.state();
        let last = log.last.map_or(0, |id| id.index.0);
        let by_entries = last
            .checked_sub(settings.log_retention_entries)
            .map(LogIndex);
        let by_bytes = self.log_size.older_than(settings.log_retention_bytes);
        let upto = by_entries.max(by_bytes).min(self.retention.floor());
        debug_assert!(
            upto <= self.machine.durable().id.map(|id| id.index),
            "the log keeps the entries that a restart replays"
        );
        upto.filter(|upto| Some(*upto) > log.purged.map(|id| id.index))
    }
}
