//! Changing the cluster settings. A change is a log entry, so it takes effect at the same log
//! position on every member.
//!
//! Invariant: the write queue is paused until the outcome of the entry is known, and all
//! speculatively executed requests precede the entry in the log.

use crate::cluster::Membership;
use crate::peers::ChangeError;
use crate::state::Content;
use crate::{Retry, StateMachine, WriteError};
use bytes::Bytes;

impl<M: StateMachine> Membership<M> {
    /// Replaces the settings `from` with `to`.
    pub(super) async fn change_settings_here(
        &self,
        from: Bytes,
        to: Bytes,
    ) -> Result<(), ChangeError> {
        let _lock = self.lock_changes().await;
        self.ensure_leader()?;
        let _pause = self.writes.queue.pause();
        self.writes.drained().await;
        let is_current = |settings: &Bytes| self.state.metadata.borrow().settings == *settings;
        if is_current(&to) {
            return Ok(()); // An earlier attempt succeeded, but its response was lost.
        }
        let content = Content::Settings {
            from,
            to: to.clone(),
        };
        let changed = self.writes.propose_internal(content, &[]);
        changed.await.map_err(|error| match error {
            WriteError::NotLeader { leader } => ChangeError::NotLeader { leader },
            error if error.retry() == Retry::Useless => ChangeError::refused(error.to_string()),
            // A retry will detect whether the change was applied.
            _ => ChangeError::NotLeader { leader: None },
        })?;
        if !is_current(&to) {
            let what = "the cluster settings were changed concurrently: check them and retry";
            return Err(ChangeError::refused(what));
        }
        if let Some(live) = self.state.epochs.current() {
            self.state.epochs.end(live).await;
        }
        Ok(())
    }
}
