//! Leadership transfer that loses no requests (safety rule 20: leadership transfer).
//!
//! ```text
//!   pause the queue ─► proposed entries commit ─► the target catches up ─► transfer ─► new leader
//!         └───────────────────── the queue resumes, whatever the outcome ◄─────────────────┘
//! ```
//!
//! Every step has a timeout, so that writes resume between attempts even if the caller allows more
//! time. A failure before the transfer message is sent has no effect, and this node remains the
//! leader. After the message is sent, Raft proposes nothing more on this node, and if the target
//! does not take over, a normal election follows.

use crate::cluster::Membership;
use crate::cluster::change::POLL_INTERVAL;
use crate::peers::ChangeError;
use crate::{NodeId, StateMachine};
use std::time::Duration;
use tokio::time::Instant;

/// How a transfer waits for the entries in flight.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Drain {
    /// The transfer fails unless all of them are applied.
    Completely,
    /// The transfer continues without them, because they may be waiting for a stalled disk.
    Briefly,
}

impl<M: StateMachine> Membership<M> {
    /// Transfers leadership to `to`, or to any voter if `to` is `None`. Retries until the caller
    /// stops waiting.
    pub(crate) async fn transfer_here(&self, to: Option<NodeId>) -> Result<(), ChangeError> {
        let _lock = self.lock_changes().await;
        let mut until = Some(self.successor_deadline());
        loop {
            let next = self.wait_for_successor(until, to).await?;
            // Clients must not wait for a target that is dead or far behind.
            let patience = Duration::from_millis(self.state.settings.drain_ms);
            let attempt = match tokio::time::timeout(patience, self.wait_until_fit(next)).await {
                Ok(Ok(())) => self.attempt_transfer(next, Drain::Completely).await,
                Ok(Err(error)) => Err(error),
                Err(_) => Err(ChangeError::Timeout { waited: patience }),
            };
            let attempt = match attempt {
                Err(ChangeError::Timeout { .. }) if self.is_succeeded().await => Ok(()),
                attempt => attempt,
            };
            let leader = self.raft.view().leader;
            match attempt {
                // Another voter has won, so the caller repeats the request there.
                Ok(()) if to.is_some() && leader != to => {
                    return Err(ChangeError::NotLeader { leader });
                }
                // This node is still the leader, so it is safe to retry, possibly with a different
                // voter.
                Err(ChangeError::Timeout { .. }) if self.raft.leader_term().is_some() => {}
                done => return done,
            }
            // A voter has responded before and may only be stalled on its disk, so wait without a
            // deadline.
            until = None;
        }
    }

    /// Waits for a running election, which outlasts an attempt on slow disks. Returns whether
    /// another node leads.
    async fn is_succeeded(&self) -> bool {
        let mut changes = self.raft.changes();
        while self.raft.view().leader.is_none() && changes.next().await {}
        self.raft.remote_leader().is_some()
    }

    /// Waits until `node` has the current entries, and has responded after this call. On an idle
    /// cluster, a dead node has all entries too.
    pub(super) async fn wait_until_fit(&self, node: NodeId) -> Result<(), ChangeError> {
        let since = Instant::now();
        loop {
            self.wait_for_last_entry(node).await?;
            if self.raft.has_responded(node, since.elapsed()) {
                return Ok(());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Makes one attempt to transfer leadership. The caller holds the membership change lock.
    pub(crate) async fn transfer_once(&self, to: Option<NodeId>) -> Result<(), ChangeError> {
        let to = self
            .wait_for_successor(Some(self.successor_deadline()), to)
            .await?;
        self.attempt_transfer(to, Drain::Completely).await
    }

    pub(super) async fn attempt_transfer(
        &self,
        to: NodeId,
        drain: Drain,
    ) -> Result<(), ChangeError> {
        if to == self.state.node {
            return Ok(());
        }
        let begun = Instant::now();
        let late = |_| ChangeError::Timeout {
            waited: begun.elapsed(),
        };
        // The transfer would wait for the leases anyway, but with the queue paused.
        let _grants = self.raft.shared.gate.end_leases().await;
        let _pause = self.writes.writers.pause();
        let patience = Duration::from_millis(self.state.settings.drain_ms);
        let ready = tokio::time::timeout(patience, self.prepare_transfer(to, drain));
        ready.await.map_err(late)??;
        if !self.raft.transfer(to).await {
            return Err(ChangeError::NotLeader { leader: None });
        }
        let transfer = Duration::from_millis(self.state.settings.transfer_ms);
        let taken = async {
            tokio::select! {
                biased;
                () = self.raft.wait_for_successor_elected() => {}
                // This node learns of its successor only once its disk returns.
                () = self.raft.wait_until_sidelined() => {}
            }
        };
        tokio::time::timeout(transfer, taken).await.map_err(late)
    }

    /// Returns the deadline for finding a responsive voter. A newly elected leader may not have
    /// received any response yet, so it waits for one lease period.
    fn successor_deadline(&self) -> Instant {
        Instant::now() + self.raft.election_timeout_max()
    }

    /// Returns the transfer target. If `to` is `None`, waits for a responsive voter until the
    /// deadline `until`, if there is one.
    async fn wait_for_successor(
        &self,
        until: Option<Instant>,
        to: Option<NodeId>,
    ) -> Result<NodeId, ChangeError> {
        loop {
            self.ensure_leader()?;
            let found = self.successor(to);
            let is_late = until.is_some_and(|until| Instant::now() >= until);
            if found.is_ok() || to.is_some() || is_late {
                return found;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Validates the target `to`, or chooses a voter if `to` is `None`.
    fn successor(&self, to: Option<NodeId>) -> Result<NodeId, ChangeError> {
        let rejected = |what: String| Err(ChangeError::rejected(what));
        match to {
            Some(to) if self.state.upgrade.shuts_out(to) => rejected(format!(
                "node {to} can't be the leader until it is upgraded, because most voters are"
            )),
            Some(to) if self.raft.members().votes(to) => Ok(to),
            Some(to) => rejected(format!(
                "node {to} is not a voter, and only a voter can be the leader"
            )),
            None => match self.raft.successor(|_| true) {
                Some(to) => Ok(to),
                None => rejected("no other voter is available to become the leader".to_owned()),
            },
        }
    }

    async fn prepare_transfer(&self, to: NodeId, drain: Drain) -> Result<(), ChangeError> {
        let patience = Duration::from_millis(self.state.settings.drain_ms) / 3;
        tokio::select! {
            biased;
            () = self.writes.writers.drained() => {}
            () = tokio::time::sleep(patience), if drain == Drain::Briefly => {}
        }
        self.wait_for_last_entry(to).await
    }
}
