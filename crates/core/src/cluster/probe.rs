//! Probing: requesting node info from an address, and producing this node's own info.
//!
//! The decisions based on the results are made in `bootstrap`.

use crate::cluster::Membership;
use crate::cluster::bootstrap::{ProbeFailure, ProbeResult};
use crate::peers::{
    ElectionState, NodeInfo, OneShotClient, OneShotError, PeerRequest, PeerResponse,
};
use crate::{NodeId, Peer, StateMachine, Transport, TransportError};
use futures_util::future::join_all;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;

/// Timeout for probing one address.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

fn probe_failure(error: &OneShotError) -> ProbeFailure {
    let other_cluster = matches!(
        error,
        OneShotError::Transport(TransportError::OtherCluster { .. })
    );
    let rejected = matches!(
        error,
        OneShotError::Transport(TransportError::Refused { .. })
    );
    ProbeFailure {
        why: error.to_string(),
        rejected: rejected || other_cluster,
        other_cluster,
    }
}

async fn node_info(client: &mut OneShotClient) -> Result<NodeInfo, OneShotError> {
    match client.call(PeerRequest::GetNodeInfo).await? {
        PeerResponse::NodeInfo(info) => Ok(*info),
        _ => Err(OneShotError::Mismatch),
    }
}

/// Sends this member's address, `own`, and returns the other node's election state. Nodes of older
/// releases do not support this request and close the link.
async fn introduce(client: &mut OneShotClient, own: &Peer) -> Option<ElectionState> {
    let peer = own.clone();
    match client.call(PeerRequest::Announce { peer }).await {
        Ok(PeerResponse::Announced(election_state)) => Some(election_state),
        Ok(_) | Err(_) => None,
    }
}

/// Probes `address`, and also sends this member's address if `own` is given. Returns `None` if the
/// address is this node's own.
async fn probe_address(
    transport: &dyn Transport,
    address: &str,
    own: Option<&Peer>,
) -> Option<ProbeResult> {
    let deadline = Instant::now() + PROBE_TIMEOUT;
    let result = tokio::time::timeout_at(deadline, async {
        let mut client = OneShotClient::connect(transport, address).await?;
        Ok::<_, OneShotError>((node_info(&mut client).await?, client))
    });
    let result = result.await;
    let (info, election_state) = match result.unwrap_or(Err(OneShotError::Timeout(PROBE_TIMEOUT))) {
        Ok((info, mut client)) => {
            let election_state = match own {
                Some(own) => tokio::time::timeout_at(deadline, introduce(&mut client, own)).await,
                None => Ok(None),
            };
            (Ok(info), election_state.unwrap_or(None))
        }
        Err(OneShotError::Transport(TransportError::Itself { .. })) => return None,
        Err(error) => (Err(probe_failure(&error)), None),
    };
    Some(ProbeResult {
        address: address.to_owned(),
        info,
        election_state,
    })
}

/// Probes all addresses concurrently. Returns the results in the same order, omitting this node
/// itself. A member passes `own` to announce its address.
pub(crate) async fn probe_all(
    transport: &dyn Transport,
    addresses: &[String],
    own: Option<&Peer>,
) -> Vec<ProbeResult> {
    let probe = |address: &String| {
        let (address, own) = (address.clone(), own.cloned());
        async move { probe_host(transport, address, own.as_ref()).await }
    };
    join_all(addresses.iter().map(probe)).await.concat()
}

/// Probes `address`, whose host name may resolve to several hosts. Each responding node is returned
/// once.
async fn probe_host(
    transport: &dyn Transport,
    address: String,
    own: Option<&Peer>,
) -> Vec<ProbeResult> {
    let addresses_found = transport.resolve(&address).await;
    let all = join_all(
        addresses_found
            .iter()
            .map(|candidate| probe_address(transport, candidate, own)),
    )
    .await;
    let mut probes: Vec<ProbeResult> = all.into_iter().flatten().collect();
    if addresses_found.len() == 1 || probes.is_empty() {
        return probes;
    }
    let mut seen = BTreeSet::new();
    let mut is_first = |probe: &&ProbeResult| {
        let info = probe.info.as_ref();
        info.is_ok_and(|info| seen.insert(info.directory))
    };
    let responding = probes.iter().filter(|probe| is_first(probe)).cloned();
    let responding: Vec<ProbeResult> = responding.collect();
    if responding.len() > 1 {
        return responding;
    }
    let one = responding.into_iter().next();
    let one = one.unwrap_or_else(|| probes.swap_remove(0));
    // At most one node responded, possibly at several addresses. Report the result under the host
    // name, unless the name may also lead to other nodes, or has no port and so cannot be dialed.
    let may_be_shared = (one.info.as_ref()).is_ok_and(|info| !info.owns_address(&address));
    match address.contains(':') && !may_be_shared {
        true => vec![ProbeResult { address, ..one }],
        false => vec![one],
    }
}

impl<M: StateMachine> Membership<M> {
    /// Returns the info of the node at `address`, or `None` if no node responds.
    pub(super) async fn node_info_at(&self, address: &str) -> Option<NodeInfo> {
        let probe = probe_address(&*self.raft.shared.transport, address, None).await;
        probe?.info.ok()
    }

    /// Returns this node's info.
    pub(crate) fn node_info(&self) -> NodeInfo {
        let metadata = self.state.metadata.borrow().clone();
        let addresses = &self.raft.shared.addresses;
        let candidate = |(id, peer): (&NodeId, &Peer)| (*id, addresses.of(*id, peer));
        // The leader sends entries to a node whose addition it hasn't applied. That node must not
        // conclude from them that it was a member and has been removed.
        let leads = self.raft.leader_term().is_some() && metadata.members_at.is_some();
        let newest = leads.then(|| self.raft.members());
        let members = newest
            .iter()
            .flat_map(|it| &it.peers)
            .chain(&metadata.members.peers);
        NodeInfo {
            node: self.state.node,
            directory: self.state.directory,
            empty: self.state.log.state().last.is_none() && metadata.members_at.is_none(),
            cluster: metadata.cluster_of(self.state.node),
            settings: metadata.settings.clone(),
            leader: self.raft.view().leader,
            members: members.map(candidate).collect(),
            members_at: metadata.members_at,
            config: self.config.borrow().clone(),
        }
    }
}
