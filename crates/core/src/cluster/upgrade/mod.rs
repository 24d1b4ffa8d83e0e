//! Preserves the results of acknowledged commands while an upgrade replaces the engine that
//! executes them (safety rule 32: SQLite versions).
//!
//! An upgraded node doesn't execute the commands of the earlier engine. It *awaits their results*:
//! it stores and acknowledges the entries, and follows the leader through one repair after another.
//! It seals no command while a member has the earlier engine.
//!
//! | upgraded voters | leader | writes |
//! | --- | --- | --- |
//! | a minority | has the earlier engine | continue |
//! | a majority | is upgraded, and has the final results | wait |
//! | all, and all read replicas | is upgraded | continue |
//!
//! The last results exist only on nodes that are about to be restarted, and repairs never catch up
//! with a leader that keeps writing. An upgraded majority therefore *shuts out* the other members:
//! it ignores their entries and their elections, and elects one of its own. The earlier release
//! sends a repair only as the leader, and only up to an anchor, so the new leader then *borrows*:
//!
//! ```text
//!   commit a cut ─► transfer the leadership to an earlier voter, which can commit nothing
//!     ─► request its repair ─► the majority elects a leader again ─► that one repairs the others
//! ```
//!
//! A node of that majority isn't ready before it has these results, so a rollout waits for them.
//! Only members that respond count toward the majority. If it is lost, the earlier engine takes
//! over again. Each step can therefore be interrupted, and is then repeated.
//!
//! If all voters are upgraded and none has the results, the voter that has applied most executes
//! the commands itself, and stops if a checksum in the log proves a difference.

mod plan;

use crate::cluster::Membership;
use crate::peers::{ChangeError, PeerRequest, PeerResponse};
use crate::state::{Trust, UpgradeView};
use crate::{NodeId, StateMachine, Term};
use futures_util::future::join_all;
use plan::{Report, Step, Survey};
use std::collections::BTreeSet;
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// Interval between two surveys during an upgrade.
const INTERVAL: Duration = Duration::from_millis(100);

/// Interval between two looks at the handshakes, while no upgrade is known.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

/// Timeout for a member's response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// Timeout for a step that waits for other members.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);

type StepResult = Result<(), Box<dyn Error + Send + Sync>>;

impl<M: StateMachine> Membership<M> {
    /// Guides the cluster through the upgrade. Returns once the log has reached this node's engine.
    pub(super) async fn run_upgrade(self: Arc<Self>) {
        let mut changes = self.raft.changes();
        let mut trust = self.state.trust.subscribe();
        let mut surveyed = None;
        while !self.state.has_switched() {
            let members = self.other_members();
            let is_upgrading = trust.borrow_and_update().lacks_results()
                || members.iter().any(|node| self.has_earlier_engine(*node));
            let was_upgrading = *self.state.upgrade.view.borrow() != UpgradeView::default();
            if is_upgrading || was_upgrading || surveyed.as_ref() != Some(&members) {
                self.advance_upgrade(&members).await;
                surveyed = Some(members);
            }
            if is_upgrading {
                sleep(INTERVAL).await;
                continue;
            }
            tokio::select! {
                biased;
                is_running = changes.next() => if !is_running { return },
                _ = trust.changed() => {}
                () = self.state.ticker.next(IDLE_INTERVAL) => {}
            }
        }
        self.publish_upgrade(UpgradeView::default());
    }

    /// Fails while this leader lacks results, which a voter might have that is to be removed.
    pub(super) fn ensure_results(&self) -> Result<(), ChangeError> {
        if !self.state.trust.borrow().lacks_results() {
            return Ok(());
        }
        let view = self.state.upgrade.view.borrow();
        Err(match view.obstacle.as_ref().filter(|_| view.is_stuck) {
            Some(obstacle) => ChangeError::rejected(obstacle.clone()),
            // The caller retries, by when this leader or its successor has the results.
            None => ChangeError::NotLeader { leader: None },
        })
    }

    fn other_members(&self) -> BTreeSet<NodeId> {
        let members = self.raft.members().peers.into_keys();
        members.filter(|node| *node != self.state.node).collect()
    }

    /// Returns whether the last handshake of `node` announced an earlier engine.
    pub(crate) fn has_earlier_engine(&self, node: NodeId) -> bool {
        let announced = self.raft.shared.transport.newest_rules(node);
        let versions = announced.zip(self.state.machine.rules());
        versions.is_some_and(|(theirs, ours)| theirs < ours.first_exact())
    }

