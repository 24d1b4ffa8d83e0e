//! A connection's claim on the cluster's writer. It follows the leadership from node to node, keeps
//! the leader's hold alive, and ends that hold when the client's time is up.

use super::holds::LEASE;
use super::state::Mounts;
use crate::WRITE_WAIT_MAX;
use crate::peer::{self, HoldId, PeerRequest, PeerResponse, Progress, WriterCall, WriterResult};
use sqlrep_core::{LogIndex, NodeId, Retry, WriteError};
use sqlrep_pages_wire::Hello;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};

/// Interval at which a hold that has the writer is renewed.
const RENEW_INTERVAL: Duration = Duration::from_millis(750);

/// Time after which a leader that is occupied with other work, such as a long statement or a
/// compaction, counts as busy. The application's busy handler then decides how long to wait. A
/// leadership transfer takes less time, and must not cause `SQLITE_BUSY`.
const BUSY_AFTER: Duration = Duration::from_secs(2);

/// Delay before the next attempt, while the leadership is changing.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// Maximum number of characters of a program's name in the status and the log.
const PROGRAM_CHARS_MAX: usize = 64;

/// The process at the other end of a connection.
pub(super) struct Client {
    process: u32,
    pub(super) description: String,
    /// Maximum time for which a request waits for a leader.
    pub(super) wait_max: Duration,
}

impl Client {
    pub(super) fn new(hello: &Hello, node: NodeId) -> Self {
        let printable = hello.program.chars().filter(|it| !it.is_control());
        let program: String = printable.take(PROGRAM_CHARS_MAX).collect();
        let (process, node) = (hello.process, node.name());
        Self {
            process,
            description: format!("process {process} ({program}) on node {node}"),
            // Even a healthy cluster needs some time to respond.
            wait_max: Duration::from_millis(hello.wait_ms.max(1000).into()),
        }
    }
}

/// A hold on a leader.
#[derive(Clone, Copy)]
pub(super) struct HoldAt {
    pub(super) leader: NodeId,
    pub(super) hold: HoldId,
}

/// The result of waiting for the writer.
pub(super) enum Turn {
    /// Another transaction is ahead, or the leader is occupied for a long time.
    Queued,
    /// The claim has the writer, on the state with this log index and checksum.
    Granted { index: LogIndex, checksum: u64 },
}

pub(super) struct Claim {
    mounts: Arc<Mounts>,
    client: Arc<Client>,
    at: Option<HoldAt>,
    kept: Option<Kept>,
}

/// The time until which the client may keep the writer, and the task that enforces it.
struct Kept {
    until: Instant,
    /// Set by whichever comes first: the task ends the hold, or the connection extends it. The two
    /// run on different threads, so comparing the time can't decide that.
    is_decided: Arc<AtomicBool>,
    _task: JoinSet<()>,
}

