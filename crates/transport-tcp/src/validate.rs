//! Decides whether two nodes may be linked, and builds the error message if not.
//!
//! Both sides run the same checks on the same two identities, so they reach the same result. Checks
//! that depend on local knowledge, such as the cluster's members and their data directories, run on
//! one side, which sends its result to the other. Every message names both nodes.

use crate::hello::{Hello, NodeInfo};
use sqlrep_core::{ClusterId, DirectoryId, Lane, NodeId};
use std::collections::BTreeMap;

/// The cluster id of a node that has no cluster yet.
const NONE: ClusterId = ClusterId(0);

/// Returns whether both ids are set and differ.
pub(crate) fn differ(one: ClusterId, other: ClusterId) -> bool {
    one != NONE && other != NONE && one != other
}

type CheckResult = Result<(), String>;

/// Runs the checks that depend only on the handshake messages.
pub(crate) fn check_compatible(call: &Hello, listener: &NodeInfo) -> CheckResult {
    let caller = &call.caller;
    check_not_self(caller, listener)?;
    check_cluster(caller, listener)?;
    check_mode(caller, listener)?;
    check_expected_node(call, listener)?;
    check_distinct_ids(caller, listener)
}

fn check_not_self(caller: &NodeInfo, listener: &NodeInfo) -> CheckResult {
    if caller.directory != listener.directory {
        return Ok(());
    }
    Err(format!(
        "node {} connected to node {}, and both use data directory {}: either a node connected \
         to itself or a data directory was copied; specify the addresses of other nodes, and \
         give each node its own directory",
        caller.node, listener.node, caller.directory
    ))
}

fn check_cluster(caller: &NodeInfo, listener: &NodeInfo) -> CheckResult {
    let one_is_new = caller.cluster == NONE || listener.cluster == NONE;
    if one_is_new || caller.cluster == listener.cluster {
        return Ok(());
    }
    Err(format!(
        "node {} belongs to cluster {}, but node {} belongs to cluster {}: an address points to \
         a node of another cluster, or a node is using a data directory of another cluster",
        caller.node, caller.cluster, listener.node, listener.cluster
    ))
}

fn check_mode(caller: &NodeInfo, listener: &NodeInfo) -> CheckResult {
    if caller.mode == listener.mode {
        return Ok(());
    }
    Err(format!(
        "node {} runs in mode {:?}, but node {} runs in mode {:?}: all nodes must use the mode \
         that was chosen when the cluster was formed",
        caller.node, caller.mode, listener.node, listener.mode
    ))
}

fn check_expected_node(call: &Hello, listener: &NodeInfo) -> CheckResult {
    match call.expects {
        Some(expected) if expected == listener.node => Ok(()),
        Some(expected) if expected.name() == listener.node.name() => Err(format!(
            "node {} expected node {expected} with its previous data directory, but that node \
             now uses data directory {}: it must rejoin the cluster",
            call.caller.node, listener.directory
        )),
        Some(expected) => Err(format!(
            "node {} expected node {expected}, but found node {} at this address: check which \
             node listens there",
            call.caller.node, listener.node
        )),
        None => Ok(()),
    }
}

fn check_distinct_ids(caller: &NodeInfo, listener: &NodeInfo) -> CheckResult {
    if caller.node != listener.node {
        return Ok(());
    }
    Err(format!(
        "two nodes have the id {}, with data directories {} and {}: start one of them with a \
         different id",
        caller.node, caller.directory, listener.directory
    ))
}

/// Checks that a caller without a cluster may use the Raft lanes.
///
/// That is allowed only if the listener's membership lists the caller with the same data directory,
/// as for a founding member that hasn't learned the cluster id yet. Any other node must first join
/// through the client lane.
pub(crate) fn check_participation(
    call: &Hello,
    listener: &NodeInfo,
    members: &BTreeMap<NodeId, DirectoryId>,
) -> CheckResult {
    let caller = &call.caller;
    let is_client_lane = call.lane == Lane::Client;
    let is_member = members.get(&caller.node) == Some(&caller.directory);
    if caller.cluster != NONE || listener.cluster == NONE || is_client_lane || is_member {
        return Ok(());
    }
    Err(format!(
        "node {} belongs to no cluster, but node {} belongs to cluster {}: a node must join the \
         cluster before it can take part in Raft",
        caller.node, listener.node, listener.cluster
    ))
}

/// Checks the peer's data directory against the cluster's membership, if the peer is a member.
pub(crate) fn check_member_directory(
    us: &NodeInfo,
    members: &BTreeMap<NodeId, DirectoryId>,
    peer: &NodeInfo,
) -> CheckResult {
    match members.get(&peer.node) {
        Some(directory) => check_directory(us, *directory, peer),
        None => Ok(()),
    }
}

