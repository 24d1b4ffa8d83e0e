//! Recovery from quorum loss by rqlite's file `raft/peers.json`, which the operator puts on every
//! node that it lists.
//!
//! ```text
//!   no data ─► start, and join the listed voters (or bootstrap with them, if all are empty)
//!   data ────► compare logs with the listed voters ─┬► the cluster has a majority: resume it
//!                                                   ├► newest log: form a new cluster alone
//!                                                   └► otherwise: wait for that cluster, discard
//!                                                      the data and join
//! ```
//!
//! Invariant: the file is renamed only after the node belongs to the resulting cluster, so an
//! interrupted recovery continues at the next start.

mod decision;
mod file;

use super::new_cluster::LastKnown;
use super::stopped::StoppedDirectory;
use crate::directory::{Identity, check_options, leave, platform};
use crate::rendezvous::{self, NOTICE_BYTES_MAX, Rendezvous};
use crate::{JoinState, Net, NodeError, NodeOptions};
use decision::{Decision, Notice, Seen, View};
use file::{Listed, PEERS};
use futures_util::future::{join, join_all};
use sqlrep_core::LogIndex;
use sqlrep_disk::Disk;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Interval between rounds of visits.
const ROUND_INTERVAL: Duration = Duration::from_millis(250);

/// Acts on the file if it exists, and adapts `options` to it. Returns whether the file is still in
/// place, in which case the caller must run [`retire_once_entered`].
pub(crate) async fn prepare(options: &mut NodeOptions) -> Result<bool, NodeError> {
    let (disk, env) = platform(options)?;
    let Some(listed) = file::read(&*disk)? else {
        return Ok(false);
    };
    let lock = disk.lock()?;
    leave::finish(&*disk)?;
    let identity = Identity::load(&*disk)?;
    if let Some(identity) = &identity {
        check_options(options, identity)?;
    }
    let own = find_own(&listed, options, identity.as_ref())?;
    let Some(identity) = identity.filter(|identity| identity.cluster.0 != 0) else {
        start_empty(options, own, &listed)?;
        return Ok(true);
    };
    let stopped = StoppedDirectory {
        disk: disk.clone(),
        identity,
        env,
        _lock: lock,
    };
    let (identity, known) = (&stopped.identity, stopped.inspect()?);
    match agree(options, identity, &known, own, &listed).await? {
        Decision::Recover => {
            let survivor = stopped.recover()?;
            file::retire(&*disk)?;
            tracing::warn!(
                node = %survivor.node,
                last = %survivor.last.map_or(LogIndex(0), |last| last.index),
                "found raft/peers.json; recovered this node as a new single-node cluster"
            );
            Ok(false)
        }
        Decision::Rejoin => {
            tracing::warn!(
                "found raft/peers.json; another node has recovered the cluster, so this node \
                 discards its data and joins that node"
            );
            leave::empty(&*disk)?;
            options.mode = Some(identity.mode);
            start_empty(options, own, &listed)?;
            Ok(true)
        }
        Decision::Resume => {
            tracing::warn!(
                "found raft/peers.json, but the cluster still has a majority and keeps its members"
            );
            // The other members may have moved to the listed addresses.
            let others = other_voters(own, &listed).map(|other| other.address.clone());
            let others: Vec<String> = others.collect();
            if !others.is_empty() {
                (options.join, options.bootstrap_expect) = (others, None);
            }
            Ok(true)
        }
        Decision::Wait(why) | Decision::Reject(why) => Err(NodeError::rejected(why)),
    }
}

/// Renames the file when the node has become a member.
pub(crate) async fn retire_once_entered(
    disk: Arc<dyn Disk>,
    mut state: watch::Receiver<JoinState>,
) {
    let entered = state.wait_for(|state| *state == JoinState::Entered);
    if entered.await.is_ok()
        && let Err(error) = file::retire(&*disk)
    {
        tracing::warn!(%error, "failed to rename raft/peers.json; the next start reads it again");
    }
}

/// Returns this node's entry. A node without a configured ID may also be listed by its address.
fn find_own<'a>(
    listed: &'a [Listed],
    options: &NodeOptions,
    identity: Option<&Identity>,
) -> Result<&'a Listed, NodeError> {
    let name = identity
        .map(|identity| identity.node)
        .or(options.new_name());
    let address = options
        .raft_advertised
        .as_ref()
        .unwrap_or(&options.raft_address);
    let by_name = listed
        .iter()
        .find(|one| Some(one.name) == name.map(|name| name.name()));
    let by_address = listed.iter().find(|one| one.address == *address);
    let own = by_name.or(by_address.filter(|_| options.node_id.is_none()));
    own.ok_or_else(|| {
        let id = name.map_or_else(String::new, |name| format!("the id {name} and "));
        NodeError::rejected(format!(
            "{PEERS} doesn't list this node, which has {id}the address {address}; add the node to \
             the file, or delete the file"
        ))
    })
}

