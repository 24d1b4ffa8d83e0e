//! Repair of an untrusted state from the leader, without involving Raft (safety rule 16: repair
//! below Raft).
//!
//! ```text
//!   this node ── PeerRequest::Repair ──► leader: pins its newest state and streams it
//!   this node ◄── header, chunks, end ── leader
//!      └─► state::replace
//! ```
//!
//! This module does not decide which node has diverged. A node that is itself suspected sends no
//! repairs.

use crate::divergence::Integrity;
use crate::peers::{PeerRequest, PeerResponse};
use crate::raft::send_repair;
use crate::{Binding, Cancellation, NodeId, Peer, Route, StateMachine};
use sqlrep_env::Backoff;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Initial and maximum delay between repair requests.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(30));

/// Timeout for a repair request to the leader.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum time for which a leader waits for its own divergence check to finish before it sends a
/// repair. Without the wait, every request might coincide with a new check.
const CHECK_TIMEOUT: Duration = Duration::from_secs(4);

/// Maximum time for which a repair waits for the writer. An older state cures most faults too.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(2);

/// Minimum pause between the repairs of a node that awaits the results of an earlier engine.
const FOLLOW_PAUSE_MIN: Duration = Duration::from_millis(200);

/// Time without a repair after which a node with an unreadable state exits, so that a restart can
/// replay its log.
const GIVE_UP_AFTER: Duration = Duration::from_secs(20);

/// Minimum interval between repairs from a leader that uses a different engine (safety rule 32:
/// SQLite versions).
const ENGINE_INTERVAL: Duration = Duration::from_secs(60);

impl<M: StateMachine> Integrity<M> {
    fn needs_repair(&self) -> bool {
        self.state.trust.borrow().needs_replacement()
    }

    /// Requests a repair from the leader whenever this node's state must be replaced.
    pub(super) async fn run_repairs(self: Arc<Self>) {
        let mut backoff = BACKOFF;
        let mut failing_since = None;
        let mut trust = self.state.trust.subscribe();
        loop {
            // This cannot fail, because `state` owns the sender.
            drop(trust.wait_for(|trust| trust.needs_replacement()).await);
            if trust.borrow().lacks_results() {
                self.follow_by_repair().await;
                continue;
            }
            let stays_in_service = self.state.serves();
            tokio::time::sleep(backoff.advance()).await;
            match self.repair().await {
                Ok(()) => failing_since = None,
                Err(why) => {
                    tracing::debug!(node = %self.state.node, %why, "repair request failed");
                    let since = *failing_since.get_or_insert_with(Instant::now);
                    self.give_up(since, &why);
                }
            }
            if self.needs_repair() {
                continue;
            }
            backoff = BACKOFF;
            failing_since = None;
            if stays_in_service {
                // A node that stops applying entries meanwhile needs its repair at once.
                let stopped = trust.wait_for(|trust| !trust.applies());
                drop(tokio::time::timeout(ENGINE_INTERVAL, stopped).await);
            }
        }
    }

    /// Fetches the leader's state once more. The pause leaves both nodes half of their time.
    async fn follow_by_repair(&self) {
        let (began, repairs) = (Instant::now(), self.raft.shared.replacer.replaced());
        if let Err(why) = self.repair().await {
            tracing::debug!(node = %self.state.node, %why, "repair request failed");
        }
        let took = match self.raft.shared.replacer.replaced() > repairs {
            true => began.elapsed(),
            // A new leader may have offered a state that is older than this node's.
            false => Duration::ZERO,
        };
        tokio::time::sleep(took.max(FOLLOW_PAUSE_MIN)).await;
    }

    /// Requests a repair, and waits until it has ended.
    async fn repair(&self) -> Result<(), String> {
        let repairs = self.raft.shared.replacer.replaced();
        self.request_repair().await?;
        self.raft.shared.wait_for_repair(repairs).await;
        Ok(())
    }

    /// Stops the process if this node has not been repaired in time and its state is only
    /// unreadable, not diverged. The next process recovers from the checkpoint and the log.
    /// Otherwise members that all had transient disk errors would wait for each other forever.
    fn give_up(&self, since: Instant, why: &str) {
        let fault = self.state.trust.borrow().fault().cloned();
        if let Some(fault) = fault.filter(|fault| !fault.diverged)
            && since.elapsed() >= GIVE_UP_AFTER
        {
            self.state.end(format!(
                "{}; no other node could repair it: {why}",
                fault.why
            ));
        }
    }

    async fn request_repair(&self) -> Result<(), String> {
        if !self.needs_repair() {
            return Err("a repair is no longer needed".to_owned());
        }
        let leader = self.raft.remote_leader();
        let leader = leader.filter(|leader| !self.state.upgrade.shuts_out(*leader));
        let leader = leader.ok_or("no other node is the leader")?;
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        match self
            .peers
            .call_leader(leader, PeerRequest::Repair, deadline)
            .await
        {
            Ok(PeerResponse::Repair(response)) => response,
            Ok(_) => Err("unexpected response".to_owned()),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Starts sending this leader's state to `to` in the background.
    ///
    /// # Errors
    ///
    /// Returns the reason why this node cannot send a repair.
    pub(crate) async fn send_repair(self: &Arc<Self>, to: NodeId) -> Result<(), String> {
        let node = self.state.node;
        let mut trust = self.state.trust.subscribe();
        let cleared = trust.wait_for(|trust| trust.suspicion().is_none());
        let cleared = tokio::time::timeout(CHECK_TIMEOUT, cleared).await;
        if !cleared.is_ok_and(|now| now.is_ok_and(|trust| trust.serves())) {
            return Err(format!("node {node} does not trust its own state"));
        }
        if !self.state.can_lead() {
            return Err(format!("node {node} lacks the results of the last writes"));
        }
        if self.raft.leader_term().is_none() {
            return Err(format!("node {node} is not the leader"));
        }
        let peer = self.raft.peer(to);
        let peer = peer.ok_or_else(|| format!("node {to} is not a member"))?;
        let permit = self.sending.clone().try_acquire_owned();
        let permit =
            permit.map_err(|_| format!("node {node} is already repairing another node"))?;
        let integrity = self.clone();
        self.tasks.spawn(async move {
            let _permit = permit;
            integrity.settle().await;
            if let Err(error) = integrity.stream_repair(to, &peer).await {
                tracing::warn!(%to, %error, "failed to send a repair");
            }
        });
        Ok(())
    }

    /// Lets the repair include the entries so far. The node would otherwise execute the last ones
    /// again, and one of them may be why it has diverged. Cuts do the same for named databases.
    async fn settle(&self) {
        let Some(request) = self.state.machine.settling_request() else {
            return;
        };
        let (request, cancellation) = ((Binding::default(), request), Cancellation::default());
        let written = self
            .writes
            .write(request, None, Route::Here, SETTLE_TIMEOUT, cancellation);
        if let Err(error) = written.await {
            tracing::debug!(%error, "sending a repair without the last entries");
        }
    }

    async fn stream_repair(
        &self,
        to: NodeId,
        peer: &Peer,
    ) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
        let shared = &self.raft.shared;
        let newest = shared.worker.call(|applier| applier.newest());
        let Some(source) = newest.await?? else {
            return Err("there is no state to send yet".into());
        };
        Ok(send_repair(shared, (to, peer), source).await?)
    }
}
