//! Replicates a database file through the log. Its parts are sent to the leader in order. A step is
//! retried if its response is lost, and the load restarts if a new leader cannot continue it.
//!
//! Invariant: once the last step may have been committed, the load never starts over and is never
//! reported as failed. A second replacement would discard the writes that followed the first.

use super::turns::LoadTurns;
use super::{failed, replica_error};
use bytes::Bytes;
use futures_util::stream::{FuturesOrdered, StreamExt};
use sqlrep_core::{EntryId, NodeId, PeerError, Retry, WriteError};
use sqlrep_engine::peer::{self, LoadStep, PeerRequest, PeerResponse, Peers, StepResult};
use sqlrep_engine::settings::SharedSettings;
use sqlrep_env::{Actor, Env};
use sqlrep_service::FileError;
use sqlrep_state_machine::{DatabaseChunks, ReplicaError};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// Size of a part in bytes: large enough to amortize its sync, and small enough to barely delay
/// concurrent writes.
const PART_BYTES: usize = 2 << 20;

/// Maximum number of pages in a part. Unchanged pages take no space in it, but every node copies
/// them while it applies the part.
const PART_PAGES_MAX: u32 = 4096;

/// Number of parts that the leader replicates at once. A third would only delay concurrent writes.
const PARTS_IN_FLIGHT: usize = 2;

/// Timeout for the retries of one step of a load, and for restarts of the whole load.
const REPLICATE_MAX: Duration = Duration::from_secs(600);

/// Timeout for one step, after which it is sent again to the current leader.
const STEP_MAX: Duration = Duration::from_secs(30);

const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Maximum number of retries when the outcome is unknown and the leader has no record of the load.
/// The leader may still be applying its predecessor's entries.
const RECHECKS_MAX: u32 = 40;

/// A successful step. For the last step, it contains the entry that replaced the database.
struct Done(Option<EntryId>);

/// How to continue after a failed step.
#[derive(Debug, PartialEq, Eq)]
enum Next {
    Retry,
    Restart,
    Fail(FileError),
}

/// The failed attempts of one step.
#[derive(Default)]
struct Attempts {
    /// Whether this is the last step. Only that step changes the database, so parts can be retried
    /// freely.
    is_last: bool,
    /// The error of an attempt that may have replaced the database, or may still do so.
    unknown: Option<WriteError>,
    rechecks: u32,
}

impl Attempts {
    /// Records a failed attempt and decides how to continue.
    fn record(&mut self, error: &WriteError, is_overdue: bool) -> Next {
        // A stopping node may have proposed the entry already.
        if self.is_last && (error.retry() == Retry::Ambiguous || *error == WriteError::Stopped) {
            self.unknown = Some(error.clone());
        }
        match error {
            // A conflict is decided in the log, so it applies to every attempt.
            WriteError::Conflict => Next::Fail(FileError::Conflict),
            WriteError::Failed { .. } if self.unknown.is_none() => Next::Restart,
            // A leader forgets the outcome of a load when it restarts or sees another load.
            // It may also lag behind this node's catalog.
            WriteError::Failed { .. } | WriteError::Unbound if self.rechecks < RECHECKS_MAX => {
                self.rechecks += 1;
                Next::Retry
            }
            WriteError::Failed { .. }
            | WriteError::Unbound
            | WriteError::Stopped
            | WriteError::Unsupported { .. } => Next::Fail(self.give_up(failed(error))),
            _ if is_overdue => Next::Fail(self.give_up(failed(error))),
            _ => Next::Retry,
        }
    }

    /// Returns the error to report when the load is abandoned because of `error`.
    fn give_up(&self, error: FileError) -> FileError {
        let unknown = |cause: &WriteError| FileError::Unknown(cause.to_string());
        self.unknown.as_ref().map_or(error, unknown)
    }
}

