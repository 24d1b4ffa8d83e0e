//! This node's side of the hold of one transaction, or of a chain. It keeps the hold alive, and
//! follows the leadership from node to node.
//!
//! A transaction that has had the writer *reclaims* it from a new leader, which delays all other
//! writes for a moment. Any write that came first would make the transaction's commit fail.
//!
//! A transaction also keeps the writer if the connection to the leader is reset, even in COMMIT.

use super::holds::LEASE;
use super::state::Mounts;
use sqlrep_core::{EntryId, LogIndex, NodeId, Retry, WriteError};
use sqlrep_engine::invariant;
use sqlrep_engine::peer::{
    self, HoldId, PeerRequest, PeerResponse, Progress, WriterCall, WriterResult,
};
use sqlrep_env::Lock;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Interval at which a hold that has the writer is renewed.
const RENEW_INTERVAL: Duration = Duration::from_millis(750);

/// Time after which a leader that is occupied with other work, such as a long statement or a
/// compaction, counts as busy. The application's busy handler then decides how long to wait. A
/// leadership transfer takes less time, and must not cause `SQLITE_BUSY`.
const BUSY_AFTER: Duration = Duration::from_secs(2);

/// Delay before the next attempt, while the leadership is changing.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// A hold on a leader.
#[derive(Clone, Copy)]
pub(super) struct HoldAt {
    pub(super) leader: NodeId,
    pub(super) hold: HoldId,
}

/// The result of waiting for the writer.
pub(super) enum Wait {
    /// Another transaction is ahead, or the leader is occupied for a long time.
    Queued,
    /// The claim has the writer, on the state with this log index and checksum.
    Granted { index: LogIndex, checksum: u64 },
    /// Another client of this node has passed the writer on, after commits that are undecided.
    Passed,
}

/// Dropping it releases its holds.
pub(super) struct HoldClient {
    pub(super) mounts: Arc<Mounts>,
    /// A description of the client whose turn it is.
    pub(super) client: Lock<String>,
    state: Lock<State>,
    /// The holds of one attempt that is running or has failed. They may still have the writer.
    spent: Lock<Vec<HoldAt>>,
    /// Set once the transaction has had the writer, so that the node can report that.
    writer: OnceLock<Arc<()>>,
}

#[derive(Clone, Copy, Default)]
struct State {
    at: Option<HoldAt>,
    /// The Raft term in which the hold was requested.
    term: u64,
    /// Whether the hold has the writer.
    is_granted: bool,
    /// Whether the transaction has had the writer, through any hold.
    reclaims: bool,
}

/// Returns whether a call that failed with `error` had no effect, and may soon succeed.
pub(super) const fn is_transient(error: &WriteError) -> bool {
    matches!(
        error,
        WriteError::NotLeader { .. }
            | WriteError::NotDone
            | WriteError::Overloaded
            | WriteError::Stopped
            // One of the two nodes is about to apply a change of the catalog or a snapshot.
            | WriteError::Unbound
    )
}

/// Waits before another attempt. Returns `error` instead if there is no time for one.
pub(super) async fn back_off(error: WriteError, deadline: Instant) -> Result<(), WriteError> {
    if Instant::now() + RETRY_DELAY >= deadline {
        return Err(error);
    }
    sleep(RETRY_DELAY).await;
    Ok(())
}

impl HoldClient {
    pub(super) fn new(mounts: Arc<Mounts>) -> Arc<Self> {
        Arc::new(Self {
            mounts,
            client: Lock::default(),
            state: Lock::default(),
            spent: Lock::default(),
            writer: OnceLock::new(),
        })
    }

    /// See [`Claim::wait`](super::claim::Claim::wait).
    pub(super) async fn wait(&self, deadline: Instant) -> Result<Wait, WriteError> {
        let mut since = Instant::now();
        loop {
            let progress = self.call_for_writer(deadline).await;
            let error = match progress.inspect(|_| self.release_spent()) {
                Ok(Progress::Granted { index, checksum }) => {
                    self.writer.get_or_init(|| self.mounts.node.writers.clone());
                    let mut state = self.state.lock();
                    (state.is_granted, state.reclaims) = (true, true);
                    return Ok(Wait::Granted { index, checksum });
                }
                Ok(Progress::Queued) => return Ok(Wait::Queued),
                Ok(_) if since.elapsed() >= BUSY_AFTER => return Ok(Wait::Queued),
                Ok(_) if Instant::now() < deadline => continue,
                Ok(_) => WriteError::Expired {
                    waited: since.elapsed(),
                },
                // Waiting for the writer changes nothing, so a lost response is harmless.
                Err(WriteError::Unknown { .. }) => WriteError::NotLeader { leader: None },
                Err(error) => error,
            };
            self.retire();
            if !is_transient(&error) {
                return Err(error);
            }
            back_off(error, deadline).await?;
            since = Instant::now();
        }
    }

