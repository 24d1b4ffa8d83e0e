//! Proposes the expiry of old idempotency keys, while this node is the leader.
//!
//! Every member keeps track of the [ages](super::key_ages) of the entries, so a new leader already
//! knows them. A member that has restarted asks the voters for theirs.

use crate::peers::{PeerRequest, PeerResponse};
use crate::state::Content;
use crate::write::Writes;
use crate::{LogIndex, NodeId, PeerService, StateMachine};
use futures_util::future::join_all;
use sqlrep_env::Backoff;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Interval at which the applied position is noted, and the table is checked.
const INTERVAL: Duration = Duration::from_secs(1);

/// Timeout for a voter's ages.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// The delays between two requests. In a rolling restart, the next voter stops soon.
const RETRIES: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(10));

impl<M: StateMachine> Writes<M> {
    /// Keeps the table of client keys from staying full, if the cluster's settings permit that.
    pub(crate) async fn run_key_expiry(self: Arc<Self>, service: Arc<dyn PeerService>) {
        let expire = async {
            loop {
                self.state.ticker.next(INTERVAL).await;
                let next = LogIndex(self.state.next_index());
                let old_before = self.key_ages.lock().mark(next);
                while self.expire_keys(&*service, old_before).await {}
            }
        };
        tokio::join!(expire, self.inherit_ages());
    }

    /// Asks each voter once for its ages, if there are keys before this process has their age.
    async fn inherit_ages(&self) {
        let started = Instant::now();
        let mut heard = BTreeSet::from([self.state.node]);
        let mut retries = RETRIES;
        while started.elapsed() < Duration::from_millis(self.state.settings.key_age_ms) {
            let members = self.raft.members();
            let voters = members.peers.keys().filter(|node| members.votes(**node));
            let unheard = Vec::from_iter(voters.filter(|node| !heard.contains(node)).copied());
            if unheard.is_empty() && members.peers.contains_key(&self.state.node) {
                return;
            }
            if self.state.keys.borrow().client_bytes() > 0 {
                let requests = unheard.into_iter().map(|node| self.inherit_from(node));
                heard.extend(join_all(requests).await.into_iter().flatten());
            }
            sleep(retries.advance()).await;
        }
    }

    /// Returns `node` if it has responded, so that it needn't be asked again.
    async fn inherit_from(&self, node: NodeId) -> Option<NodeId> {
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        // The first call opens the link, whose handshake tells the node's release.
        let echo = self.peers.call(node, PeerRequest::Echo, deadline);
        echo.await.ok()?;
        if self.raft.shared.transport.reports_key_ages(node) {
            let response = self.peers.call(node, PeerRequest::KeyAges, deadline);
            let PeerResponse::KeyAges(report) = response.await.ok()? else {
                return None;
            };
            self.key_ages.lock().merge(report);
        }
        Some(node)
    }

    /// Proposes one step of expiry if it is due. Returns whether the step has been applied.
    async fn expire_keys(&self, service: &dyn PeerService, before: LogIndex) -> bool {
        let state = &self.state;
        let Some(term) = self.raft.leader_term().filter(|_| state.can_lead()) else {
            return false;
        };
        // Until then, this node may not know the current settings.
        if state.applied.borrow().is_none_or(|id| id.term != term) {
            return false;
        }
        let Some(expiry) = state.keys.borrow().due_expiry(state.key_limits, before) else {
            return false;
        };
        let settings = state.metadata.borrow().settings.clone();
        if !service.expires_keys_by_age(&settings) {
            return false;
        }
        let proposed = self.propose_in(term, Content::ExpireKeys(expiry), &[]);
        match proposed.await {
            // A node that is being repaired skips entries, and would propose the step forever.
            Ok(at) => *state.applied.borrow() >= Some(at),
            Err(error) => {
                tracing::debug!(node = %state.node, %error, "failed to expire keys; retrying");
                false
            }
        }
    }
}
