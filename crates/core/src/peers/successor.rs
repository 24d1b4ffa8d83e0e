//! Finds a voter that can take over from a leader that can't serve.

use super::{PeerRequest, PeerResponse, Peers};
use crate::{NodeId, StateMachine};
use futures_util::future::join_all;
use std::collections::BTreeMap;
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
