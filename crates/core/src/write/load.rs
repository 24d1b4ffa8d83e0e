//! The leader's side of a load, which replaces the cluster's state: proposing its parts and its
//! final entry. `state::loads` applies them.
//!
//! Invariant: all earlier requests are applied before the final entry is proposed, and the write
//! queue is paused until its outcome is known. No entry that was computed on the old state can
//! therefore follow it.

use crate::log_store::ENTRY_FRAME_BYTES;
use crate::state::{Content, LoadEnd};
use crate::write::Writes;
use crate::write::proposer::proposal_error_to_write_error;
use crate::write::writers::Writer;
use crate::{Binding, DatabaseId, EntryId, StateMachine, Term, WriteError, codec};
use bytes::Bytes;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// Time after which a load is abandoned if no new part arrives. A staged load blocks checkpoints.
const IDLE_MAX: Duration = Duration::from_secs(20);

/// Returns the error for a load that cannot continue.
pub(crate) fn load_aborted() -> WriteError {
    WriteError::Failed {
        what: "another load has begun, or a part of this one is missing".to_owned(),
    }
}

impl<M: StateMachine> Writes<M> {
    /// See [`Member::load_part`](crate::Member::load_part).
    pub(crate) async fn load_part(
        &self,
        binding: Binding,
        load: u64,
        part: u32,
        chunks: &[Bytes],
        base: Option<u64>,
    ) -> Result<(), WriteError> {
        if part == 1 && binding.id != DatabaseId::DEFAULT {
            // Only one load runs at a time, so it needs no permit.
            drop(self.copies.admit(&self.state).await?);
        }
        let staged = self.state.loads.borrow().staged;
        if part == 1 && staged.is_some_and(|(staged, _)| staged != load) {
            return Err(WriteError::Overloaded);
        }
        let content = Content::load(binding.id, load, part, base.is_some());
        let writer = self.bound_writer(binding).await?;
        let _pause = match base.filter(|_| part == 1) {
            Some(base) => {
                let pause = writer.queue.pause();
                writer.drained().await;
                let now = match self.state.machine.databases() {
                    Some(databases) => Some(databases.summary(binding.id).checksum),
                    None => self.state.machine.checksum_at(self.state.applied_index()),
                };
                if now != Some(base) {
                    return Err(WriteError::Conflict);
                }
                Some(pause)
            }
            None => None,
        };
        self.propose_internal(content, &codec::encode(&chunks))
            .await?;
        let staged = self.state.loads.borrow().staged;
        let is_staged = staged.is_some_and(|(staged, next)| staged == load && next > part);
        is_staged.then_some(()).ok_or_else(load_aborted)
    }

    /// See [`Member::load_end`](crate::Member::load_end).
    pub(crate) async fn load_end(
        self: &Arc<Self>,
        binding: Binding,
        load: u64,
        parts: u32,
    ) -> Result<EntryId, WriteError> {
        let (sender, receiver) = oneshot::channel();
        let writes = self.clone();
        // Run in a separate task, which continues if the caller is cancelled.
        self.tasks.spawn_request(async move {
            sender.send(writes.replace(binding, load, parts).await).ok();
        });
        receiver.await.unwrap_or(Err(WriteError::Stopped))
    }

    /// Waits until no load is staged, and returns how long that took.
    pub(crate) async fn wait_for_no_load(
        &self,
        wait_max: Duration,
    ) -> Result<Duration, WriteError> {
        let since = Instant::now();
        let mut loads = self.state.loads.subscribe();
        let ended = loads.wait_for(|loads| loads.staged.is_none());
        match tokio::time::timeout(wait_max, ended).await {
            Ok(Ok(_)) => Ok(since.elapsed()),
            Ok(Err(_)) => Err(WriteError::Stopped),
            Err(_) => Err(WriteError::Expired { waited: wait_max }),
        }
    }

    async fn bound_writer(&self, binding: Binding) -> Result<Arc<Writer<M>>, WriteError> {
        match self.raft.leader_term() {
            _ if binding.id == DatabaseId::DEFAULT => Ok(self.writers.default.clone()),
            None => Err(self.not_leader()),
            Some(_) if self.state.is_bound(binding) => self.writers.get(binding.id).await,
            Some(_) => Err(WriteError::Unbound),
        }
    }

