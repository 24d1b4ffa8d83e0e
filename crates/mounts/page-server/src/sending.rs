//! Sends a chain of commits to the leader, and repeats that across changes of the leader.

use super::chain::{Chain, Sender};
use super::commit::write_failure;
use super::hold_client::{HoldAt, HoldClient, back_off, is_transient};
use super::holds::{LEASE, PendingCommit, time_for};
use super::state::Mounts;
use sqlrep_core::{EntryId, WriteError};
use sqlrep_engine::WRITE_WAIT_MAX;
use sqlrep_engine::invariant;
use sqlrep_engine::peer::{Chunk, CommitTerms, HoldId, Progress, WriterCall};
use sqlrep_pages_wire::{Failure, FailureKind};
use sqlrep_wal_sm::StagedPages;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// Maximum number of one commit's chunks in one call to the leader, which makes at most 2 MiB.
const CHUNKS_PER_CALL: usize = 8;

/// Maximum duration of a call with pages. A commit gets more time for its size.
const CALL_MAX: Duration = WRITE_WAIT_MAX.saturating_add(LEASE);

/// The entry of some commits, and their number.
type Sent = Result<(EntryId, usize), WriteError>;

/// Returns the call for `commits`. A lone commit has a shorter call.
fn commit_call(
    hold: HoldId,
    mut commits: Vec<(CommitTerms, Vec<Chunk>)>,
    next: Option<(HoldId, String)>,
) -> WriterCall {
    let is_lone = commits.len() == 1 && next.is_none();
    let Some((terms, chunks)) = commits.pop_if(|(terms, _)| is_lone && !terms.is_chained) else {
        return WriterCall::CommitChain {
            hold,
            commits,
            next,
        };
    };
    let commit = terms.header;
    match terms.generation {
        None => WriterCall::Commit {
            hold,
            chunks,
            commit,
        },
        Some(generation) => WriterCall::FencedCommit {
            hold,
            chunks,
            commit,
            generation,
        },
    }
}

/// Returns the failures of `commits`, the first of which has failed with `error`.
fn failures(commits: &[PendingCommit], error: &WriteError) -> Vec<Failure> {
    let first = write_failure(error);
    let lost = Failure::new(
        FailureKind::Conflict,
        "the transaction ran on a chained commit that has failed or is outdated; \
         nothing was written",
    );
    let of = |(position, commit): (usize, &PendingCommit)| match first.kind {
        FailureKind::Unknown => first.clone(),
        FailureKind::Conflict if commit.terms.is_chained => lost.clone(),
        _ if position == 0 => first.clone(),
        _ => lost.clone(),
    };
    commits.iter().enumerate().map(of).collect()
}

impl Mounts {
    /// Waits for the rest of a chain, and reports the decision about each of its commits once this
    /// node has applied it.
    pub(super) async fn send_chain(
        self: &Arc<Self>,
        sender: Sender,
        hold: &HoldClient,
        (deadline, wait_max): (Instant, Duration),
    ) {
        let commits = sender.collect().await;
        invariant!(
            commits.len() == 1 || commits.iter().all(|it| it.pages.chunk_count() == 1),
            "a large commit is alone in its chain"
        );
        let mut rest = &commits[..];
        while !rest.is_empty() {
            let (at, count) = match self.replicate((&sender.chain, hold), rest, deadline).await {
                Ok(sent) => sent,
                Err(error) => {
                    // The holds of the failed attempt keep other writers out until the next one is
                    // queued (invariant 5 of the crate).
                    if !sender.chain.is_exclusive() {
                        hold.abandon();
                    }
                    sender.report(failures(rest, &error).into_iter().map(Err));
                    break;
                }
            };
            let done;
            (done, rest) = rest.split_at(count);
            let chained = done.iter().filter(|commit| commit.terms.is_chained).count();
            self.node.commits.fetch_add(count as u64, Ordering::Relaxed);
            (self.node.chained_commits).fetch_add(chained as u64, Ordering::Relaxed);
            let time_left = deadline.saturating_duration_since(Instant::now());
            self.expose_commit(at.index, time_left.min(time_for(done, wait_max)))
                .await;
            let after = self
                .reader
                .state_after(at, done[count - 1].terms.header.size);
            sender.report((1..=count).map(|number| Ok(after.filter(|_| number == count))));
        }
        if !sender.hand_over() {
            hold.abandon();
        }
    }