/// Translates the response of another node. A missing response is an unknown outcome.
pub(super) fn step_result(response: Result<PeerResponse, PeerError>, is_last: bool) -> StepResult {
    let unknown = |cause: String| Err(WriteError::Unknown { cause });
    match response {
        // Unlike a shutdown of this node, a shutdown of the leader doesn't end the load.
        Ok(PeerResponse::Loaded(Err(WriteError::Stopped))) => {
            unknown("the leader stopped".to_owned())
        }
        Ok(PeerResponse::Loaded(stepped)) => stepped,
        Ok(PeerResponse::Rejected(what)) => Err(WriteError::Unsupported { what }),
        Ok(_) => unknown("the leader sent an unexpected response".to_owned()),
        Err(error @ PeerError::Mismatch { .. }) if !is_last => Err(WriteError::Unsupported {
            what: error.to_string(),
        }),
        Err(error) if error.retry() == Retry::Ambiguous => unknown(error.to_string()),
        Err(_) => Err(WriteError::NotDone),
    }
}

/// Sends database files through the log.
#[derive(Clone)]
pub(crate) struct Replicator {
    peers: Peers,
    settings: SharedSettings,
    env: Env,
    pub(super) turns: Arc<LoadTurns>,
}

impl Replicator {
    pub(super) fn new(
        peers: Peers,
        settings: SharedSettings,
        env: Env,
        turns: Arc<LoadTurns>,
    ) -> Self {
        Self {
            peers,
            settings,
            env,
            turns,
        }
    }

