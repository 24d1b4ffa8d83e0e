//! Collects the pages of a commit, adds it to a chain, and determines the outcome of a commit whose
//! response was lost.

use super::chain::{Chain, Decision};
use super::claim::Claim;
use super::head::Head;
use super::holds::PendingCommit;
use super::line::Turn;
use super::state::Mounts;
use super::unavailable;
use super::workers::PageWorkers;
use sqlrep_core::{LogIndex, WriteError};
use sqlrep_engine::peer::{CommitHeader, CommitTerms, commit_key};
use sqlrep_engine::session::{Recorded, settle};
use sqlrep_pages_wire::chain::is_undecided;
use sqlrep_pages_wire::{
    Commit, CommitKey, Failure, FailureKind, Pages, Response, State, commit_time,
};
use sqlrep_wal_sm::{DATABASE_FULL, PageChunk, StagedPages};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The pages that a client has sent for its next commit.
#[derive(Default)]
pub(super) struct Written {
    staged: Option<StagedPages>,
    /// The first error. A write has no response, so the commit reports it.
    error: Option<WriteError>,
    count: u64,
    digest: u64,
}

impl Written {
    pub(super) async fn add(&mut self, workers: &PageWorkers, pages: Pages) {
        if self.error.is_some() {
            return;
        }
        self.count += pages.numbers.len() as u64;
        self.digest = self.digest.wrapping_add(pages.digest());
        let (numbers, images) = (pages.numbers, pages.images.into());
        let chunk = PageChunk { numbers, images };
        match workers.stage_pages(self.staged.take(), chunk).await {
            Ok(staged) => self.staged = Some(staged),
            Err(error) => self.error = Some(error),
        }
    }

    /// Returns the pages if they are the pages that `commit` describes.
    fn verify(self, commit: &Commit) -> Result<StagedPages, WriteError> {
        if let Some(error) = self.error {
            return Err(error);
        }
        let is_intact = (self.count, self.digest) == (commit.written.into(), commit.digest);
        let staged = self.staged.filter(|_| is_intact && self.count > 0);
        staged.ok_or_else(|| WriteError::Unsupported {
            what: "the transaction was rejected: its pages are missing or don't match their digest"
                .to_owned(),
        })
    }
}

/// Converts the error of a commit, or of a request for the writer.
pub(super) fn write_failure(error: &WriteError) -> Failure {
    match error {
        // A key expires only after many other writes, and before anything is proposed under it.
        WriteError::Conflict | WriteError::KeyExpired => {
            Failure::new(FailureKind::Conflict, WriteError::Conflict.to_string())
        }
        WriteError::TooLarge { limit_bytes, .. } => Failure::new(
            FailureKind::TooLarge,
            format!(
                "the transaction changes more than {limit_bytes} bytes (transaction_pages_max); \
                 split it, or raise that limit with `sqlrep settings`"
            ),
        ),
        WriteError::DiskFull => Failure::new(FailureKind::TooLarge, error.to_string()),
        WriteError::Unsupported { what } if what.starts_with(DATABASE_FULL) => {
            Failure::new(FailureKind::TooLarge, what)
        }
        WriteError::Unsupported { what } => Failure::new(FailureKind::Rejected, what),
        WriteError::KeyReused => Failure::new(FailureKind::Unknown, error.to_string()),
        _ if error.is_rejection() => unavailable(error),
        _ => Failure::new(FailureKind::Unknown, error.to_string()),
    }
}

impl Mounts {
    /// Commits the written pages, and waits until this node has applied them.
    pub(super) async fn commit_pages(
        self: &Arc<Self>,
        claim: &mut Claim,
        (commit, written): (Commit, Written),
        wait_max: Duration,
    ) -> Result<Response, Failure> {
        self.check_name(commit.base, FailureKind::Conflict)?;
        let header = CommitHeader {
            key: commit.key.0,
            base_index: LogIndex(commit.base.index),
            base_checksum: commit.base.checksum,
            size: commit.size,
        };
        let bytes = written.count * u64::from(self.storage.store().page_size().bytes());
        let deadline = Instant::now() + commit_time(wait_max, bytes);
        let terms = CommitTerms {
            header,
            generation: claim.generation(),
            is_chained: is_undecided(&commit.base),
        };
        let failed = |error| write_failure(&error);
        let pages = Arc::new(written.verify(&commit).map_err(failed)?);
        let turn = claim.take_for_commit(deadline).await.map_err(failed)?;
        let commit = PendingCommit { terms, pages };
        let limits = (deadline, wait_max);
        let decision = match claim.is_exclusive() {
            true => self.commit_exclusively(claim, turn, commit, limits).await,
            false => self.commit_in_turn(turn, commit, limits).await,
        };
        decision.map(Response::Committed)
    }