    /// Makes attempts until one of them commits a prefix of `commits`, or the first commit fails
    /// for a lasting reason (invariant 2 of the crate).
    async fn replicate(
        self: &Arc<Self>,
        (chain, hold): (&Chain, &HoldClient),
        commits: &[PendingCommit],
        deadline: Instant,
    ) -> Sent {
        let mut unknown = None;
        let attempts = async {
            loop {
                let at = hold.spend(deadline).await?;
                let next = chain.has_successor().then(|| hold.name_next(at));
                let successor = next.map(|next| (next.hold, hold.client.lock().clone()));
                let sent =
                    timeout_at(deadline, self.send_commits(hold, at, commits, successor)).await;
                let error = match sent {
                    Ok(Ok(sent)) => {
                        hold.record_commit(next);
                        return Ok(sent);
                    }
                    Ok(Err(error)) => error,
                    Err(_) => WriteError::Unknown {
                        cause: "a majority of the nodes didn't confirm the commit in time".into(),
                    },
                };
                match error {
                    // If the client had to settle this attempt, it would lose its turn.
                    WriteError::Unknown { .. } => unknown = Some(error.clone()),
                    _ if is_transient(&error) => {}
                    _ => return Err(error),
                }
                back_off(error, deadline).await?;
            }
        };
        let result = attempts.await;
        result.map_err(|error| unknown.unwrap_or(error))
    }

    async fn send_commits(
        &self,
        client: &HoldClient,
        at @ HoldAt { leader, hold }: HoldAt,
        commits: &[PendingCommit],
        next: Option<(HoldId, String)>,
    ) -> Sent {
        if leader == self.peers.node {
            let database = (&self.peers.member, self.storage.store());
            let holds = &self.node.holds;
            return holds
                .commit_hold(database, hold, commits.to_vec(), next)
                .await;
        }
        let mut last_chunks = Vec::new();
        for commit in commits {
            tokio::select! {
                biased;
                chunks = self.stage_at(at, &commit.pages) => {
                    last_chunks.push((commit.terms, chunks?));
                }
                // The time to reclaim the writer is too short to finish a useless upload.
                () = client.wait_for_later_term() => return Err(WriteError::NotDone),
                // A busy disk can delay one part for longer than the lease.
                () = client.renew(at) => return Err(WriteError::NotDone),
            }
        }
        match self
            .call_writer_within(
                leader,
                commit_call(hold, last_chunks, next),
                time_for(commits, CALL_MAX),
            )
            .await?
        {
            Progress::Committed(at) => Ok((at, 1)),
            Progress::CommittedChain(at, count) if (1..=commits.len()).contains(&count) => {
                Ok((at, count))
            }
            other => Err(WriteError::Unknown {
                cause: format!("the leader responded to a commit with {other:?}"),
            }),
        }
    }

    /// Sends the chunks of a large commit ahead, and returns the last ones. Such a commit is never
    /// part of a longer chain.
    async fn stage_at(
        &self,
        HoldAt { leader, hold }: HoldAt,
        pages: &Arc<StagedPages>,
    ) -> Result<Vec<Chunk>, WriteError> {
        let (mut first, count) = (0, pages.chunk_count());
        while count - first > CHUNKS_PER_CALL {
            let chunks = self
                .read_chunks(pages, first..first + CHUNKS_PER_CALL)
                .await?;
            let staged =
                self.call_writer_within(leader, WriterCall::Stage { hold, chunks }, CALL_MAX);
            // Nothing is proposed before the last call, whatever happened to this one.
            staged.await.map_err(|error| match error.is_rejection() {
                true => error,
                false => WriteError::NotDone,
            })?;
            first += CHUNKS_PER_CALL;
        }
        self.read_chunks(pages, first..count).await
    }

    async fn read_chunks(
        &self,
        pages: &Arc<StagedPages>,
        positions: Range<usize>,
    ) -> Result<Vec<Chunk>, WriteError> {
        let (has_spilled, pages) = (pages.has_spilled(), pages.clone());
        let read = move || {
            let chunks = positions.map(|position| pages.chunk(position));
            let chunks = chunks.map(|chunk| chunk.map(|chunk| (chunk.numbers, chunk.images)));
            let chunks = chunks.collect::<Result<_, _>>();
            chunks.map_err(|error| WriteError::Failed {
                what: format!("failed to read the transaction's pages: {error}"),
            })
        };
        match has_spilled {
            true => self.node.workers.run(read).await?,
            false => read(),
        }
    }
}
