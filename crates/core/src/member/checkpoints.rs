//! When a checkpoint is made, and what it allows: the log is purged behind what is durable.
//!
//! ```text
//!   every second, or on demand ─► checkpoint ─► Raft is told (safety rule 15: snapshot position) ─► purge, a tail stays
//! ```
//!
//! Invariant: Raft is told only of what is durable, so what it purges is never above the log's floor, nor above a snapshot that is
//! on its way.

use crate::raft::Raft;
use crate::state::checkpoint::Checkpointer;
use crate::{EntryId, MemberError, NodeId, StateMachine};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

/// Demands that wait for a checkpoint.
pub(super) const DEMANDS_MAX: usize = 64;

/// A caller wants a checkpoint: at once if it says so, and its outcome.
pub(super) struct Demand {
    now: bool,
    done: oneshot::Sender<Result<Option<EntryId>, MemberError>>,
}

/// Has one made, and waits for it.
pub(super) async fn demand(
    demands: &mpsc::Sender<Demand>,
    now: bool,
    node: NodeId,
) -> Result<Option<EntryId>, MemberError> {
    let (done, outcome) = oneshot::channel();
    let stopped = || MemberError::Stopped {
        node,
        why: "no checkpoints are made any more".to_owned(),
    };
    let demanded = demands.send(Demand { now, done }).await;
    demanded.map_err(|_| stopped())?;
    outcome.await.map_err(|_| stopped())?
}

/// Makes checkpoints, one after the other.
pub(super) async fn keep_checkpoints<M: StateMachine>(
    raft: Raft<M>,
    mut demands: mpsc::Receiver<Demand>,
) {
    let state = raft.state();
    let checkpointer = Checkpointer::start(state.clone());
    let every = Duration::from_millis(state.settings.checkpoint_every_ms);
    loop {
        let demand = tokio::select! {
            biased;
            demand = demands.recv() => match demand {
                Some(demand) => Some(demand),
                None => return,
            },
            () = state.rhythm.next(every) => None,
        };
        let now = demand.as_ref().is_some_and(|demand| demand.now);
        let outcome = checkpointer.run(now, || !demands.is_empty()).await;
        if let Ok(Some(durable)) = outcome {
            raft.note_durable(durable).await;
            if let Some(upto) = state.purgeable() {
                raft.purge(upto).await;
            }
        }
        if let Some(demand) = demand {
            // The caller may have gone.
            demand.done.send(outcome).ok();
        } else if let Err(error) = outcome {
            tracing::debug!(node = %state.node, %error, "no checkpoint");
        }
    }
}
