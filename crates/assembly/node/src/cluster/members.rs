//! Describes the members, and changes the membership at an operator's request. Operators name a
//! member by its user-visible ID.

use super::admin_error;
use futures_util::future::join_all;
use sqlrep_core::{Comparison, MemberStatus, NodeId};
use sqlrep_engine::peer::{
    self, AdvertisedAddresses, Description, PeerRequest, PeerResponse, Peers,
};
use sqlrep_service::{AdminError, NodeStatus};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// The members of the cluster, and what this node reports to them about itself.
pub(crate) struct Members {
    pub(crate) peers: Peers,
    pub(crate) raft_address: String,
    pub(crate) description: Description,
    pub(crate) advertised: AdvertisedAddresses,
}

impl Members {
    pub(crate) async fn nodes(&self, wait_max: Duration) -> Vec<NodeStatus> {
        let status = self.peers.member.status();
        let probes = status
            .members
            .iter()
            .map(|(node, member)| self.probe_member(*node, member, status.leader, wait_max));
        join_all(probes).await
    }

    pub(crate) async fn leader(&self, wait_max: Duration) -> Option<NodeStatus> {
        let status = self.peers.member.status();
        let leader = status.leader?;
        let member = status.members.get(&leader)?;
        let probed = self
            .probe_member(leader, member, Some(leader), wait_max)
            .await;
        // The membership records the leader's advertised address even if it is unreachable.
        let http_address = probed
            .http_address
            .clone()
            .or_else(|| Some(member.peer.http_address().to_owned()));
        Some(NodeStatus {
            http_address,
            ..probed
        })
    }

    pub(crate) async fn advertised_address(
        &self,
        node: NodeId,
        protocol: &str,
        wait_max: Duration,
    ) -> Result<Option<String>, AdminError> {
        if node.name() == self.peers.node.name() {
            return Ok(self.advertised.get(protocol));
        }
        let unknown = || AdminError::UnknownNode(node.to_string());
        let node = find_member(&self.peers.member.status().members, node).ok_or_else(unknown)?;
        let response = peer::call(
            &self.peers.member,
            node,
            &PeerRequest::Address {
                protocol: protocol.to_owned(),
            },
            wait_max,
        )
        .await;
        match response.map_err(|error| AdminError::Rejected(error.to_string()))? {
            PeerResponse::Address(address) => Ok(address),
            _ => Err(AdminError::Rejected(format!(
                "node {} sent an unexpected response",
                node.name()
            ))),
        }
    }

    pub(crate) async fn compare(&self, wait_max: Duration) -> Comparison {
        let mut found = self.peers.member.compare(wait_max).await;
        for member in &mut found.members {
            member.node = member.node.name();
        }
        found
    }

    pub(crate) async fn remove(&self, node: NodeId, wait_max: Duration) -> Result<(), AdminError> {
        let members = self.peers.member.status().members;
        // A node that is missing from the local membership may still be a member, so let the leader
        // decide.
        let node = find_member(&members, node).unwrap_or(node);
        self.peers
            .member
            .remove(node, wait_max)
            .await
            .map_err(admin_error)
    }

    pub(crate) async fn set_vote(
        &self,
        node: NodeId,
        votes: bool,
        wait_max: Duration,
    ) -> Result<(), AdminError> {
        let unknown = || AdminError::UnknownNode(node.to_string());
        let node = find_member(&self.peers.member.status().members, node).ok_or_else(unknown)?;
        let changed = self.peers.member.set_vote(node, votes, wait_max).await;
        changed.map_err(admin_error)
    }

    pub(crate) async fn step_down(
        &self,
        to: Option<NodeId>,
        wait_max: Duration,
    ) -> Result<(), AdminError> {
        let status = self.peers.member.status();
        let to = match to {
            Some(name) => {
                let unknown = || AdminError::UnknownNode(name.to_string());
                Some(find_member(&status.members, name).ok_or_else(unknown)?)
            }
            None => None,
        };
        if to.is_some() && status.leader == to {
            return Err(AdminError::AlreadyLeader);
        }
        self.peers
            .member
            .transfer(to, wait_max)
            .await
            .map_err(admin_error)
    }

    async fn probe_member(
        &self,
        node: NodeId,
        status: &MemberStatus,
        leader: Option<NodeId>,
        wait_max: Duration,
    ) -> NodeStatus {
        let leads = leader == Some(node);
        if node == self.peers.node {
            return self.own(leads, status.voter);
        }
        let since = Instant::now();
        let described = self.peers.describe(node, wait_max).await;
        let (http_address, version, error) = match described {
            Ok(description) => (
                Some(description.http_address),
                Some(description.release),
                None,
            ),
            Err(error) => (None, None, Some(error)),
        };
        let reachable = error.is_none();
        NodeStatus {
            id: node.name(),
            raft_address: status.peer.raft.clone(),
            http_address,
            version,
            voter: status.voter,
            reachable,
            leader: leads,
            matched: None,
            took: reachable.then(|| since.elapsed()),
            error,
        }
    }

    fn own(&self, leads: bool, voter: bool) -> NodeStatus {
        NodeStatus {
            id: self.peers.node.name(),
            raft_address: self.raft_address.clone(),
            http_address: Some(self.description.http_address.clone()),
            version: Some(self.description.release.clone()),
            voter,
            reachable: true,
            leader: leads,
            matched: None,
            // There is no round trip, but rqlite's format omits a time of zero.
            took: Some(Duration::from_nanos(1)),
            error: None,
        }
    }
}

/// Returns the Raft ID of the member with the user-visible ID `name`.
fn find_member(members: &BTreeMap<NodeId, MemberStatus>, name: NodeId) -> Option<NodeId> {
    let is_it = |node: &&NodeId| node.name() == name.name();
    members.keys().find(is_it).copied()
}