    /// Stops using a hold after a failed call (invariant 5 of the crate).
    fn retire(&self) {
        let reclaims = self.state.lock().reclaims;
        let Some(at) = self.take() else {
            return;
        };
        let mut spent = self.spent.lock();
        match reclaims && spent.is_empty() {
            true => spent.push(at),
            false => self.mounts.abandon_hold(at),
        }
    }

    fn release_spent(&self) {
        for at in self.spent.lock().drain(..) {
            self.mounts.abandon_hold(at);
        }
    }

    async fn call_for_writer(&self, deadline: Instant) -> WriterResult {
        let (mounts, State { at, reclaims, .. }) = (&self.mounts, *self.state.lock());
        if let Some(HoldAt { leader, hold }) = at {
            return mounts.call_writer(leader, WriterCall::Renew { hold }).await;
        }
        let wait_max = deadline.saturating_duration_since(Instant::now());
        let leader = mounts.peers.member.leader(wait_max).await?;
        let (hold, client) = (
            mounts.storage.env().entropy.next(),
            self.client.lock().clone(),
        );
        let term = mounts.peers.member.term().0;
        *self.state.lock() = State {
            at: Some(HoldAt { leader, hold }),
            term,
            is_granted: false,
            reclaims,
        };
        let call = match reclaims {
            true => WriterCall::Reclaim { hold, client },
            false => WriterCall::Reserve { hold, client },
        };
        mounts.call_writer(leader, call).await
    }

    /// Waits for the writer, unless the hold has it.
    async fn obtain(&self, deadline: Instant) -> Result<(), WriteError> {
        let since = Instant::now();
        while !self.state.lock().is_granted {
            if matches!(self.wait(deadline).await?, Wait::Queued) && Instant::now() >= deadline {
                let waited = since.elapsed();
                return Err(WriteError::Expired { waited });
            }
        }
        Ok(())
    }

    /// Keeps the writer across changes of the leader. Returns if the writer is lost in another way,
    /// or can't be reclaimed before `deadline`.
    pub(super) async fn keep(&self, deadline: Instant) {
        loop {
            let State { at, is_granted, .. } = *self.state.lock();
            if let Some(at) = at.filter(|_| is_granted) {
                tokio::select! {
                    biased;
                    () = self.wait_for_later_term() => self.abandon(),
                    () = self.renew(at) => return,
                }
            }
            if Box::pin(self.obtain(deadline)).await.is_err() {
                return;
            }
        }
    }

    /// Waits for a new leader's first entry, which also shows that the same node was elected again.
    pub(super) async fn wait_for_later_term(&self) {
        let term = self.state.lock().term;
        let is_later = |id: &Option<EntryId>| id.is_some_and(|id| id.term.0 > term);
        let mut applied = self.mounts.peers.member.applied();
        if applied.wait_for(is_later).await.is_err() {
            std::future::pending().await
        }
    }

    /// Renews a hold, and returns when the leader reports that the hold has ended.
    pub(super) async fn renew(&self, HoldAt { leader, hold }: HoldAt) {
        loop {
            sleep(RENEW_INTERVAL).await;
            let renewed = self.mounts.call_writer(leader, WriterCall::Renew { hold });
            if renewed.await == Err(WriteError::NotDone) {
                return;
            }
        }
    }

    /// Waits for the writer, unless the hold has it, and spends the hold on one attempt to commit.
    pub(super) async fn spend(&self, deadline: Instant) -> Result<HoldAt, WriteError> {
        self.obtain(deadline).await?;
        let at = self.take().ok_or(WriteError::NotDone)?;
        invariant!(
            self.spent.lock().is_empty(),
            "one attempt to commit runs at a time"
        );
        self.spent.lock().push(at);
        Ok(at)
    }