    async fn replace(
        &self,
        binding: Binding,
        load: u64,
        parts: u32,
    ) -> Result<EntryId, WriteError> {
        if let Some((finished, LoadEnd::Replaced(at))) = self.state.loads.borrow().finished
            && finished == load
        {
            return Ok(at); // An earlier attempt succeeded, but its response was lost.
        }
        if parts == 0 {
            self.propose_internal(Content::Replace { load, parts }, &[])
                .await?;
            return Err(load_aborted());
        }
        let checked = self
            .raft
            .shared
            .worker
            .call(move |applier| applier.check_load(load));
        let checked = checked.await.map_err(|_| WriteError::Stopped)?;
        checked
            .ok_or_else(load_aborted)?
            .map_err(|error| WriteError::Failed {
                what: error.to_string(),
            })?;
        let writer = self.bound_writer(binding).await?;
        let _pause = writer.queue.pause();
        writer.drained().await;
        self.propose_internal(Content::Replace { load, parts }, &[])
            .await?;
        match self.state.loads.borrow().finished {
            Some((finished, LoadEnd::Replaced(at))) if finished == load => Ok(at),
            Some((finished, LoadEnd::Invalidated)) if finished == load => Err(WriteError::Conflict),
            Some((finished, LoadEnd::Dropped)) if finished == load => Err(load_aborted()),
            // This node has failed to apply the entry, or has already applied a later load. The
            // other members may have replaced their state.
            _ => Err(WriteError::Unknown {
                cause: "the load's last entry was committed, but this node lacks its result"
                    .to_owned(),
            }),
        }
    }

    /// Proposes an entry outside of any epoch and waits for its outcome.
    pub(crate) async fn propose_internal(
        &self,
        content: Content,
        body: &[u8],
    ) -> Result<EntryId, WriteError> {
        let term = self.raft.leader_term().filter(|_| self.state.can_lead());
        let term = term.ok_or_else(|| self.not_leader())?;
        self.propose_in(term, content, body).await
    }

    /// Commits a cut in `term`, even if this node doesn't apply entries at present.
    pub(crate) async fn commit_cut(&self, term: Term) -> Result<EntryId, WriteError> {
        self.propose_in(term, Content::Cut, &[]).await
    }

    /// Like [`propose_internal`](Self::propose_internal), but only in `term`.
    pub(super) async fn propose_in(
        &self,
        term: Term,
        content: Content,
        body: &[u8],
    ) -> Result<EntryId, WriteError> {
        if self.state.lacks_space()
            || !self
                .state
                .log
                .has_room(body.len() as u64 + ENTRY_FRAME_BYTES)
        {
            return Err(WriteError::DiskFull);
        }
        // The end of a load can be a cut too.
        let between_split_sets = match content {
            Content::Cut | Content::Replace { .. } => Some(self.writers.split_set.lock().await),
            _ => None,
        };
        let proposal = self.raft.propose_own(term, content, body).await;
        drop(between_split_sets);
        let mut proposal = proposal.ok_or(WriteError::Stopped)?;
        let applied = proposal.applied().await;
        applied.map_err(|error| proposal_error_to_write_error(self.state.node, error))
    }

    /// Abandons loads that make no progress, while this node is the leader.
    pub(crate) async fn run_load_watchdog(self: Arc<Self>) {
        let mut loads = self.state.loads.subscribe();
        loop {
            // This cannot fail, because `state` owns the sender.
            let staged = loads.wait_for(|loads| loads.staged.is_some()).await;
            let Some((load, next)) = staged.ok().and_then(|loads| loads.staged) else {
                return;
            };
            let moves = loads.wait_for(|loads| loads.staged != Some((load, next)));
            if tokio::time::timeout(IDLE_MAX, moves).await.is_err()
                && self.raft.leader_term().is_some()
            {
                tracing::warn!(
                    node = %self.state.node,
                    "abandoning a database load: timed out waiting for its next part"
                );
                let dropped = Content::Replace { load, parts: 0 };
                // If this fails, the next iteration retries.
                self.propose_internal(dropped, &[]).await.ok();
            }
        }
    }
}
