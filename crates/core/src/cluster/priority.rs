//! Transfers leadership to a healthy voter with a higher priority, or else to the application's
//! [favorite](crate::PeerService::favorite) if that has the same priority as the leader.
//!
//! Priorities have no effect on votes and elections, because the least preferred node may have the
//! only complete log.

use crate::cluster::Membership;
use crate::peers::{PeerRequest, PeerResponse};
use crate::write::{Pause, Writer};
use crate::{EntryId, NodeId, StateMachine};
use futures_util::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// Interval between two checks, and the longest wait for a response.
const INTERVAL: Duration = Duration::from_secs(1);

/// The longest wait for the oldest transaction. Leases, membership changes and the other writes to
/// its database are suspended meanwhile.
const OLDEST_WAIT_MAX: Duration = Duration::from_secs(3);

/// The longest wait for transactions while new ones are held back in all databases.
const ALL_WAIT_MAX: Duration = Duration::from_secs(1);

/// The least and the greatest number of consecutive checks that a voter must pass. The number
/// doubles with each attempt, in case the voter can't take or keep the leadership.
const CHECKS: (u32, u32) = (10, 160);

/// Time after the last attempt at which the number of checks is reset.
const RESET_AFTER: Duration = Duration::from_secs(300);

impl<M: StateMachine> Membership<M> {
    pub(super) async fn run_priorities(self: Arc<Self>) {
        let (mut required, mut attempted) = (CHECKS.0, Instant::now());
        let (mut passed, mut committed) = (BTreeMap::<NodeId, u32>::new(), None);
        let mut last_favorite = None;
        loop {
            self.state.ticker.next(INTERVAL).await;
            let writes = self.writes.writers.counters.writes();
            let favorite = self.service.favorite(self.raft.view().leader, writes);
            let favored = favorite.map(|(node, _)| node);
            let healthy = self.healthy_preferred_voters(committed, favored).await;
            committed = self.raft.committed();
            // A process can restart between two checks.
            let disconnected = self.take_disconnected();
            passed.retain(|node, _| !disconnected.contains(node));
            let count = |node| (node, passed.get(&node).map_or(1, |it| it.saturating_add(1)));
            passed = healthy.into_iter().map(count).collect();
            // A favorite doesn't wait longer for the attempts that were made for an earlier one.
            let is_new = favorite
                .filter(|(node, _)| passed.contains_key(node))
                .is_some_and(|it| last_favorite.replace(it) != Some(it));
            if is_new || attempted.elapsed() > RESET_AFTER {
                required = CHECKS.0;
            }
            let ready = passed.iter().filter(|(_, count)| **count >= required);
            let rank = |node: &NodeId| (self.priority_of(*node), Some(*node) == favored);
            if let Some(to) = ready.map(|(node, _)| *node).max_by_key(rank)
                && self.hand_over(to).await
            {
                (required, attempted) = ((required * 2).min(CHECKS.1), Instant::now());
                passed.clear();
            }
        }
    }

    fn priority_of(&self, node: NodeId) -> i32 {
        self.raft.shared.transport.leader_priority(node)
    }

    fn take_disconnected(&self) -> BTreeSet<NodeId> {
        std::mem::take(&mut self.raft.shared.disconnected.lock())
    }

    /// Returns the voters that are preferred to this leader, have the entry `committed`, are in
    /// service and have space.
    async fn healthy_preferred_voters(
        &self,
        committed: Option<EntryId>,
        favored: Option<NodeId>,
    ) -> Vec<NodeId> {
        let (raft, own) = (&self.raft, self.state.settings.leader_priority);
        if raft.leader_term().is_none() {
            return Vec::new();
        }
        let preferred = raft.responsive_voters().into_iter().filter(|node| {
            *node != raft.node()
                && !self.state.upgrade.shuts_out(*node)
                && (self.priority_of(*node), Some(*node) == favored) > (own, false)
                && raft.follower(*node).matched >= committed
        });
        let deadline = Instant::now() + INTERVAL;
        let checks = preferred.map(|node| async move {
            let response = self.peers.call(node, PeerRequest::Space, deadline).await;
            matches!(response, Ok(PeerResponse::Space(true))).then_some(node)
        });
        let mut healthy = Vec::from_iter(join_all(checks).await.into_iter().flatten());
        // The favorite would only have to pass the leadership on.
        if healthy.iter().any(|node| self.priority_of(*node) > own) {
            healthy.retain(|node| self.priority_of(*node) > own);
        }
        healthy
    }

    /// Attempts a transfer between two transactions. Returns false if it does nothing, because a
    /// long transaction, statement or load is running.
    async fn hand_over(&self, to: NodeId) -> bool {
        if self.is_loading() || self.has_long_write().await {
            return false;
        }
        let has_priority = self.priority_of(to) > self.state.settings.leader_priority;
        let _lock = self.lock_changes().await;
        let _grants = self.raft.shared.gate.end_leases().await;
        // These transactions may still need the writer, so they must end before it is paused.
        let transactions = timeout(ALL_WAIT_MAX, self.transactions.write()).await;
        // Idle sessions must not defeat an operator's priorities.
        if transactions.is_err() && !has_priority {
            return true;
        }
        let pause = self.pause_between_transactions().await;
        if pause.is_none() || self.is_loading() {
            return true;
        }
        let node = self.state.node;
        let target = match has_priority {
            true => "a node with a higher priority",
            false => "the node whose singleton makes most of the writes",
        };
        tracing::info!(%node, %to, "transferring leadership to {target}");
        if let Err(error) = self.transfer_once(Some(to)).await {
            let error = error.error();
            tracing::warn!(%node, %to, %error, "failed to transfer leadership");
        }
        true
    }

    fn is_loading(&self) -> bool {
        self.state.loads.borrow().staged.is_some()
    }

    /// Returns whether a transaction or a statement of any database takes longer than a check.
    async fn has_long_write(&self) -> bool {
        let writers = self.writes.writers.all();
        let running = join_all(writers.iter().map(|it| it.wait_for_running_requests()));
        if timeout(INTERVAL, running).await.is_err() {
            return true;
        }
        let mut holders = writers.iter().filter_map(|it| it.queue.holder());
        holders.any(|holder| holder.held > INTERVAL)
    }

    /// Pauses the writers of all databases, and waits until their transactions have ended. Returns
    /// `None` if that takes too long.
    async fn pause_between_transactions(&self) -> Option<Pause<'_, M>> {
        let writers = &self.writes.writers;
        let held = |writer: Arc<Writer<M>>| Some((writer.queue.holder()?.held, writer));
        let holders = writers.all().into_iter().filter_map(held);
        let mut first_pause = None;
        // The other databases needn't wait for the transaction that is likely to be the longest.
        if let Some((_, oldest)) = holders.max_by_key(|(held, _)| *held) {
            first_pause = Some(writers.pause_patiently(Some(oldest.database.id)));
            timeout(OLDEST_WAIT_MAX, oldest.drained()).await.ok()?;
        }
        let pause = writers.pause_patiently(None);
        drop(first_pause);
        timeout(ALL_WAIT_MAX, writers.drained()).await.ok()?;
        Some(pause)
    }
}