    /// Returns the metric values by name.
    pub(crate) fn metrics(&self) -> [(&'static str, u64); 2] {
        let (pages, replicated) = *self.turns.progress.lock();
        [
            ("load_pages", pages.into()),
            ("load_replicated_pages", replicated.into()),
        ]
    }

    fn set_progress(&self, pages: u32, replicated: u32) {
        *self.turns.progress.lock() = (pages, replicated);
    }

    /// Performs a step on this node, which must be the leader.
    pub(crate) async fn load_locally(&self, step: LoadStep) -> StepResult {
        let member = &self.peers.member;
        let (LoadStep::Part { load, .. } | LoadStep::End { load, .. }) = step;
        let turn = match step {
            LoadStep::Part { part: 1, .. } => {
                self.turns.first_step(member.binding().id, load).await
            }
            _ => self.turns.step(member.binding().id, load, step.is_last())?,
        };
        let result = match step {
            LoadStep::Part {
                load,
                part,
                chunks,
                base,
            } => member
                .load_part(load, part, &chunks, base)
                .await
                .map(|()| None),
            LoadStep::End { load, parts } => member.load_end(load, parts).await.map(Some),
        };
        result.inspect_err(|error| turn.fail(error))
    }

    async fn load_at(&self, leader: NodeId, step: LoadStep) -> StepResult {
        let step = async {
            if leader == self.peers.node {
                return self.load_locally(step).await;
            }
            let is_last = step.is_last();
            let response = peer::call_leader(
                &self.peers.member,
                leader,
                &PeerRequest::Load(step),
                STEP_MAX,
            )
            .await;
            step_result(response, is_last)
        };
        let late = |_| {
            let cause = format!("the leader didn't respond within {STEP_MAX:?}");
            Err(WriteError::Unknown { cause })
        };
        Box::pin(tokio::time::timeout(STEP_MAX, step))
            .await
            .unwrap_or_else(late)
    }

    /// Retries a step until it succeeds. Returns `None` if the load has to start over.
    async fn step(&self, step: &LoadStep) -> Result<Option<Done>, FileError> {
        let until = Instant::now() + REPLICATE_MAX;
        let mut attempts = Attempts {
            is_last: step.is_last(),
            ..Attempts::default()
        };
        loop {
            let left = until.saturating_duration_since(Instant::now());
            let leader = self.peers.member.leader(left).await;
            let leader = leader.map_err(|_| attempts.give_up(FileError::NoLeader))?;
            let error = match self.load_at(leader, step.clone()).await {
                Ok(done) => return Ok(Some(Done(done))),
                Err(error) => error,
            };
            match attempts.record(&error, Instant::now() >= until) {
                Next::Fail(error) => return Err(error),
                Next::Restart => return Ok(None),
                Next::Retry => tokio::time::sleep(RETRY_INTERVAL).await,
            }
        }
    }

    /// Replaces the cluster's database on all nodes. If `base` is set, the new database was derived
    /// from the state with that checksum, and the load fails if anything else is written in the
    /// meantime.
    pub(crate) async fn replicate(
        &self,
        mut chunks: DatabaseChunks,
        base: Option<u64>,
    ) -> Result<EntryId, FileError> {
        let _sending = self.turns.sending.lock().await;
        let until = Instant::now() + REPLICATE_MAX;
        if self.settings.get().change_feed {
            chunks.set_time(self.env.clock.wall());
        }
        let reader = Actor::start(&*self.env.executor, "load", 1, chunks);
        loop {
            match self.attempt(&reader, base).await? {
                Some(at) => return Ok(at),
                None if Instant::now() >= until => {
                    return Err(failed(
                        "the load timed out because other loads repeatedly interrupted it",
                    ));
                }
                None => tracing::info!("restarting an interrupted load"),
            }
        }
    }

    /// Makes one attempt at a part if this node is the leader, because only its own calls keep
    /// their order. Returns the part unless it is staged.
    async fn try_locally(&self, step: LoadStep) -> Option<LoadStep> {
        let own = self.peers.node;
        let leader = self.peers.member.leader(Duration::ZERO).await;
        let is_staged =
            leader.is_ok_and(|it| it == own) && self.load_at(own, step.clone()).await.is_ok();
        (!is_staged).then_some(step)
    }

    /// Waits until at most `count_max` parts are in flight. Those that have failed are sent again
    /// one by one, because the log ignores a part that comes early. Returns false if the load has
    /// to start over.
    async fn confirm(
        &self,
        window: &mut FuturesOrdered<impl Future<Output = Option<LoadStep>>>,
        count_max: usize,
    ) -> Result<bool, FileError> {
        let mut unstaged = Vec::new();
        // After a failure, the later attempts must end too, or they would keep what they hold.
        while (window.len() > count_max || !unstaged.is_empty())
            && let Some(part) = window.next().await
        {
            unstaged.extend(part);
        }
        for part in &unstaged {
            if self.step(part).await?.is_none() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    async fn attempt(
        &self,
        reader: &Actor<DatabaseChunks>,
        base: Option<u64>,
    ) -> Result<Option<EntryId>, FileError> {
        let load = self.env.entropy.next();
        let mut window = FuturesOrdered::new();
        let mut sending = Sending {
            replicator: self,
            staged: None,
        };
        on(reader, |chunks| {
            chunks.rewind();
            Ok(())
        })
        .await?;
        // The first part waits on the leader for its turn, so it has only the header.
        let mut next = on(reader, |from| Part::next(from, 1)).await?;
        let mut parts = 0;
        while !next.chunks.is_empty() {
            parts += 1;
            self.set_progress(next.pages, next.before);
            let step = LoadStep::Part {
                load,
                part: parts,
                chunks: next.chunks,
                base,
            };
            window.push_back(self.try_locally(step));
            let count_max = if parts == 1 { 0 } else { PARTS_IN_FLIGHT - 1 };
            // Read the next part while the earlier ones are being replicated.
            let read = on(reader, |from| Part::next(from, PART_BYTES));
            let (is_staged, read) = tokio::join!(self.confirm(&mut window, count_max), read);
            if !is_staged? {
                return Ok(None);
            }
            sending.staged = Some(load);
            next = read?;
        }
        if !self.confirm(&mut window, 0).await? {
            return Ok(None);
        }
        sending.staged = None;
        let Some(Done(at)) = self.step(&LoadStep::End { load, parts }).await? else {
            return Ok(None);
        };
        let missing = || FileError::Unknown("the response contains no log index".to_owned());
        at.map(Some).ok_or_else(missing)
    }
}

/// Cleans up when an attempt ends, even if the load is cancelled.
struct Sending<'a> {
    replicator: &'a Replicator,
    /// The load, between its first part and its last step. Other loads wait for it.
    staged: Option<u64>,
}

impl Drop for Sending<'_> {
    fn drop(&mut self) {
        self.replicator.set_progress(0, 0);
        let (Some(load), Ok(runtime)) = (self.staged, tokio::runtime::Handle::try_current()) else {
            return;
        };
        let replicator = self.replicator.clone();
        runtime.spawn(async move {
            // If this fails, the leader discards the parts after a timeout.
            if let Ok(leader) = replicator.peers.member.leader(Duration::ZERO).await {
                let result = replicator
                    .load_at(leader, LoadStep::End { load, parts: 0 })
                    .await;
                tracing::debug!(?result, "withdrew a load");
            }
        });
    }
}

/// The chunks that are sent in one step.
struct Part {
    /// Empty at the end of the file.
    chunks: Vec<Bytes>,
    /// The total number of pages, and the number of pages before this part.
    pages: u32,
    before: u32,
}

impl Part {
    fn next(from: &mut DatabaseChunks, bytes_min: usize) -> Result<Self, ReplicaError> {
        let (pages, before) = from.progress();
        let (mut chunks, mut bytes) = (Vec::new(), 0);
        while bytes < bytes_min
            && from.progress().1 - before < PART_PAGES_MAX
            && let Some(chunk) = from.next_chunk()?
        {
            bytes += chunk.len();
            chunks.push(chunk);
        }
        Ok(Self {
            chunks,
            pages,
            before,
        })
    }
}

/// Runs `job` on the worker that reads the file.
async fn on<T: Send + 'static>(
    reader: &Actor<DatabaseChunks>,
    job: impl FnOnce(&mut DatabaseChunks) -> Result<T, ReplicaError> + Send + 'static,
) -> Result<T, FileError> {
    let (sender, receiver) = oneshot::channel();
    let queued = reader.send(move |chunks| {
        // The send fails only if the caller has stopped waiting.
        sender.send(job(chunks)).ok();
    });
    queued.map_err(|_| failed("the load's file reader is busy"))?;
    let done = receiver.await.map_err(|_| failed("the node is stopping"))?;
    done.map_err(replica_error)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn last_step() -> Attempts {
        Attempts {
            is_last: true,
            ..Attempts::default()
        }
    }

    fn forgotten() -> WriteError {
        let what = "another load has begun".to_owned();
        WriteError::Failed { what }
    }

    /// Returns the responses that leave it unknown whether the step was executed.
    fn lost_responses() -> [Result<PeerResponse, PeerError>; 4] {
        let (node, cause) = (NodeId::new(2).unwrap(), "reset".to_owned());
        let waited = STEP_MAX;
        [
            Err(PeerError::Lost { node, cause }),
            Err(PeerError::Timeout { node, waited }),
            Err(PeerError::Mismatch { node }),
            Ok(PeerResponse::Loaded(Err(WriteError::Stopped))),
        ]
    }

    #[test]
    fn a_load_that_may_be_committed_never_starts_over_or_fails() {
        for response in lost_responses() {
            let mut attempts = last_step();
            let lost = step_result(response, true).unwrap_err();
            assert_eq!(attempts.record(&lost, false), Next::Retry, "{lost}");
            let unknown = FileError::Unknown(lost.to_string());
            assert_eq!(attempts.give_up(FileError::NoLeader), unknown);
            let unknown = Next::Fail(unknown);
            assert_eq!(attempts.record(&WriteError::NotDone, true), unknown);
            for _ in 0..RECHECKS_MAX {
                assert_eq!(attempts.record(&forgotten(), false), Next::Retry);
            }
            assert_eq!(attempts.record(&forgotten(), false), unknown);
        }
        let stopped = last_step().record(&WriteError::Stopped, false);
        assert!(matches!(stopped, Next::Fail(FileError::Unknown(_))));
    }

    #[test]
    fn a_load_that_is_certainly_not_committed_starts_over() {
        let (node, cause) = (NodeId::new(2).unwrap(), "refused".to_owned());
        let unsent = step_result(Err(PeerError::Unreachable { node, cause }), true);
        let mut attempts = last_step();
        assert_eq!(attempts.record(&unsent.unwrap_err(), false), Next::Retry);
        assert_eq!(attempts.give_up(FileError::NoLeader), FileError::NoLeader);
        assert_eq!(attempts.record(&forgotten(), false), Next::Restart);

        let [lost, ..] = lost_responses();
        let mut part = Attempts::default();
        let lost = step_result(lost, false).unwrap_err();
        assert_eq!(part.record(&lost, false), Next::Retry);
        assert_eq!(part.record(&forgotten(), false), Next::Restart);
    }
}
