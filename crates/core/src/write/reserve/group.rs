//! Group commit for interactive transactions.
//!
//! A commit is normally sealed at once. If a pipelined transaction is next in the queue, the commit
//! instead waits briefly for that transaction, so that several commits share the cost of one log
//! entry. Pipelined transactions don't wait for earlier commits, so this delays none of them.
//!
//! Invariant: the group is empty whenever anything but a pipelined transaction runs in the epoch.

use crate::state::in_flight::Claims;
use crate::state::{BatchResult, epochs};
use crate::write::proposer::{Proposer, not_proposed};
use crate::write::requests::Waiting;
use crate::{EpochId, StateMachine, Step};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

/// Maximum number of commits in one entry.
const COMMITS_MAX: usize = 8;

/// Maximum time for which a commit waits for later commits, unless a statement is running.
const DELAY_MAX: Duration = Duration::from_millis(5);

pub(super) type CommitOf<M> = (Waiting<M>, Step<<M as StateMachine>::Reply>);
pub(super) type SealedOf<M> = BatchResult<Waiting<M>, <M as StateMachine>::Reply>;

/// The commits that have not been sealed yet.
pub(super) struct Group<M: StateMachine> {
    pub(super) epoch: EpochId,
    slots: Arc<Semaphore>,
    /// The in-flight slot for the next entry, or `None` if the last entry has used it.
    slot: Option<OwnedSemaphorePermit>,
    commits: Vec<CommitOf<M>>,
    claims: Option<Claims>,
    /// The time at which the commits must be sealed, if there are any.
    due: Option<Instant>,
}

impl<M: StateMachine> Group<M> {
    pub(super) fn new(slots: &Arc<Semaphore>, slot: OwnedSemaphorePermit, epoch: EpochId) -> Self {
        Self {
            epoch,
            slots: slots.clone(),
            slot: Some(slot),
            commits: Vec::new(),
            claims: None,
            due: None,
        }
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.commits.is_empty()
    }

    /// Returns whether the next commit may wait for yet another commit.
    pub(super) fn has_room(&self) -> bool {
        self.commits.len() + 1 < COMMITS_MAX && self.due.is_none_or(|due| Instant::now() < due)
    }

    /// Waits until the commits must be sealed. Never completes if there are none.
    pub(super) fn wait_until_due(&self) -> impl Future<Output = ()> + use<M> {
        // The future doesn't borrow the group, because replies aren't `Sync`.
        let due = self.due;
        async move {
            match due {
                Some(due) => tokio::time::sleep_until(due).await,
                None => std::future::pending().await,
            }
        }
    }

    /// Waits for an in-flight slot, unless the group has one. This method is cancel safe.
    pub(super) async fn acquire_slot(&mut self) {
        if self.slot.is_none() {
            let slot = self.slots.clone().acquire_owned().await;
            self.slot = Some(slot.expect("the semaphore is never closed"));
        }
    }

    /// Like [`acquire_slot`](Self::acquire_slot), but returns false instead of waiting.
    pub(super) fn try_acquire_slot(&mut self) -> bool {
        if self.slot.is_none() {
            self.slot = self.slots.clone().try_acquire_owned().ok();
        }
        self.slot.is_some()
    }

    pub(super) fn add(&mut self, commit: CommitOf<M>) {
        self.commits.push(commit);
        self.due.get_or_insert_with(|| Instant::now() + DELAY_MAX);
    }

    pub(super) fn add_claims(&mut self, claims: Claims) {
        match &mut self.claims {
            Some(earlier) => earlier.absorb(claims),
            None => self.claims = Some(claims),
        }
    }
}

impl<M: StateMachine> Proposer<M> {
    /// Seals the group's commits. Returns `None` if the epoch has ended.
    pub(super) async fn seal_group(&self, epoch: EpochId) -> Option<SealedOf<M>> {
        let seal = |it: &mut M::Epoch| epochs::seal_batch(it, Vec::new());
        self.database.epochs.within(epoch, seal).await
    }

    /// Proposes the group's commits, followed by those in `sealed`. If the epoch ended before they
    /// could be sealed, none of them takes effect.
    pub(super) async fn propose_group(
        &mut self,
        group: &mut Group<M>,
        sealed: Option<SealedOf<M>>,
    ) {
        let commits = std::mem::take(&mut group.commits);
        let claims = group.claims.take();
        group.due = None;
        let Some(mut sealed) = sealed else {
            drop(claims);
            return not_proposed::<M>(commits);
        };
        sealed.steps.splice(..0, commits);
        let slot = group.slot.take().expect("a commit acquires a slot first");
        let claims = claims.unwrap_or_else(|| self.database.in_flight.claims());
        self.propose(slot, group.epoch, sealed, claims).await;
    }
}
