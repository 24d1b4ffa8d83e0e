//! Changing the cluster settings. A change is a log entry, so it takes effect at the same log
//! position on every member.
//!
//! Invariant: the write queues are paused until the outcome of the entry is known, and all
//! speculatively executed requests precede the entry in the log. The exception is an *amendment*,
//! which changes nothing that an epoch depends on.

use crate::cluster::Membership;
use crate::peers::ChangeError;
use crate::state::{Content, LocalState};
use crate::write::Writes;
use crate::{Retry, StateMachine, WriteError};
use bytes::Bytes;
use tokio::sync::oneshot;

impl<M: StateMachine> Membership<M> {
    /// Replaces the settings `from` with `to`.
    pub(super) async fn change_settings_here(
        &self,
        from: Bytes,
        to: Bytes,
    ) -> Result<(), ChangeError> {
        let lock = self.lock_changes().await;
        self.ensure_leader()?;
        let (state, writes) = (self.state.clone(), self.writes.clone());
        let (mut sender, receiver) = oneshot::channel();
        // The entry may commit after the caller has stopped waiting. The epoch must end then too,
        // or the leader would go on executing writes under the old settings.
        self.tasks.spawn_request(async move {
            let _lock = lock;
            let _pause = writes.writers.pause();
            tokio::select! {
                biased;
                () = sender.closed() => return,
                () = writes.writers.drained() => {}
            }
            let changed = propose(&state, &writes, from, to).await;
            if matches!(changed, Ok(true)) {
                state.writing.end_if(|_| true).await;
            }
            // The send fails only if the caller has stopped waiting.
            sender.send(changed.map(drop)).ok();
        });
        let stopped = ChangeError::NotLeader { leader: None };
        receiver.await.unwrap_or(Err(stopped))
    }

    /// See [`Member::amend_settings`](crate::Member::amend_settings).
    pub(crate) async fn amend_settings(
        &self,
        from: Bytes,
        to: Bytes,
        guard: impl Send + 'static,
    ) -> Result<(), ChangeError> {
        let lock = self.lock_changes().await;
        self.ensure_leader()?;
        let (state, writes) = (self.state.clone(), self.writes.clone());
        let (sender, receiver) = oneshot::channel();
        self.tasks.spawn_request(async move {
            let changed = propose(&state, &writes, from, to).await;
            drop((lock, guard));
            // The send fails only if the caller has stopped waiting.
            sender.send(changed.map(drop)).ok();
        });
        let stopped = ChangeError::NotLeader { leader: None };
        receiver.await.unwrap_or(Err(stopped))
    }
}

/// Proposes the change, and waits until it is applied. Returns whether it needed an entry.
async fn propose<M: StateMachine>(
    state: &LocalState<M>,
    writes: &Writes<M>,
    from: Bytes,
    to: Bytes,
) -> Result<bool, ChangeError> {
    let is_current = |settings: &Bytes| state.metadata.borrow().settings == *settings;
    if is_current(&to) {
        return Ok(false); // An earlier attempt succeeded, but its response was lost.
    }
    let content = Content::Settings {
        from,
        to: to.clone(),
    };
    let changed = writes.propose_internal(content, &[]);
    changed.await.map_err(|error| match error {
        WriteError::NotLeader { leader } => ChangeError::NotLeader { leader },
        error if error.retry() == Retry::Useless => ChangeError::rejected(error.to_string()),
        // A retry will detect whether the change was applied.
        _ => ChangeError::NotLeader { leader: None },
    })?;
    if !is_current(&to) {
        if !state.serves() {
            // This node may have skipped the entry, so the next leader must tell the outcome.
            return Err(ChangeError::NotLeader { leader: None });
        }
        let what = "the cluster settings were changed concurrently: check them and retry";
        return Err(ChangeError::rejected(what));
    }
    Ok(true)
}
