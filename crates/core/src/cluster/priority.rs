//! Transfers leadership to a healthy voter with a higher priority, or else to the application's
//! [favorite](crate::PeerService::favorite) if that has the same priority as the leader.
//!
//! Priorities have no effect on votes and elections, because the least preferred node may have the
//! only complete log.

use crate::cluster::Membership;
use crate::peers::{PeerRequest, PeerResponse};
use crate::write::ReserveOptions;
use crate::{EntryId, NodeId, StateMachine};
use futures_util::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// Interval between two checks, and the longest wait for a response.
const INTERVAL: Duration = Duration::from_secs(1);

/// The longest wait for the writer. Leases and membership changes are suspended meanwhile.
const WRITER_WAIT_MAX: Duration = Duration::from_secs(3);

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
        let nodes = self.raft.shared.disconnected.lock();
        std::mem::take(&mut nodes.unwrap_or_else(PoisonError::into_inner))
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
    /// long transaction or a load is running.
    async fn hand_over(&self, to: NodeId) -> bool {
        let is_loading = || self.state.loads.borrow().staged.is_some();
        let mut holders = self
            .writes
            .writers
            .all()
            .into_iter()
            .filter_map(|it| it.queue.holder());
        if is_loading() || holders.any(|holder| holder.held > INTERVAL) {
            return false;
        }
        let _lock = self.lock_changes().await;
        let _grants = self.raft.shared.gate.end_leases().await;
        let mut options = ReserveOptions::new(WRITER_WAIT_MAX);
        (options.interactive, options.client) = (false, "leadership transfer".to_owned());
        options.is_transfer = true;
        let reserved = self
            .writes
            .reserve(crate::Binding::default(), options, || {})
            .await;
        let Some(writer) = reserved.ok().filter(|_| !is_loading()) else {
            return true;
        };
        let _pause = self.writes.writers.pause();
        drop(writer);
        let node = self.state.node;
        let target = match self.priority_of(to) > self.state.settings.leader_priority {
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
}
