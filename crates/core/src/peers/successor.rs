//! Finds a voter that can take over from a leader that can't serve.

use super::{PeerRequest, PeerResponse, Peers};
use crate::{NodeId, StateMachine};
use futures_util::future::join_all;
use std::time::Duration;
use tokio::time::Instant;

/// Timeout for a query. A voter that does not respond in time is assumed to be unable to lead.
const QUERY_TIMEOUT: Duration = Duration::from_secs(1);

impl<M: StateMachine> Peers<M> {
    /// Returns the best successor among the voters that are in service and have free space.
    pub(crate) async fn able_successor(&self) -> Option<NodeId> {
        let deadline = Instant::now() + QUERY_TIMEOUT;
        let others = self.raft.responsive_voters();
        let others = others.into_iter().filter(|id| *id != self.raft.node());
        let request = others.map(|node| async move {
            let response = self.call(node, PeerRequest::Space, deadline).await;
            matches!(response, Ok(PeerResponse::Space(true))).then_some(node)
        });
        let able: Vec<NodeId> = join_all(request).await.into_iter().flatten().collect();
        self.raft.successor(|node| able.contains(&node))
    }
}
