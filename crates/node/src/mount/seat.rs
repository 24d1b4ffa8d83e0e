//! The place of one transaction, or of a chain, in the writer's queue. It keeps the leader's hold
//! alive, and follows the leadership from node to node.
//!
//! A transaction that has had the writer *reclaims* it from a new leader, which delays all other
//! writes for a moment. Any write that came first would make the transaction's commit fail.

use super::holds::LEASE;
use super::state::Mounts;
use crate::WRITE_WAIT_MAX;
use crate::peer::{self, HoldId, PeerRequest, PeerResponse, Progress, WriterCall, WriterResult};
use sqlrep_core::{EntryId, LogIndex, NodeId, Retry, WriteError};
use sqlrep_env::Lock;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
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

pub(super) struct Seat {
    pub(super) mounts: Arc<Mounts>,
    /// A description of the client whose turn it is.
    pub(super) client: Lock<String>,
    state: Mutex<State>,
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

impl Seat {
    pub(super) fn new(mounts: Arc<Mounts>) -> Arc<Self> {
        let state = Mutex::default();
        Arc::new(Self {
            mounts,
            client: Lock::default(),
            state,
            writer: OnceLock::new(),
        })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// See [`Claim::wait`](super::claim::Claim::wait).
    pub(super) async fn wait(&self, deadline: Instant) -> Result<Wait, WriteError> {
        let mut since = Instant::now();
        loop {
            let error = match self.call_for_writer(deadline).await {
                Ok(Progress::Granted { index, checksum }) => {
                    self.writer.get_or_init(|| self.mounts.node.writers.clone());
                    let mut state = self.state();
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
                // The leader's release can't reclaim, but it may know the ordinary request.
                Err(WriteError::Unsupported { .. })
                    if std::mem::take(&mut self.state().reclaims) =>
                {
                    WriteError::NotDone
                }
                Err(error) => error,
            };
            self.abandon();
            if !is_transient(&error) {
                return Err(error);
            }
            back_off(error, deadline).await?;
            since = Instant::now();
        }
    }

    async fn call_for_writer(&self, deadline: Instant) -> WriterResult {
        let (mounts, State { at, reclaims, .. }) = (&self.mounts, *self.state());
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
        *self.state() = State {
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
        while !self.state().is_granted {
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
        let mut applied = self.mounts.peers.member.applied();
        loop {
            let State {
                at,
                term,
                is_granted,
                ..
            } = *self.state();
            let is_later = |id: &Option<EntryId>| id.is_some_and(|id| id.term.0 > term);
            if let Some(at) = at.filter(|_| is_granted) {
                tokio::select! {
                    biased;
                    // A new leader's first entry also shows that the same node was elected again.
                    true = async { applied.wait_for(is_later).await.is_ok() } => self.abandon(),
                    () = self.renew(at) => return,
                }
            }
            if Box::pin(self.obtain(deadline)).await.is_err() {
                return;
            }
        }
    }

    /// Renews a hold, and returns when the leader reports that the hold has ended.
    async fn renew(&self, HoldAt { leader, hold }: HoldAt) {
        loop {
            sleep(RENEW_INTERVAL).await;
            let renewed = self.mounts.call_writer(leader, WriterCall::Renew { hold });
            if renewed.await == Err(WriteError::NotDone) {
                return;
            }
        }
    }

    /// Waits for the writer, unless the hold has it, and passes the hold to the caller.
    pub(super) async fn take_granted(&self, deadline: Instant) -> Result<HoldAt, WriteError> {
        self.obtain(deadline).await?;
        self.take().ok_or(WriteError::NotDone)
    }

    pub(super) fn take(&self) -> Option<HoldAt> {
        let mut state = self.state();
        state.is_granted = false;
        state.at.take()
    }

    /// Continues with a hold that the leader has put at the front of its queue.
    pub(super) fn follow(&self, at: HoldAt) {
        self.state().at = Some(at);
    }

    pub(super) fn has_hold(&self) -> bool {
        self.state().at.is_some()
    }

    pub(super) fn abandon(&self) {
        if let Some(at) = self.take() {
            self.mounts.abandon_hold(at);
        }
    }
}

impl Mounts {
    /// Sends a call to `leader`, which may be this node.
    pub(super) async fn call_writer(&self, leader: NodeId, call: WriterCall) -> WriterResult {
        if leader == self.peers.node {
            return Box::pin(
                self.node
                    .holds
                    .serve(&self.peers.member, self.storage.store(), call),
            )
            .await;
        }
        let wait_max = match call {
            WriterCall::Commit { .. }
            | WriterCall::FencedCommit { .. }
            | WriterCall::CommitChain { .. }
            | WriterCall::Stage { .. } => WRITE_WAIT_MAX + LEASE,
            _ => LEASE,
        };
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
            // The leader couldn't decode the call.
            Ok(PeerResponse::Rejected(_)) => Err(WriteError::Unsupported {
                what: format!(
                    "the leader, node {}, runs an earlier release that doesn't accept writes from \
                     a mount; upgrade it, or transfer the leadership",
                    leader.name()
                ),
            }),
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

    pub(super) async fn release_hold(&self, HoldAt { leader, hold }: HoldAt) {
        // If the call fails, the hold ends with its lease.
        drop(self.call_writer(leader, WriterCall::Release { hold }).await);
    }

    /// Releases a hold in the background, because its leader may not respond.
    pub(super) fn abandon_hold(self: &Arc<Self>, at: HoldAt) {
        let mounts = self.clone();
        tokio::spawn(async move { mounts.release_hold(at).await });
    }
}