    /// Sends `commit` alone, and keeps `turn` for the same claim whatever the outcome.
    async fn commit_exclusively(
        self: &Arc<Self>,
        claim: &mut Claim,
        mut turn: Turn,
        commit: PendingCommit,
        limits: (Instant, Duration),
    ) -> Decision {
        if let Some(chain) = turn.chain.clone() {
            chain.finish().await;
            turn.chain = None;
        }
        let (sender, outcome) = Chain::begin_exclusive(commit);
        self.send_chain(sender, &turn.hold, limits).await;
        claim.resume(turn);
        outcome.decision().await
    }

    /// Adds `commit` to the chain that precedes `turn`, or else begins a chain and sends it.
    async fn commit_in_turn(
        self: &Arc<Self>,
        mut turn: Turn,
        mut commit: PendingCommit,
        limits: (Instant, Duration),
    ) -> Decision {
        if let Some(chain) = turn.chain.clone() {
            commit = match chain.append(commit, self) {
                Ok(outcome) => {
                    drop(turn);
                    return outcome.decision().await;
                }
                Err(commit) => commit,
            };
            chain.finish().await;
        }
        let hold = turn.hold.clone();
        let may_grow = turn.may_pass() && hold.has_hold();
        let head = may_grow.then(|| Head::begin(&commit, self)).flatten();
        let (sender, outcome) = Chain::begin(commit, head);
        turn.chain = Some(sender.chain.clone());
        drop(turn);
        self.send_chain(sender, &hold, limits).await;
        outcome.decision().await
    }

    /// Fails if a transaction began before this database got its name. A fork would otherwise
    /// accept it, because it has the same checksum.
    fn check_name(&self, base: State, kind: FailureKind) -> Result<(), Failure> {
        match LogIndex(base.index) < self.peers.member.binding().since {
            true => Err(Failure::new(
                kind,
                "the database was renamed or deleted during the transaction",
            )),
            false => Ok(()),
        }
    }

    /// Determines whether a commit took effect, and ensures that it can't take effect later.
    pub(super) async fn settle_commit(
        &self,
        (key, base): (CommitKey, State),
        wait_max: Duration,
    ) -> Result<Response, Failure> {
        // The commit and its key may be in the database that had the name.
        self.check_name(base, FailureKind::Unknown)?;
        let key = commit_key(key.0, LogIndex(base.index));
        // The look-up doesn't wait for the writer, and a commit that is found needs no fence.
        let recorded = match Box::pin(self.peers.member.find_key(&key)).await {
            Ok(Some((at, reply))) if reply.as_ref().is_none_or(|it| it.outcomes.is_empty()) => {
                self.expose_commit(at.index, wait_max).await;
                // A commit has a reply if others follow it in its entry.
                let state = self.reader.state_if_newest(at).filter(|_| reply.is_none());
                return Ok(Response::Committed(state));
            }
            Ok(_) => settle(&self.peers.member, &key, wait_max).await,
            Err(error) => return Err(unavailable(error)),
        };
        match recorded {
            Ok(Some(Recorded::Committed(index))) => {
                self.expose_commit(index, wait_max).await;
                Ok(Response::Committed(None))
            }
            Ok(None | Some(Recorded::Failed)) => Ok(Response::NotCommitted),
            Ok(Some(Recorded::Nothing)) | Err(WriteError::KeyExpired) => Err(Failure::new(
                FailureKind::Unknown,
                "the outcome is unknown: the record of the commit has expired",
            )),
            Err(error) => Err(unavailable(error)),
        }
    }

    /// Ensures that every later transaction on this node sees the commit at `index` (invariant 3).
    pub(super) async fn expose_commit(&self, index: LogIndex, wait_max: Duration) {
        // The commit has succeeded even if this node can't apply it now. Reads then wait for it.
        drop(self.reader.wait_for_index(index, wait_max).await);
        self.reader.boards.require(index).await;
    }
}
