//! The handle through which features reach Raft and the other members.

use super::messages::{Description, PeerRequest, PeerResponse, call};
use crate::machine::Member;
use sqlrep_core::{ClusterId, NodeId};
use sqlrep_sql::Rules;
use sqlrep_transport_tcp::TcpTransport;
use std::sync::Arc;
use std::time::Duration;

/// This node's place in its cluster. Only the reads, writes and loads of `member` belong to one
/// database.
#[derive(Clone)]
pub struct Peers {
    pub node: NodeId,
    pub member: Member,
    /// `None` if the application supplied its own transport.
    pub tcp: Option<Arc<TcpTransport>>,
    /// The newest execution rules that this node allows.
    pub rules_max: Rules,
    /// The cluster ID that the directory had when the node started.
    pub stored_cluster: ClusterId,
}

impl Peers {
    /// Returns whether this node has applied the entries that it missed, including the genesis.
    pub fn is_caught_up(&self) -> bool {
        let status = self.member.status();
        status.caught_up && status.cluster.0 != 0
    }

    /// Requests a member's client address and release.
    pub async fn describe(&self, node: NodeId, wait_max: Duration) -> Result<Description, String> {
        let response = call(&self.member, node, &PeerRequest::Describe, wait_max).await;
        match response.map_err(|error| error.to_string())? {
            PeerResponse::Describe(description) => Ok(description),
            PeerResponse::Rejected(what) => Err(what),
            _ => Err("the node sent an unexpected response".to_owned()),
        }
    }

    /// Returns the Raft address of `node`, or `None` if it is this node or not a member.
    pub fn address(&self, node: NodeId) -> Option<String> {
        if node == self.node {
            return None;
        }
        let cluster = self.member.membership().borrow().clone();
        let member = cluster.members.get(&node);
        member.map(|member| member.peer.raft.clone())
    }
}
