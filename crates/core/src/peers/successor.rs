//! Finds a voter that can take over from a leader that can't serve.

use super::{PeerError, PeerRequest, PeerResponse, Peers};
use crate::{NodeId, StateMachine};
use futures_util::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// Timeout for a query. A voter that does not respond in time is assumed to be unable to lead.
const QUERY_TIMEOUT: Duration = Duration::from_secs(1);

impl<M: StateMachine> Peers<M> {
    /// Returns the best successor among the voters that are in service and have free space.
    pub(crate) async fn able_successor(&self) -> Option<NodeId> {
        let space = self.query_space().await;
        self.raft.successor(|node| space.get(&node) == Some(&true))
    }

    /// Returns the other voters that can be reached, but decline to lead, as they do while their
    /// disks are slow. Such a voter may be too slow to acknowledge a heartbeat.
    pub(crate) async fn declining_voters(&self) -> BTreeSet<NodeId> {
        let deadline = Instant::now() + self.raft.election_timeout_max();
        let voters = self.raft.members().voters.into_iter().flatten();
        let others = voters.filter(|id| *id != self.raft.node());
        let requests = others.map(|node| async move {
            let response = self.call(node, PeerRequest::Space, deadline).await;
            matches!(response, Err(PeerError::Overloaded { .. })).then_some(node)
        });
        join_all(requests).await.into_iter().flatten().collect()
    }

    /// Returns, for each other voter that responds, whether it is in service and has free space.
    pub(crate) async fn query_space(&self) -> BTreeMap<NodeId, bool> {
        let deadline = Instant::now() + QUERY_TIMEOUT;
        let others = self.raft.responsive_voters();
        let others = others.into_iter().filter(|id| *id != self.raft.node());
        let request = others.map(|node| async move {
            match self.call(node, PeerRequest::Space, deadline).await {
                Ok(PeerResponse::Space(has_space)) => Some((node, has_space)),
                _ => None,
            }
        });
        join_all(request).await.into_iter().flatten().collect()
    }
}
