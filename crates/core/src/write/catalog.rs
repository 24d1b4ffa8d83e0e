//! The leader's side of the entries that concern the catalog or all databases: changes of the
//! catalog, and cuts. `state::named` applies them.
//!
//! Invariant: a database's queue is paused, and none of its entries is in flight, from before a
//! change of its binding is proposed until the outcome is known. The binding that a request has
//! when it leaves the queue is therefore the one at its entry.

use crate::deadline::after;
use crate::peers::{PeerError, PeerRequest, PeerResponse};
use crate::state::keys::KeyOutcome;
use crate::state::{Content, CutNeed, Key};
use crate::write::Writes;
use crate::write::attempts::is_not_proposed;
use crate::write::writes::{call_error_to_write_error, leader_wait_ms};
use crate::{
    Binding, CatalogChange, CatalogError, Contents, DatabaseId, EntryId, StateMachine, WriteError,
    codec,
};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout, timeout_at};

/// Maximum time for which the applied state can't be checkpointed for lack of a cut.
const CUT_INTERVAL: Duration = Duration::from_secs(1);

/// The outcome of a change: the database's new binding, and the entry that made the change.
pub(crate) type Changed = Result<(Binding, EntryId), CatalogError>;

impl<M: StateMachine> Writes<M> {
    /// See [`Member::change_catalog`](crate::Member::change_catalog).
    pub(crate) async fn change_catalog(
        self: &Arc<Self>,
        change: CatalogChange,
        wait_max: Duration,
    ) -> Changed {
        let _pending = self.pending.enter().ok_or(WriteError::Stopped)?;
        let deadline = after(Instant::now(), wait_max);
        let (key, mut unknown) = (self.gateway_key(&codec::encode(&change)), None);
        loop {
            let (change, key) = (change.clone(), key.clone());
            let error = match self.attempt_change(change, key, deadline).await {
                Err(CatalogError::Write(error)) => error,
                decided => return decided,
            };
            let is_unknown = matches!(error, WriteError::Unknown { .. });
            if is_unknown {
                unknown = Some(error.clone());
            }
            if !(is_unknown || is_not_proposed(&error)) || !self.raft.poll_leader(deadline).await {
                return Err(unknown.unwrap_or(error).into());
            }
        }
    }

    async fn attempt_change(
        self: &Arc<Self>,
        change: CatalogChange,
        key: Key,
        deadline: Instant,
    ) -> Changed {
        let Some(leader) = self.raft.remote_leader() else {
            return self.change_catalog_here(change, key, deadline).await;
        };
        let wait_ms = leader_wait_ms(deadline);
        let request = PeerRequest::ChangeCatalog {
            change,
            key,
            wait_ms,
        };
        let error = match self.peers.call_leader(leader, request, deadline).await {
            // The leader is stopping, but this node is not.
            Ok(PeerResponse::CatalogChanged(Err(CatalogError::Write(WriteError::Stopped)))) => {
                return Err(WriteError::NotDone.into());
            }
            Ok(PeerResponse::CatalogChanged(changed)) => return changed,
            Ok(_) => PeerError::Mismatch { node: leader },
            Err(error) => error,
        };
        Err(call_error_to_write_error(&error).into())
    }

    /// Proposes a change on this node.
    pub(crate) async fn change_catalog_here(
        self: &Arc<Self>,
        change: CatalogChange,
        key: Key,
        deadline: Instant,
    ) -> Changed {
        let ((sender, receiver), writes) = (oneshot::channel(), self.clone());
        // The queue must stay paused even if the caller stops waiting.
        self.tasks.spawn_request(async move {
            sender
                .send(writes.propose_change(change, key, deadline).await)
                .ok();
        });
        let unknown = |cause: &str| {
            Err(WriteError::Unknown {
                cause: cause.to_owned(),
            }
            .into())
        };
        match timeout_at(deadline, receiver).await {
            Ok(Ok(changed)) => changed,
            Ok(Err(_)) => unknown("the node stopped before the change was committed"),
            Err(_) => unknown("timed out before the change was committed"),
        }
    }

    async fn propose_change(&self, change: CatalogChange, key: Key, deadline: Instant) -> Changed {
        let since = Instant::now();
        let term = self.raft.leader_term().filter(|_| self.state.serves());
        let term = term.ok_or_else(|| self.not_leader())?;
        // Until then, the catalog may lack the database whose queue has to be paused.
        let mut applied = self.state.applied.subscribe();
        let own =
            applied.wait_for(|at| at.is_some_and(|at| at.term >= term && at.index >= key.known));
        let expired = |_| WriteError::Expired {
            waited: since.elapsed(),
        };
        drop(timeout_at(deadline, own).await.map_err(expired)?);
        let _copy = match &change {
            CatalogChange::Create { contents, .. } if *contents != Contents::Empty => {
                // The rejection must arrive before the caller gives up with an unknown outcome.
                let wait_max = Duration::from_millis(leader_wait_ms(deadline));
                let admitted = timeout(wait_max, self.copies.admit(&self.state)).await;
                Some(admitted.map_err(|_| WriteError::Overloaded)??)
            }
            _ => None,
        };
        let mut targets = change.targets();
        if !targets.iter().all(|target| self.state.is_bound(*target)) {
            return self.outcome_of(&key).unwrap_or(Err(CatalogError::Unbound));
        }
        targets.retain(|target| target.id != DatabaseId::DEFAULT);
        let _pauses = Vec::from_iter(targets.iter().map(|it| self.writers.pause_one(it.id)));
        for writer in targets.iter().filter_map(|it| self.writers.find(it.id)) {
            timeout_at(deadline, writer.drained())
                .await
                .map_err(expired)?;
        }
        let new = match change {
            CatalogChange::Create { id: Some(id), .. } => id,
            _ => DatabaseId(self.state.env.entropy.next()),
        };
        let content = Content::Catalog {
            change,
            new,
            key: key.clone(),
        };
        let time = self.state.env.clock.wall().0.to_le_bytes();
        self.propose_in(term, content, &time).await?;
        let cause = "the change was committed, but this node hasn't applied it".to_owned();
        (self.outcome_of(&key)).unwrap_or(Err(WriteError::Unknown { cause }.into()))
    }

    /// Returns the outcome of the change with `key`, if it has been applied.
    fn outcome_of(&self, key: &Key) -> Option<Changed> {
        let keys = self.state.keys.borrow();
        match keys.check(self.state.key_limits, Some(key.known), key)? {
            KeyOutcome::Replayed { at, reply } => {
                let outcome: Result<Binding, CatalogError> = codec::decode(&reply?).ok()?;
                Some(outcome.map(|binding| (binding, at)))
            }
            KeyOutcome::Rejected(error) => Some(Err(error.into())),
            KeyOutcome::Executed => None,
        }
    }

    /// Proposes the cuts that are needed, while this node is the leader.
    pub(crate) async fn run_cuts(self: Arc<Self>) {
        let mut need = self.state.cut.subscribe();
        // These waits cannot fail, because `state` owns the sender.
        while need.wait_for(|need| *need != CutNeed::None).await.is_ok() {
            let decided = async { need.wait_for(|need| *need != CutNeed::Soon).await.map(drop) };
            let _is_late = timeout(CUT_INTERVAL, decided).await;
            if *need.borrow() == CutNeed::None {
                continue;
            }
            if let Err(error) = self.propose_internal(Content::Cut, &[]).await {
                tracing::trace!(node = %self.state.node, %error, "proposed no cut");
                sleep(CUT_INTERVAL).await;
            }
        }
    }
}