fn other_voters<'a>(own: &'a Listed, listed: &'a [Listed]) -> impl Iterator<Item = &'a Listed> {
    listed.iter().filter(move |one| one.voter && *one != own)
}

/// Makes a node without data join the listed voters. They bootstrap a cluster only if all of them
/// are empty.
fn start_empty(
    options: &mut NodeOptions,
    own: &Listed,
    listed: &[Listed],
) -> Result<(), NodeError> {
    (options.default_node_id, options.voter) = (Some(own.name), own.voter);
    if other_voters(own, listed).next().is_none() {
        return match options.forms_alone() {
            true => Ok(()),
            false => Err(NodeError::rejected(format!(
                "{PEERS} lists this node as the only voter, but the node has no data to recover; \
                 move the file to a node that has data"
            ))),
        };
    }
    let voters = listed.iter().filter(|one| one.voter);
    options.join = voters.map(|voter| voter.address.clone()).collect();
    options.bootstrap_expect = u32::try_from(options.join.len()).ok().filter(|_| own.voter);
    Ok(())
}

/// Visits the other nodes until there is a decision other than to wait.
async fn agree(
    options: &NodeOptions,
    identity: &Identity,
    known: &LastKnown,
    own: &Listed,
    listed: &[Listed],
) -> Result<Decision, NodeError> {
    let voters = known.members.iter().filter(|(_, member)| member.voter);
    let mut view = View {
        node: identity.node,
        cluster: identity.cluster,
        notice: Notice {
            listed: listed
                .iter()
                .filter(|one| one.voter)
                .map(|one| one.name)
                .collect(),
            voters: voters.map(|(node, _)| *node).collect(),
            last: known.last,
        },
        listed: Vec::new(),
        unlisted: Vec::new(),
    };
    let others: Vec<&str> = other_voters(own, listed).map(|one| &*one.address).collect();
    let network = options.platform.as_ref().map(|own| &own.network);
    if let Some(Net::Links(_)) = network {
        return Ok(match others.is_empty() {
            true => Decision::Recover,
            false => Decision::Reject(format!(
                "with a custom transport, {PEERS} must list this node as the only voter"
            )),
        });
    }
    let notice = serde_json::to_string(&view.notice).expect("numbers serialize");
    if notice.len() > NOTICE_BYTES_MAX {
        return Ok(Decision::Reject(format!(
            "the cluster or {PEERS} has too many voters; use sqlrep recover --new-cluster"
        )));
    }
    let former = known
        .members
        .iter()
        .filter(|(node, _)| **node != identity.node);
    let former = former.map(|(_, member)| &*member.peer.raft);
    let former: Vec<&str> = former.filter(|address| !others.contains(address)).collect();

    let activity = "recovering with raft/peers.json";
    let (rendezvous, _) = rendezvous::open_as(options, Some(identity), activity).await?;
    rendezvous.post(notice);
    let mut logged = String::new();
    let decision = loop {
        let visits = (
            visit_all(&rendezvous, identity, &others),
            visit_all(&rendezvous, identity, &former),
        );
        let (listed, unlisted) = join(visits.0, visits.1).await;
        (view.listed, view.unlisted) = (listed, unlisted.into_iter().flatten().collect());
        let why = match view.decide() {
            Decision::Wait(why) => why,
            Decision::Recover if !own.voter => "the voters have no cluster yet".to_owned(),
            decision => break decision,
        };
        if why != logged {
            tracing::warn!(%why, "found raft/peers.json; waiting for the voters that it lists");
            logged = why;
        }
        tokio::time::sleep(ROUND_INTERVAL).await;
    };
    rendezvous.close().await;
    Ok(decision)
}

async fn visit_all(
    rendezvous: &Rendezvous,
    own: &Identity,
    addresses: &[&str],
) -> Vec<Result<Seen, String>> {
    let mut visits = Vec::new();
    for address in addresses {
        visits.push(visit(rendezvous, own, address));
    }
    join_all(visits).await
}

async fn visit(rendezvous: &Rendezvous, own: &Identity, address: &str) -> Result<Seen, String> {
    let sighting = rendezvous.visit(address).await;
    let sighting = sighting.map_err(|error| format!("can't reach {address}: {error}"))?;
    if sighting.directory == own.directory {
        return Err(format!("{address} is this node or a copy of it"));
    }
    let notice = sighting.notice.as_deref().map(serde_json::from_str);
    Ok(Seen {
        node: sighting.node,
        cluster: sighting.cluster,
        notice: notice
            .transpose()
            .map_err(|_| format!("the node at {address} is still starting"))?,
    })
}