/// Returns whether a call that failed with `error` had no effect, and may soon succeed.
pub(super) const fn is_transient(error: &WriteError) -> bool {
    matches!(
        error,
        WriteError::NotLeader { .. }
            | WriteError::NotDone
            | WriteError::Overloaded
            | WriteError::Stopped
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

impl Claim {
    pub(super) const fn new(mounts: Arc<Mounts>, client: Arc<Client>) -> Self {
        Self {
            mounts,
            client,
            at: None,
            kept: None,
        }
    }

    /// Returns whether the claim has the writer, as far as this node knows.
    pub(super) fn has_writer(&self) -> bool {
        let until = self.kept.as_ref().map(|kept| kept.until);
        until.is_some_and(|until| Instant::now() < until)
    }

    /// Prevents the hold from reaching its time limit. Returns false if the claim doesn't have the
    /// writer. Otherwise the caller must keep or release the writer next.
    pub(super) fn cancel_limit(&mut self) -> bool {
        let cancel = |kept: &Kept| !kept.is_decided.swap(true, Ordering::AcqRel);
        self.has_writer() && self.kept.as_ref().is_some_and(cancel)
    }

    /// Joins the queue if necessary, and waits for the writer. While another transaction is ahead,
    /// each call returns after a short time, and the next call must follow promptly.
    ///
    /// This method is cancel safe. Every error leaves the claim without the writer.
    pub(super) async fn wait(&mut self, deadline: Instant) -> Result<Turn, WriteError> {
        if self.kept.is_some() {
            self.abandon();
        }
        let mut since = Instant::now();
        loop {
            let error = match self.call_for_writer(deadline).await {
                Ok(Progress::Granted { index, checksum }) => {
                    return Ok(Turn::Granted { index, checksum });
                }
                Ok(Progress::Queued) => return Ok(Turn::Queued),
                Ok(_) if since.elapsed() >= BUSY_AFTER => return Ok(Turn::Queued),
                Ok(_) if Instant::now() < deadline => continue,
                Ok(_) => WriteError::Expired {
                    waited: since.elapsed(),
                },
                // Waiting for the writer changes nothing, so a lost response is harmless.
                Err(WriteError::Unknown { .. }) => WriteError::NotLeader { leader: None },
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

    async fn call_for_writer(&mut self, deadline: Instant) -> WriterResult {
        let mounts = &self.mounts;
        if let Some(HoldAt { leader, hold }) = self.at {
            return mounts.call_writer(leader, WriterCall::Renew { hold }).await;
        }
        let wait_max = deadline.saturating_duration_since(Instant::now());
        let leader = mounts.peers.member.leader(wait_max).await?;
        let (hold, client) = (
            mounts.storage.env().entropy.next(),
            self.client.description.clone(),
        );
        self.at = Some(HoldAt { leader, hold });
        let call = WriterCall::Reserve { hold, client };
        mounts.call_writer(leader, call).await
    }

    /// Keeps the writer for `limit` from now on. If `is_in_use`, the client has been told that it
    /// has the writer, and reaching the limit is reported.
    pub(super) fn keep(&mut self, limit: Duration, is_in_use: bool) {
        let Some(at) = self.at else { return };
        let until = Instant::now() + limit.min(Duration::from_secs(u32::MAX.into()));
        let (mounts, client) = (self.mounts.clone(), self.client.clone());
        let process = client.process.into();
        mounts.writer_process.store(process, Ordering::Relaxed);
        let (mut task, is_decided) = (JoinSet::new(), Arc::<AtomicBool>::default());
        let was_extended = is_decided.clone();
        task.spawn(async move {
            let has_ended = timeout_at(until, renew(&mounts, at)).await.is_ok();
            if was_extended.swap(true, Ordering::AcqRel) {
                return;
            }
            if has_ended {
                // The hold has ended early. The commit will obtain the writer again.
                mounts.forget_writer_process(&client);
                return;
            }
            if is_in_use {
                mounts.writer_timeouts.fetch_add(1, Ordering::Relaxed);
                tracing::warn!(
                    client = %client.description,
                    ?limit,
                    "took the writer from a transaction that reached --mount-writer-timeout"
                );
            }
            mounts.forget_writer_process(&client);
            mounts.release_hold(at).await;
        });
        self.kept = Some(Kept {
            until,
            is_decided,
            _task: task,
        });
    }

    /// Stops renewing the hold, and returns it.
    pub(super) fn take(&mut self) -> Option<HoldAt> {
        if self.has_writer() {
            self.mounts.forget_writer_process(&self.client);
        }
        self.kept = None;
        self.at.take()
    }

    /// Leaves the queue or releases the writer, and waits until the leader has done so.
    pub(super) async fn release(&mut self) {
        if let Some(at) = self.take() {
            self.mounts.release_hold(at).await;
        }
    }

    /// Like [`release`](Self::release), but doesn't wait.
    fn abandon(&mut self) {
        if let Some(at) = self.take() {
            self.mounts.abandon_hold(at);
        }
    }
}

/// Renews a hold, and returns when the leader reports that the hold has ended.
async fn renew(mounts: &Mounts, HoldAt { leader, hold }: HoldAt) {
    loop {
        sleep(RENEW_INTERVAL).await;
        let renewed = mounts.call_writer(leader, WriterCall::Renew { hold });
        if renewed.await == Err(WriteError::NotDone) {
            return;
        }
    }
}

impl Mounts {
    /// Sends a call to `leader`, which may be this node.
    pub(super) async fn call_writer(&self, leader: NodeId, call: WriterCall) -> WriterResult {
        if leader == self.peers.node {
            return Box::pin(self.holds.serve(call)).await;
        }
        let wait_max = match call {
            WriterCall::Commit { .. } | WriterCall::Stage { .. } => WRITE_WAIT_MAX + LEASE,
            _ => LEASE,
        };
        let request = PeerRequest::Writer(call);
        match Box::pin(peer::call_leader(
            &self.peers.member,
            leader,
            &request,
            wait_max,
        ))
        .await
        {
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

    fn forget_writer_process(&self, client: &Client) {
        let (process, order) = (&self.writer_process, Ordering::Relaxed);
        // The exchange fails if another client has obtained the writer in the meantime.
        process
            .compare_exchange(client.process.into(), 0, order, order)
            .ok();
    }
}
