//! The bootstrap decision: a pure function of the probe results that determines whether a cluster
//! is formed, and by which node.
//!
//! ```text
//!   does any node belong to a cluster?  ── yes ─► join it, or fail with the reason
//!     └─ no ─► are all N expected nodes reachable and empty, with the same
//!              configuration and the same view of the N data directories?
//!                ├─ yes ─► the node with the smallest id bootstraps, and the others wait
//!                └─ no ──► wait
//! ```
//!
//! A node that is already a member only checks that its join addresses belong to the same cluster
//! ([`detect_wrong_cluster`]).
//!
//! Invariant 1: among nodes that see the same N directories, only the node with the smallest id
//! bootstraps, and nodes with different views do not bootstrap. N nodes therefore form at most one
//! cluster, and a minority that has lost its data never forms one.
//!
//! Invariant 2: startup fails only for problems that waiting cannot resolve.

use crate::peers::{BootstrapConfig, ElectionState, NodeInfo};
use crate::{ClusterId, DirectoryId, NodeId, Peer};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Debug)]
pub(crate) struct ProbeResult {
    pub address: String,
    pub info: Result<NodeInfo, ProbeFailure>,
    /// The probed node's election state. It is available only if the probe announced this node as a
    /// member.
    pub election_state: Option<ElectionState>,
}

/// The reason why a probe failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ProbeFailure {
    pub why: String,
    /// Whether the handshake was rejected.
    pub rejected: bool,
    /// Whether the handshake was rejected because the nodes belong to different clusters.
    pub other_cluster: bool,
}

/// The next action of a node that is not yet a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    /// Wait, for the given reason.
    Wait(String),
    /// Bootstrap a cluster with these members.
    Form(BTreeMap<NodeId, Peer>),
    /// Send a join request to the member at this address.
    Join(String),
    /// Fail, because waiting would not help. The message says how to fix the problem.
    Rejected(String),
    /// Fail, because another node has different cluster settings. The fields are that node's
    /// address and settings.
    Disagrees(String, Bytes),
}

/// The address and node info of a node that responded.
type Found<'a> = (&'a str, &'a NodeInfo);

/// Decides the next action of the node `own`, which was started with `config`. `named` is the
/// number of configured addresses. It may be less than the expected number of nodes, because a host
/// name can resolve to several nodes.
pub(crate) fn decide(
    own: &NodeInfo,
    config: &BootstrapConfig,
    named: usize,
    probes: &[ProbeResult],
) -> Decision {
    let found: Vec<Found<'_>> = probes
        .iter()
        .filter_map(|probe| Some((probe.address.as_str(), probe.info.as_ref().ok()?)))
        .filter(|(_, info)| info.directory != own.directory)
        .collect();
    let result = check_duplicate_id(own, &found)
        .and_then(|()| join_existing(own, config, &found))
        .and_then(|()| check_rejection(probes))
        .and_then(|()| decide_bootstrap(own, config, named, probes, &found));
    result
        .err()
        .unwrap_or_else(|| Decision::Wait("nothing to do".to_owned()))
}

type Step = Result<(), Decision>;

fn reject(what: String) -> Step {
    Err(Decision::Rejected(what))
}