    async fn advance_upgrade(&self, members: &BTreeSet<NodeId>) {
        let reports = (members.iter()).map(async |node| (*node, self.query_member(*node).await));
        let survey = Survey {
            reports: join_all(reports).await.into_iter().collect(),
            node: self.state.node,
            members: self.raft.members(),
            applied: *self.state.applied.borrow(),
            awaits_results: *self.state.trust.borrow() == Trust::AwaitingResults,
        };
        self.publish_upgrade(survey.view());
        let Some(term) = self.raft.leader_term() else {
            return;
        };
        let step = survey.step();
        let done = match step {
            Step::Wait => Ok(()),
            Step::Transfer(to) => self.pass_leadership(to).await,
            Step::Borrow(from) => self.borrow_results(term, from).await,
            Step::Replay => self.replay(term).await,
        };
        if let Err(error) = done {
            let node = self.state.node;
            tracing::warn!(%node, ?step, %error, "a step of the upgrade failed; retrying");
        }
    }

    /// Contacts `node`. A restarted node needs a new link, whose handshake tells its release.
    async fn query_member(&self, node: NodeId) -> Report {
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        let echo = self.peers.call(node, PeerRequest::Echo, deadline).await;
        if self.has_earlier_engine(node) {
            let responds = echo.is_ok();
            return Report::Earlier { responds };
        }
        if echo.is_err() {
            return Report::Silent;
        }
        match self.peers.call(node, PeerRequest::Applied, deadline).await {
            Ok(PeerResponse::Applied(applied)) => Report::Upgraded { applied },
            _ => Report::Silent,
        }
    }

    fn publish_upgrade(&self, view: UpgradeView) {
        let obstacle = view.obstacle.clone();
        let before = self.state.upgrade.view.send_replace(view);
        if let Some(obstacle) = obstacle.filter(|it| before.obstacle.as_ref() != Some(it)) {
            tracing::warn!(node = %self.state.node, "{obstacle}");
        }
    }

    async fn pass_leadership(&self, to: NodeId) -> StepResult {
        tracing::info!(node = %self.state.node, %to, "transferring leadership for the upgrade");
        let transfer = async {
            let _lock = self.lock_changes().await;
            self.transfer_once(Some(to)).await
        };
        let transferred = timeout(STEP_TIMEOUT, transfer).await?;
        Ok(transferred.map_err(|error| error.error())?)
    }

    /// Fetches the results of all committed entries from `from`, which has the earlier engine.
    async fn borrow_results(&self, term: Term, from: NodeId) -> StepResult {
        let node = self.state.node;
        tracing::info!(%node, %from, "fetching the last results of the previous release");
        let repairs = self.raft.shared.replacer.replaced();
        timeout(STEP_TIMEOUT, self.lend_leadership(term, from)).await??;
        timeout(STEP_TIMEOUT, self.request_results(from)).await??;
        self.raft.shared.wait_for_repair(repairs).await;
        Ok(())
    }

    async fn lend_leadership(&self, term: Term, to: NodeId) -> StepResult {
        self.writes.commit_cut(term).await?;
        // As the leader, `to` can commit nothing, so a heartbeat must tell it of this commit first.
        sleep(2 * Duration::from_millis(self.state.settings.heartbeat_ms)).await;
        let fit = self.wait_until_fit(to).await;
        fit.map_err(|error| error.error())?;
        match self.raft.transfer(to).await {
            true => Ok(()),
            false => Err("Raft has stopped".into()),
        }
    }

    /// Requests a repair until `from` has won its election, or another node has.
    async fn request_results(&self, from: NodeId) -> StepResult {
        let deadline = Instant::now() + Duration::from_millis(self.state.settings.transfer_ms);
        loop {
            let response = self.peers.call(from, PeerRequest::Repair, deadline).await?;
            match response {
                PeerResponse::Repair(Ok(())) => return Ok(()),
                PeerResponse::Repair(Err(_)) if Instant::now() + INTERVAL < deadline => {
                    sleep(INTERVAL / 4).await;
                }
                PeerResponse::Repair(Err(why)) => return Err(why.into()),
                _ => return Err("unexpected response".into()),
            }
        }
    }

    async fn replay(&self, term: Term) -> StepResult {
        // Once this is committed, Raft has delivered all earlier commands.
        timeout(STEP_TIMEOUT, self.writes.commit_cut(term)).await??;
        tracing::warn!(
            node = %self.state.node,
            "no node has the results of the last entries of the previous release; executing them \
             again, and comparing the checksums in the log"
        );
        Ok(self.raft.shared.replacer.replay().await?)
    }
}
