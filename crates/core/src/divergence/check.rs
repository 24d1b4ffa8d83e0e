//! The divergence check that a node runs when its state is suspect (safety rule 31: divergence).
//!
//! ```text
//!   checksum differs from the log or from another node ─► suspected
//!   suspected ─► verify local pages ─► collect the voters' checksums ─► decide ─┬─► trusted
//!                  └─ corrupt ───────────────────────────────────► quarantined ◄┤
//!                                                                               └─► retry
//! ```
//!
//! A checksum request includes the sender's own checksum. If the receiver's checksum differs, the
//! receiver also becomes suspected, so that a diverged leader detects its own divergence. A
//! suspected node stays in service, because its state may well be correct, but it does not send its
//! state to other nodes.

use crate::divergence::Integrity;
use crate::divergence::decision::{Checksums, Decision, decide};
use crate::peers::{ChecksumReport, PeerRequest, PeerResponse};
use crate::state::{ClusterMember, TrustEvent};
use crate::worker::Worker;
use crate::{LogIndex, NodeId, Retry, StateMachine};
use futures_util::future::join_all;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::Instant;

/// Interval between comparisons while the result is inconclusive.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Timeout for a checksum request. A member that times out is queried again in the next round.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// Maximum time for which a queried member waits until it has applied the requested entry.
const APPLY_TIMEOUT: Duration = Duration::from_secs(2);

/// The next job of the checking task.
enum Job {
    Check,
    /// Record a divergence, with this reason, in the data directory.
    Record(String),
}

impl<M: StateMachine> Integrity<M> {
    /// Checks the state whenever it is suspected, and records a divergence in the data directory.
    pub(super) async fn run_checks(self: Arc<Self>) {
        let executor = &*self.state.env.executor;
        let worker = Worker::start(executor, "check", ());
        while let Some(job) = self.next_job().await {
            match job {
                Job::Record(why) => self.record(&worker, why).await,
                Job::Check => self.check(&worker).await,
            }
        }
    }

    async fn next_job(&self) -> Option<Job> {
        let mut trust = self.state.trust.subscribe();
        let wanted = trust
            .wait_for(|trust| trust.suspicion().is_some() || trust.unrecorded().is_some())
            .await;
        let wanted = wanted.ok()?;
        let wrong = wanted.unrecorded().map(|fault| fault.why.clone());
        Some(wrong.map_or(Job::Check, Job::Record))
    }

    /// Records the divergence durably, so that the state is not served after a restart either.
    async fn record(&self, worker: &Worker<()>, why: String) {
        let machine = self.state.machine.clone();
        let recorded = worker.call(move |()| machine.distrust(&why)).await;
        if let Ok(Err(error)) = recorded {
            // The node still stays out of service until this process exits.
            tracing::error!(
                node = %self.state.node,
                %error,
                "failed to record the quarantine in the data directory"
            );
        }
        self.state.update_trust(TrustEvent::Recorded);
    }

