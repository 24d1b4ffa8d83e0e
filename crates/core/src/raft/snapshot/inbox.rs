//! Keeps a partially received snapshot so that the transfer can resume on another link (safety rule
//! 11: pins and spilling).
//!
//! Invariant 1: only one link receives at a time. A newer link supersedes the older one and takes
//! over its data.
//!
//! Invariant 2: partial data is kept only while an [`InboxLease`] exists. It is deleted when the
//! last one is dropped, including at shutdown.

use crate::raft::wire::SnapshotName;
use crate::worker::Worker;
use crate::{AppliedState, Vote};
use sqlrep_env::Lock;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

/// A partially received snapshot. All chunks received so far have been written to the sink.
pub(super) struct Staged<S> {
    pub name: SnapshotName,
    /// The applied state named in the header.
    pub end: AppliedState,
    /// The sink, or `None` once it has been completed.
    pub sink: Worker<Option<S>>,
    pub chunks: u64,
    pub bytes: u64,
    /// Whether to tell the leader which data this node already has.
    pub offers: bool,
}

/// Data left over from earlier links.
pub(super) enum Leftover<S> {
    Nothing,
    /// Part of the snapshot that is being received now.
    Same(Staged<S>),
    /// Part of a different snapshot, which is abandoned.
    Other(Staged<S>),
}

struct State<S> {
    staged: Option<Staged<S>>,
    /// The last installed snapshot, and the vote that was returned to its sender.
    installed: Option<(SnapshotName, Vote)>,
    leases: usize,
    /// Whether the last snapshot could not be assembled.
    failed: bool,
}

/// Coordinates incoming transfers of one kind: Raft snapshots or repairs.
pub(crate) struct Inbox<S> {
    semaphore: Arc<Semaphore>,
    /// The sequence number of the newest lease.
    newest: watch::Sender<u64>,
    state: Lock<State<S>>,
}

impl<S> Default for Inbox<S> {
    fn default() -> Self {
        Self {
            semaphore: Arc::new(Semaphore::new(1)),
            newest: watch::channel(0).0,
            state: Lock::new(State {
                staged: None,
                installed: None,
                leases: 0,
                failed: false,
            }),
        }
    }
}

impl<S> Inbox<S> {
    fn state(&self) -> MutexGuard<'_, State<S>> {
        self.state.lock()
    }

    /// Returns whether a transfer is in progress.
    pub(crate) fn is_busy(&self) -> bool {
        self.semaphore.available_permits() == 0
    }

    /// Registers a new link, which supersedes all earlier links.
    pub(super) fn lease(self: &Arc<Self>) -> InboxLease<S> {
        let mut number = 0;
        self.newest.send_modify(|newest| {
            *newest += 1;
            number = *newest;
        });
        self.state().leases += 1;
        InboxLease {
            inbox: self.clone(),
            number,
            permit: None,
        }
    }
}

pub(super) struct InboxLease<S> {
    inbox: Arc<Inbox<S>>,
    number: u64,
    permit: Option<OwnedSemaphorePermit>,
}

impl<S> InboxLease<S> {
    /// Waits until the earlier links have released the inbox.
    pub(super) async fn begin(&mut self) {
        let permit = self.inbox.semaphore.clone().acquire_owned().await;
        self.permit = Some(permit.expect("the semaphore is never closed"));
    }

    /// Takes the data left over from earlier links.
    pub(super) fn take(&self, name: SnapshotName, end: &AppliedState) -> Leftover<S> {
        match self.inbox.state().staged.take() {
            None => Leftover::Nothing,
            Some(staged) if staged.name == name && staged.end == *end => Leftover::Same(staged),
            Some(staged) => Leftover::Other(staged),
        }
    }

    /// Returns whether a new transfer may reuse existing data. Reuse is not allowed if the last
    /// transfer failed, because the reused data could make every attempt fail.
    pub(super) fn may_offer(&self) -> bool {
        !std::mem::take(&mut self.inbox.state().failed)
    }

    /// Records that a snapshot could not be assembled.
    pub(super) fn record_failure(&self) {
        self.inbox.state().failed = true;
    }

    /// Returns the vote to respond with if this snapshot has already been installed.
    pub(super) fn installed(&self, name: SnapshotName) -> Option<Vote> {
        let installed = self.inbox.state().installed;
        installed.and_then(|(known, vote)| (known == name).then_some(vote))
    }

    pub(super) fn record_installed(&self, name: SnapshotName, vote: Vote) {
        self.inbox.state().installed = Some((name, vote));
    }

    /// Waits until a newer link has registered.
    pub(super) async fn superseded(&self) {
        let mut newest = self.inbox.newest.subscribe();
        // This cannot fail, because the inbox owns the sender.
        newest.wait_for(|newest| *newest != self.number).await.ok();
    }

    /// Keeps `staged` for up to `time`, so that another link can resume the transfer.
    pub(super) async fn keep(mut self, staged: Staged<S>, time: Duration) {
        self.inbox.state().staged = Some(staged);
        self.permit = None;
        tokio::time::timeout(time, self.superseded()).await.ok();
    }
}

impl<S> Drop for InboxLease<S> {
    fn drop(&mut self) {
        let mut state = self.inbox.state();
        state.leases -= 1;
        let unwanted = if state.leases == 0 {
            state.staged.take()
        } else {
            None
        };
        drop(state);
        drop(unwanted);
    }
}
