//! This node's read lease, which it renews for as long as reads use it (safety rule 48: read
//! leases). A lease is never revoked. It ends when it isn't renewed.

use crate::peers::{PeerRequest, PeerResponse, Peers};
use crate::raft::Raft;
use crate::read::grants::Grants;
use crate::{EntryId, StateMachine};
use sqlrep_env::{Lock, Moment};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

/// Time after the last read at which the renewals end, so that writes no longer wait for this node.
const IDLE_MAX: Duration = Duration::from_secs(5);

pub(crate) struct LeaseHolder<M: StateMachine> {
    raft: Raft<M>,
    peers: Arc<Peers<M>>,
    grants: Arc<Grants<M>>,
    state: Lock<State>,
    wanted: Notify,
}

#[derive(Default)]
struct State {
    held_until: Moment,
    wanted_until: Moment,
    /// The time until which another node may make writes wait for this node.
    honored_until: Moment,
    is_stopping: bool,
}

impl<M: StateMachine> LeaseHolder<M> {
    pub(super) fn new(raft: Raft<M>, peers: Arc<Peers<M>>, grants: Arc<Grants<M>>) -> Self {
        Self {
            raft,
            peers,
            grants,
            state: Lock::default(),
            wanted: Notify::new(),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Records a read, and returns the rest of the lease, which is zero without one.
    pub(super) fn use_lease(&self) -> Duration {
        let mut state = self.state();
        let now = self.raft.state().lease_clock.now();
        if state.wanted_until <= now {
            self.wanted.notify_one();
        }
        state.wanted_until = now.after(IDLE_MAX);
        state.held_until.since(now)
    }

    pub(crate) fn stop_renewing(&self) {
        self.state().is_stopping = true;
    }

    /// Waits until writes no longer wait for this node. It must have stopped renewing.
    pub(crate) async fn wait_until_expired(&self) {
        loop {
            let remaining = (self.raft.state().lease_clock).until(self.state().honored_until);
            if remaining.is_zero() {
                return;
            }
            tokio::time::sleep(remaining).await;
        }
    }

    /// Renews the lease until the member stops.
    pub(super) async fn run(self: Arc<Self>) {
        let local = self.raft.state();
        let clock = &local.lease_clock;
        while !self.state().is_stopping {
            let (requested, began) = (clock.now(), Instant::now());
            if self.state().wanted_until <= requested {
                self.wanted.notified().await;
                continue;
            }
            if local.serves()
                && let Ok(Some(entry)) =
                    tokio::time::timeout(clock.held_time(), self.request()).await
            {
                local.frontier.raise(Some(entry)).await;
                self.state().held_until = requested.after(clock.held_time());
            }
            tokio::time::sleep_until(began + clock.granted_time() / 3).await;
        }
    }

    async fn request(&self) -> Option<EntryId> {
        let leader = self.raft.recent_leader()?;
        if leader == self.raft.node() {
            return self.grants.grant(leader).await;
        }
        let clock = &self.raft.state().lease_clock;
        let expect_grant = || self.state().honored_until = clock.now().after(clock.granted_time());
        expect_grant();
        let deadline = Instant::now() + clock.held_time();
        match self.peers.call(leader, PeerRequest::Lease, deadline).await {
            Ok(PeerResponse::Lease(Some(entry))) => {
                expect_grant();
                Some(entry)
            }
            // Reads use a read index until a later request succeeds.
            Ok(_) | Err(_) => None,
        }
    }
}