    async fn check(&self, worker: &Worker<()>) {
        self.checks.fetch_add(1, Ordering::Relaxed);
        // Skip page verification after an internal error: nothing suggests corruption, and clients
        // are waiting.
        if self.state.trust.borrow().withheld().is_none()
            && let Err(why) = self.verify_pages(worker).await
        {
            return self.state.diverged(why);
        }
        let next = self.state.trust.borrow().withheld();
        let next = next.map_or(LogIndex(0), |entry| entry.index.next());
        self.state.applied_before(next).await;
        while self.state.trust.borrow().suspicion().is_some() && !self.compare_with_voters().await {
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    /// Verifies all durable pages, retrying after transient read errors.
    async fn verify_pages(&self, worker: &Worker<()>) -> Result<(), String> {
        loop {
            let machine = self.state.machine.clone();
            match worker.call(move |()| machine.verify()).await {
                Ok(Err(error)) if error.retry == Retry::Useless => return Err(error.to_string()),
                Ok(Err(error)) => {
                    tracing::warn!(
                        node = %self.state.node,
                        %error,
                        "failed to verify this node's pages; retrying"
                    );
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
                Ok(Ok(())) | Err(_) => return Ok(()),
            }
        }
    }

    /// Compares checksums with all voters once. Returns whether the result was conclusive.
    async fn compare_with_voters(&self) -> bool {
        let (node, machine) = (self.state.node, &self.state.machine);
        let Some(entry) = *self.state.applied.borrow() else {
            return false;
        };
        let index = entry.index;
        let Some(own) = machine.checksum_at(index) else {
            return false;
        };
        let until = Instant::now() + REQUEST_TIMEOUT;
        let reports = self.collect_checksums(|member| member.voter, index, own, until);
        let reports = reports.await;
        let leader = self.raft.view().leader;
        let checksum = |report: &Option<ChecksumReport>| report.and_then(|known| known.checksum);
        let case = Checksums {
            own,
            voters: reports
                .iter()
                .filter(|(_, known)| known.is_none_or(|known| known.trusted))
                .map(|(voter, known)| (*voter, checksum(known)))
                .collect(),
            leader,
        };
        let engine = leader.and_then(|leader| reports.get(&leader).copied().flatten());
        let other_engine = engine.is_some_and(|known| known.engine != machine.engine());
        let verdict = decide(&case);
        tracing::error!(%node, %index, ?case, ?verdict, "compared checksums with the voters");
        let wrong = |what| {
            format!(
                "this node's checksum at entry {index} is {own:016x}, but {what} a different \
                 checksum"
            )
        };
        match verdict {
            Decision::Inconclusive => return false,
            Decision::Correct => {
                tracing::warn!(%node, "this node's state is correct");
                self.state.update_trust(TrustEvent::Equal(entry));
            }
            Decision::DiffersFromMajority | Decision::DiffersFromLeader if other_engine => {
                tracing::warn!(
                    %node,
                    "the leader runs another build of SQLite; replacing this node's pages with \
                     the leader's"
                );
                self.state.update_trust(TrustEvent::OtherEngine);
            }
            Decision::DiffersFromMajority => self.state.diverged(wrong("most voters have")),
            Decision::DiffersFromLeader => {
                self.state
                    .diverged(wrong("no majority agrees and the leader has"));
            }
        }
        true
    }

    /// Sends this node's checksum `own` to the `wanted` members and collects their checksums at
    /// `index`. The value is `None` for a member that does not respond.
    pub(super) async fn collect_checksums(
        &self,
        wanted: impl Fn(&ClusterMember) -> bool,
        index: LogIndex,
        own: u64,
        until: Instant,
    ) -> BTreeMap<NodeId, Option<ChecksumReport>> {
        let cluster = self.raft.cluster();
        let wanted = cluster.members.iter().filter(|(_, member)| wanted(member));
        let reports = wanted
            .map(async |(node, _)| (*node, self.request_checksum(*node, index, own, until).await));
        join_all(reports).await.into_iter().collect()
    }

    async fn request_checksum(
        &self,
        node: NodeId,
        index: LogIndex,
        own: u64,
        until: Instant,
    ) -> Option<ChecksumReport> {
        if node == self.state.node {
            return Some(self.own_report(index));
        }
        let request = PeerRequest::Compare {
            index,
            checksum: own,
        };
        match self.peers.call(node, request, until).await {
            Ok(PeerResponse::Compared(report)) => Some(report),
            _ => None,
        }
    }

    pub(super) fn own_report(&self, index: LogIndex) -> ChecksumReport {
        let machine = &self.state.machine;
        let trusted = self.state.can_lead();
        ChecksumReport {
            checksum: machine.checksum_at(index).filter(|_| trusted),
            trusted,
            engine: machine.engine(),
        }
    }

    /// Handles a comparison request from the member `from`, whose checksum at `index` is `theirs`.
    pub(crate) async fn handle_compare(
        &self,
        from: NodeId,
        index: LogIndex,
        theirs: u64,
    ) -> ChecksumReport {
        let mut applied = self.state.applied.subscribe();
        let there = applied.wait_for(|id| id.is_some_and(|id| id.index >= index));
        // After a timeout, the response contains no checksum.
        tokio::time::timeout(APPLY_TIMEOUT, there).await.ok();
        let report = self.own_report(index);
        if let Some(own) = report.checksum
            && own != theirs
        {
            self.state.suspect(format!(
                "this node's checksum at entry {index} is {own:016x}, but node {from} has \
                 {theirs:016x}"
            ));
        }
        report
    }
}