    /// Names the hold that the attempt on `at` requests for the next transaction.
    pub(super) fn name_next(&self, at: HoldAt) -> HoldAt {
        let hold = self.mounts.storage.env().entropy.next();
        let next = HoldAt { hold, ..at };
        self.spent.lock().push(next);
        next
    }

    fn take(&self) -> Option<HoldAt> {
        let mut state = self.state.lock();
        state.is_granted = false;
        state.at.take()
    }

    /// Records that a commit has ended its hold, and has put `next` at the front of the queue.
    pub(super) fn record_commit(&self, next: Option<HoldAt>) {
        invariant!(
            !self.has_hold(),
            "nobody requests a hold while a chain is sent"
        );
        self.spent.lock().clear();
        self.state.lock().at = next;
    }

    pub(super) fn has_hold(&self) -> bool {
        self.state.lock().at.is_some()
    }

    /// Releases the hold, and waits for the leader. If that fails or is cancelled, dropping the
    /// client tries again.
    pub(super) async fn release(&self) {
        self.release_spent();
        let at = self.state.lock().at;
        if let Some(at) = at
            && self.mounts.try_release(at).await
        {
            self.take();
        }
    }

    /// Releases all holds in the background.
    pub(super) fn abandon(&self) {
        self.release_spent();
        if let Some(at) = self.take() {
            self.mounts.abandon_hold(at);
        }
    }
}

impl Drop for HoldClient {
    fn drop(&mut self) {
        self.abandon();
    }
}

impl Mounts {
    /// Sends a call without pages.
    async fn call_writer(&self, leader: NodeId, call: WriterCall) -> WriterResult {
        self.call_writer_within(leader, call, LEASE).await
    }

    /// Sends a call to `leader`, which may be this node.
    pub(super) async fn call_writer_within(
        &self,
        leader: NodeId,
        call: WriterCall,
        wait_max: Duration,
    ) -> WriterResult {
        if leader == self.peers.node {
            return Box::pin(
                self.node
                    .holds
                    .serve(&self.peers.member, self.storage.store(), call),
            )
            .await;
        }
        let request = PeerRequest::Writer(call);
        let member = &self.peers.member;
        let called = tokio::select! {
            biased;
            called = Box::pin(peer::call_leader(member, leader, &request, wait_max)) => called,
            // The time to reclaim the writer is too short to wait for a deposed leader.
            () = member.other_leader_elected(leader) => {
                let cause = "another leader took over before the response".to_owned();
                return Err(WriteError::Unknown { cause });
            }
        };
        match called {
            Ok(PeerResponse::Writer(result)) => result,
            Ok(_) => Err(WriteError::Unknown {
                cause: "the leader sent an unexpected response".to_owned(),
            }),
            Err(error) if error.retry() == Retry::Safe => {
                Err(WriteError::NotLeader { leader: None })
            }
            Err(error) => Err(WriteError::Unknown {
                cause: error.to_string(),
            }),
        }
    }

    async fn try_release(&self, HoldAt { leader, hold }: HoldAt) -> bool {
        let release = WriterCall::Release { hold };
        if leader == self.peers.node {
            return self.call_writer(leader, release).await.is_ok();
        }
        // Unlike a call to the leader, a plain call also leaves a node whose disk has stalled. The
        // hold would otherwise block all writers for the rest of its lease.
        let request = PeerRequest::Writer(release);
        let called = peer::call(&self.peers.member, leader, &request, LEASE);
        tokio::select! {
            biased;
            called = Box::pin(called) => matches!(called, Ok(PeerResponse::Writer(Ok(_)))),
            // A deposed leader's holds have ended, and it may never respond.
            () = self.peers.member.other_leader_elected(leader) => false,
        }
    }

    /// Releases a hold in the background, because its leader may not respond.
    fn abandon_hold(self: &Arc<Self>, at: HoldAt) {
        // Without a runtime, the node is being dropped.
        let (Ok(runtime), mounts) = (tokio::runtime::Handle::try_current(), self.clone()) else {
            return;
        };
        runtime.spawn(async move {
            // The second call uses a new connection. If it fails too, the lease ends the hold.
            if !mounts.try_release(at).await {
                mounts.try_release(at).await;
            }
        });
    }
}