/// Checks that the peer uses the expected `directory`. Zero means that the directory is unknown.
pub(crate) fn check_directory(
    us: &NodeInfo,
    directory: DirectoryId,
    peer: &NodeInfo,
) -> CheckResult {
    if directory == DirectoryId(0) || directory == peer.directory {
        return Ok(());
    }
    Err(format!(
        "node {} uses data directory {}, but node {} expects {directory}: its disk was wiped, or \
         its directory was copied or replaced. A node that lost its data must not vote under its \
         old id: `remove` node {}, then let it join under a new id with an empty directory",
        peer.node, peer.directory, us.node, peer.node
    ))
}

/// Returns a warning if the two nodes have different SQLite builds. Their databases may then
/// diverge at the byte level. The cluster repairs such differences and counts the repairs.
pub(crate) fn engines_differ(us: &NodeInfo, other: &NodeInfo) -> Option<String> {
    let same = us.engine == other.engine && us.engine_digest == other.engine_digest;
    (!same).then(|| {
        format!(
            "node {} has SQLite {:?} with options {:016x}, but node {} has {:?} with {:016x}: \
             run the same release on all nodes",
            us.node, us.engine, us.engine_digest, other.node, other.engine, other.engine_digest
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hello::tests::node_info;

    fn call(caller: NodeInfo, lane: Lane, expects: Option<u64>) -> Hello {
        Hello {
            caller,
            lane,
            expects: expects.and_then(NodeId::new),
        }
    }

    fn with_cluster(node: u64, cluster: u64) -> NodeInfo {
        NodeInfo {
            cluster: ClusterId(cluster),
            ..node_info(node)
        }
    }

    #[test]
    fn node_without_a_cluster_uses_raft_lanes_only_as_a_known_founder() {
        for (caller, listener, lane, fits) in [
            (7, 7, Lane::Append, true),
            (7, 8, Lane::Client, false),
            (7, 8, Lane::Append, false),
            (0, 7, Lane::Client, true),
            (0, 7, Lane::Append, false),
            (0, 7, Lane::Control, false),
            (7, 0, Lane::Client, true),
            (7, 0, Lane::Append, true),
            (7, 0, Lane::Snapshot, true),
            (0, 0, Lane::Control, true),
        ] {
            let call = call(with_cluster(1, caller), lane, None);
            let listener = with_cluster(2, listener);
            let met_by = |members: &BTreeMap<NodeId, DirectoryId>| {
                check_compatible(&call, &listener)
                    .and_then(|()| check_participation(&call, &listener, members))
            };
            let result = met_by(&BTreeMap::new());
            assert_eq!(result.is_ok(), fits, "{caller} {lane:?}");
            let other = BTreeMap::from([(node_info(1).node, DirectoryId(0xbad))]);
            assert_eq!(met_by(&other).is_ok(), fits, "{caller} {lane:?}");
            let founder = BTreeMap::from([(node_info(1).node, node_info(1).directory)]);
            assert_eq!(
                met_by(&founder).is_ok(),
                fits || caller == 0,
                "{caller} {lane:?}"
            );
        }
    }

    #[test]
    fn unexpected_node_and_self_connection_are_rejected() {
        let fits =
            |expects| check_compatible(&call(node_info(1), Lane::Append, expects), &node_info(2));
        assert_eq!(fits(None), Ok(()));
        assert_eq!(fits(Some(2)), Ok(()));
        assert!(fits(Some(3)).is_err());
        let itself = call(node_info(1), Lane::Client, None);
        assert!(
            check_compatible(&itself, &node_info(1))
                .unwrap_err()
                .contains("itself")
        );
    }

    #[test]
    fn unknown_directory_is_not_compared() {
        let us = node_info(1);
        let members = |directory| BTreeMap::from([(node_info(2).node, DirectoryId(directory))]);
        assert!(check_member_directory(&us, &members(0xd2), &node_info(2)).is_ok());
        assert!(check_member_directory(&us, &members(0), &node_info(2)).is_ok());
        assert!(check_member_directory(&us, &members(0xbad), &node_info(2)).is_err());
        assert!(check_member_directory(&us, &members(0xbad), &node_info(3)).is_ok());
    }

    #[test]
    fn engines_are_compared_by_source_id_and_options() {
        assert_eq!(engines_differ(&node_info(1), &node_info(2)), None);
        let other = NodeInfo {
            engine_digest: 10,
            ..node_info(2)
        };
        let message = engines_differ(&node_info(1), &other).unwrap();
        assert!(
            message.contains("node 1") && message.contains("node 2"),
            "{message}"
        );
    }
}
