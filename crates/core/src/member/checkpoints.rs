//! Scheduling of checkpoints, and of the log purges that they allow.
//!
//! ```text
//!   every second, or on demand ─► checkpoint ─► notify Raft ─► purge the log, keeping a tail
//! ```
//!
//! Invariant: Raft is notified only of durable states (safety rule 15: snapshot position), so it
//! never purges beyond the log's floor or beyond a snapshot that is being transferred.

use crate::raft::Raft;
use crate::state::checkpoint::Checkpointer;
use crate::{EntryId, MemberError, NodeId, StateMachine};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

/// Maximum number of queued checkpoint requests.
pub(super) const REQUESTS_MAX: usize = 64;

/// A request for a checkpoint. `now` forces a checkpoint even if none is due.
pub(super) struct CheckpointRequest {
    now: bool,
    done: oneshot::Sender<Result<Option<EntryId>, MemberError>>,
}

/// Requests a checkpoint and waits for the result.
pub(super) async fn request(
    checkpoint_requests: &mpsc::Sender<CheckpointRequest>,
    now: bool,
    node: NodeId,
) -> Result<Option<EntryId>, MemberError> {
    let (done, outcome) = oneshot::channel();
    let stopped = || MemberError::Stopped {
        node,
        why: "the checkpoint task has stopped".to_owned(),
    };
    let received = checkpoint_requests
        .send(CheckpointRequest { now, done })
        .await;
    received.map_err(|_| stopped())?;
    outcome.await.map_err(|_| stopped())?
}

/// Runs checkpoints one at a time, periodically and on request.
pub(super) async fn run_checkpoints<M: StateMachine>(
    raft: Raft<M>,
    mut checkpoint_requests: mpsc::Receiver<CheckpointRequest>,
) {
    let state = raft.state();
    let checkpointer = Checkpointer::start(state.clone());
    let every = Duration::from_millis(state.settings.checkpoint_every_ms);
    loop {
        let request = tokio::select! {
            biased;
            request = checkpoint_requests.recv() => match request {
                Some(request) => Some(request),
                None => return,
            },
            () = state.ticker.next(every) => None,
            () = state.checkpoint_awaited.notified() => None,
        };
        let now = request.as_ref().is_some_and(|request| request.now);
        let outcome = checkpointer
            .run(now, || !checkpoint_requests.is_empty())
            .await;
        if let Ok(Some(durable)) = outcome {
            raft.note_durable(durable).await;
            // The log deletes no file while a purge is pending, so purges must not overlap.
            if let Some(upto) = state.purgeable().filter(|_| !state.syncs.is_purging()) {
                raft.purge(upto).await;
            }
        }
        if let Some(request) = request {
            // The caller may have stopped waiting.
            request.done.send(outcome).ok();
        } else if let Err(error) = outcome {
            tracing::debug!(node = %state.node, %error, "checkpoint failed");
        }
    }
}