/// Fails if another running node has the same id as this node.
fn check_duplicate_id(own: &NodeInfo, found: &[Found<'_>]) -> Step {
    if let Some((address, other)) = found
        .iter()
        .find(|(_, other)| other.node.name() == own.node.name())
    {
        return reject(format!(
            "the node at {address} also has node id {}, with data directory {}, while this node \
             uses data directory {}: give each node a unique id",
            other.node, other.directory, own.directory
        ));
    }
    Ok(())
}

/// Decides how to join an existing cluster, if any of the nodes belongs to one.
fn join_existing(own: &NodeInfo, config: &BootstrapConfig, found: &[Found<'_>]) -> Step {
    let members: Vec<&Found<'_>> = found
        .iter()
        .filter(|(_, other)| other.is_in_cluster())
        .collect();
    let named = members.iter().filter(|(_, other)| other.cluster.0 != 0);
    let clusters: BTreeMap<ClusterId, &str> = named
        .map(|(address, other)| (other.cluster, *address))
        .collect();
    if let (Some(first), Some(second)) = (clusters.iter().next(), clusters.iter().nth(1)) {
        return reject(format!(
            "the join addresses belong to two clusters: {} at {} and {} at {}",
            first.0, first.1, second.0, second.1
        ));
    }
    let leads = |other: &NodeInfo| other.leader == Some(other.node);
    let newest = members
        .iter()
        .max_by_key(|(_, other)| (other.members_at, leads(other)));
    let Some((address, member)) = newest else {
        return Ok(());
    };
    check_cluster_config(config, address, member)?;
    match member.members.get(&own.node) {
        Some(known) if known.directory != own.directory => {
            reject(directory_mismatch_message(own.node, known, &config.peer))
        }
        Some(_) if own.empty => Err(Decision::Wait(format!(
            "this node is a member of the cluster at {address}, but has not received any entries \
             yet; copying a large database takes minutes"
        ))),
        // A founding member may have log entries that it has not applied yet. Its empty member list
        // does not mean that this node was removed.
        _ if member.members.is_empty() => Err(Decision::Wait(format!(
            "the node at {address} belongs to a cluster and doesn't know its members yet"
        ))),
        None if !own.empty && (!leads(member) || member.members_at < own.members_at) => {
            Err(Decision::Wait(format!(
                "the member at {address} does not list this node; waiting for confirmation from \
                 the leader"
            )))
        }
        None if !own.empty => reject(format!(
            "node {} was removed from cluster {}: to join again, start it with an empty \
             data directory",
            own.node, member.cluster
        )),
        _ => Err(Decision::Join((*address).to_owned())),
    }
}

/// Fails if an address rejected the handshake. This check comes after the check for an existing
/// cluster, because another member may still admit this node.
fn check_rejection(probes: &[ProbeResult]) -> Step {
    let rejected = probes.iter().find_map(|probe| {
        let failure = probe
            .info
            .as_ref()
            .err()
            .filter(|failure| failure.rejected)?;
        Some((&probe.address, &failure.why))
    });
    match rejected {
        Some((address, why)) => reject(format!("{address} rejected this node: {why}")),
        None => Ok(()),
    }
}

/// Returns an error message if the probed nodes belong to a different cluster than this data
/// directory.
///
/// An address in this node's own membership may have been reused by another cluster, so such
/// addresses count only if a majority of them is affected. Any other address counts on its own.
/// There is no error if a member of this node's own cluster responds. If the node was started with
/// `join` addresses, only those are considered, because a cluster that has moved no longer owns its
/// old addresses.
pub(crate) fn detect_wrong_cluster(
    own: &NodeInfo,
    join: &[String],
    probes: &[ProbeResult],
) -> Option<String> {
    let at_home =
        |probe: &ProbeResult| matches!(&probe.info, Ok(other) if other.cluster == own.cluster);
    let counts = |probe: &&ProbeResult| join.is_empty() || join.contains(&probe.address);
    let others = probes.iter().filter(counts).filter_map(|probe| {
        let failure = probe.info.as_ref().err()?;
        failure
            .other_cluster
            .then_some((&probe.address, &failure.why))
    });
    let others: Vec<_> = others.collect();
    let is_known = |address: &String| own.members.values().any(|peer| peer.raft == *address);
    let (known, unknown): (Vec<_>, Vec<_>) = others
        .into_iter()
        .partition(|(address, _)| is_known(address));
    let taken_over = known.len() * 2 > own.members.len();
    let (address, why) = unknown.first().or_else(|| known.first())?;
    if probes.iter().any(at_home) || (unknown.is_empty() && !taken_over) {
        return None;
    }
    Some(format!(
        "{address} rejected this node: {why}; restore this node's own data directory, or correct \
         the addresses. After a recovery, stop the nodes that still have the old data instead"
    ))
}

/// Checks this node's mode and settings against those of an existing cluster.
fn check_cluster_config(config: &BootstrapConfig, address: &str, member: &NodeInfo) -> Step {
    if let Some(theirs) = &member.config
        && theirs.mode != config.mode
    {
        return mode_mismatch(&config.mode, address, &theirs.mode);
    }
    let agreed = member.cluster.0 != 0 && !config.settings.is_empty();
    if agreed && member.settings != config.settings {
        return settings_mismatch(address, &member.settings);
    }
    Ok(())
}

fn mode_mismatch(own: &str, address: &str, theirs: &str) -> Step {
    reject(format!(
        "this node runs in {own} mode, but the node at {address} in {theirs} mode: all nodes of \
         a cluster must use the same mode"
    ))
}

fn settings_mismatch(address: &str, theirs: &Bytes) -> Step {
    Err(Decision::Disagrees(address.to_owned(), theirs.clone()))
}

/// Decides whether this node bootstraps a new cluster.
fn decide_bootstrap(
    own: &NodeInfo,
    config: &BootstrapConfig,
    named: usize,
    probes: &[ProbeResult],
    found: &[Found<'_>],
) -> Step {
    let wait = |why: String| Err(Decision::Wait(why));
    if !own.empty {
        return wait(format!(
            "this node's cluster has no leader yet: {}",
            describe_probes(probes)
        ));
    }
    let Some(expect) = config.expect else {
        if probes.is_empty() {
            return wait("the join addresses resolve only to this node".to_owned());
        }
        return wait(format!("no cluster to join: {}", describe_probes(probes)));
    };
    // A node that doesn't respond, or that a host name doesn't list yet, may be in a cluster.
    let cluster_may_exist = named < expect as usize || probes.iter().any(|it| it.info.is_err());
    for (address, other) in found {
        if let Some(theirs) = &other.config {
            check_same_number(expect, address, theirs, cluster_may_exist)?;
            check_same_config(config, address, theirs)?;
        }
    }
    check_distinct(found)?;
    if let Some(missing) = probes.iter().find(|probe| probe.info.is_err()) {
        return wait(format!(
            "{} is not responding: {}",
            missing.address,
            describe_probes(probes)
        ));
    }
    let directories: BTreeSet<DirectoryId> =
        found.iter().map(|(_, other)| other.directory).collect();
    let mut all = directories;
    all.insert(own.directory);
    if all.len() < expect as usize && named < expect as usize {
        return wait(format!(
            "the host names resolve to {} nodes so far; {expect} are expected",
            all.len()
        ));
    }
    if all.len() != expect as usize {
        return reject(format!(
            "the addresses resolve to {} nodes, including this node; {expect} are expected",
            all.len()
        ));
    }
    for (address, other) in found {
        let sees = other
            .config
            .as_ref()
            .is_some_and(|config| config.seen == all);
        if !sees {
            return wait(format!(
                "the node at {address} doesn't see the same {expect} nodes yet: {}",
                describe_probes(probes)
            ));
        }
    }
    let smallest = found.iter().all(|(_, other)| own.node < other.node);
    if !smallest {
        return wait("the node with the smallest id will bootstrap the cluster".to_owned());
    }
    let others = found.iter().filter_map(|(_, other)| {
        let config = other.config.as_ref()?;
        Some((other.node, config.peer.clone()))
    });
    let mut members: BTreeMap<NodeId, Peer> = others.collect();
    members.insert(own.node, config.peer.clone());
    Err(Decision::Form(members))
}

/// Checks that two founding members expect the same number of nodes. The numbers are irrelevant to
/// nodes that end up joining a cluster, so a difference is fatal only if there is none.
fn check_same_number(
    expect: u32,
    address: &str,
    theirs: &BootstrapConfig,
    cluster_may_exist: bool,
) -> Step {
    let text = match theirs.expect {
        Some(other) if other == expect => return Ok(()),
        Some(other) => format!("expects {other} nodes"),
        None => "only joins an existing cluster".to_owned(),
    };
    let what = format!(
        "this node expects {expect} nodes, but the node at {address} {text}: to form a new \
         cluster, start all nodes with the same expected number"
    );
    match cluster_may_exist {
        true => Err(Decision::Wait(format!("no cluster to join yet; {what}"))),
        false => reject(what),
    }
}

/// Checks that two founding members have the same mode and settings.
fn check_same_config(own: &BootstrapConfig, address: &str, theirs: &BootstrapConfig) -> Step {
    if theirs.mode != own.mode {
        return mode_mismatch(&own.mode, address, &theirs.mode);
    }
    if theirs.settings != own.settings {
        return settings_mismatch(address, &theirs.settings);
    }
    Ok(())
}

/// Checks that all addresses belong to different nodes, and that all node ids are unique.
fn check_distinct(found: &[Found<'_>]) -> Step {
    let mut directories: BTreeMap<DirectoryId, &str> = BTreeMap::new();
    let mut ids: BTreeMap<NodeId, &str> = BTreeMap::new();
    for (address, other) in found {
        if let Some(before) = directories.insert(other.directory, address) {
            return reject(format!(
                "{before} and {address} resolve to the same node {}: list each node once",
                other.node
            ));
        }
        if let Some(before) = ids.insert(other.node.name(), address) {
            return reject(format!(
                "the nodes at {before} and {address} both have node id {}: give each node a \
                 unique id",
                other.node
            ));
        }
    }
    Ok(())
}

fn describe_probes(probes: &[ProbeResult]) -> String {
    let response = |probe: &ProbeResult| match &probe.info {
        Ok(other) if other.cluster.0 != 0 => {
            format!(
                "{}: node {} of cluster {}",
                probe.address, other.node, other.cluster
            )
        }
        Ok(other) => format!(
            "{}: node {}, not in a cluster yet",
            probe.address, other.node
        ),
        Err(failure) => format!("{}: {}", probe.address, failure.why),
    };
    probes.iter().map(response).collect::<Vec<_>>().join("; ")
}

/// Returns the error message for a node that has a known id but a different data directory.
pub(crate) fn directory_mismatch_message(node: NodeId, known: &Peer, peer: &Peer) -> String {
    format!(
        "node {node} is registered in the cluster with data directory {}, at {known}; this is \
         data directory {}. If node {node} is running elsewhere, choose another node id. If it \
         has lost its disk, it must not reuse its old id: remove node {node} from the cluster \
         through another member, then start this node with a new id",
        known.directory, peer.directory
    )
}

#[cfg(test)]
mod tests;
