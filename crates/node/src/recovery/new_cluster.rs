//! Recovery from a permanent loss of quorum: turns the most up-to-date surviving node into a new
//! single-node cluster.
//!
//! Two entries are appended to the node's log, and then the new cluster ID is written to its
//! `identity` file. If the process is interrupted in between, the next start still succeeds and
//! reads the ID from the log.
//!
//! rqlite's `raft/peers.json` triggers the same recovery at startup if it lists only this node.

use super::{StoppedDirectory, open_log, wait};
use crate::identity::Identity;
use crate::machine::last_stamp;
use crate::{Lineage, Mode, NodeError};
use serde::Deserialize;
use sqlrep_core::{
    ClusterId, Entry, EntryId, LogIndex, LogStore, NodeId, Peer, peer_in_metadata, peer_in_payload,
};
use sqlrep_disk::{Disk, DiskError, OpenMode, RealDisk};
use sqlrep_env::{Env, UnixMillis};
use sqlrep_raft_log::RaftLog;
use sqlrep_store::{Options, Store};
use std::path::Path;
use std::sync::{Arc, mpsc};

const PEERS: &str = "raft/peers.json";
const PEERS_DONE: &str = "raft/peers.info";
const PEERS_BYTES_MAX: u64 = 1 << 20;

/// The result of recovering a surviving node as a new cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Survivor {
    /// The ID of the node.
    pub node: NodeId,
    /// The old and the new cluster ID.
    pub clusters: [ClusterId; 2],
    /// The last entry in the node's log. Any acknowledged writes after it are lost.
    pub last: Option<EntryId>,
    /// The timestamp that the leader assigned to this node's newest write, or `None` if the node
    /// has no writes.
    pub written: Option<UnixMillis>,
}

/// Turns the stopped node in `directory` into a new single-node cluster. Every entry in its log
/// becomes committed.
///
/// # Errors
///
/// Fails if the directory is not a sqlrep data directory, belongs to no cluster or is in use, or if
/// its log cannot be read or written.
pub fn force_new_cluster(directory: &Path) -> Result<Survivor, NodeError> {
    // Validate the directory read-only before anything is written.
    drop(StoppedDirectory::at(directory)?);
    let disk: Arc<dyn Disk> = Arc::new(RealDisk::open(directory)?);
    let _lock = disk.lock()?;
    let identity = Identity::load(&*disk)?;
    let identity = identity.ok_or_else(|| NodeError::refused("the identity file is missing"))?;
    recover(&disk, &identity, &Env::real()).map(|(survivor, _)| survivor)
}

/// Performs the recovery if `raft/peers.json` requests it. Returns the resulting identity.
pub(crate) fn recover_if_requested(
    disk: &Arc<dyn Disk>,
    identity: Identity,
    env: &Env,
) -> Result<Identity, NodeError> {
    let file = match disk.open(PEERS, OpenMode::Existing) {
        Ok(file) => file,
        Err(DiskError::NotFound { .. }) => return Ok(identity),
        Err(error) => return Err(error.into()),
    };
    let bytes = file.size()?;
    if bytes > PEERS_BYTES_MAX {
        return Err(NodeError::refused(format!(
            "{PEERS} is too large ({bytes} bytes)"
        )));
    }
    let mut text = vec![0; usize::try_from(bytes).expect("the size was checked above")];
    file.read_exact_at(0, &mut text)?;
    check_peers_file(&text, identity.node).map_err(NodeError::refused)?;
    let (survivor, identity) = recover(disk, &identity, env)?;
    disk.rename(PEERS, PEERS_DONE)?;
    disk.sync_dir("raft")?;
    let last = survivor.last.map_or(LogIndex(0), |last| last.index);
    tracing::warn!(
        node = %survivor.node,
        %last,
        "found raft/peers.json; recovered this node as a new single-node cluster"
    );
    Ok(identity)
}

#[derive(Deserialize)]
struct Member {
    id: String,
    #[serde(default)]
    non_voter: bool,
}

/// Checks that the file lists only this node. Several survivors may have different logs, and the
/// operator must decide which log to keep.
fn check_peers_file(text: &[u8], node: NodeId) -> Result<(), String> {
    let members: Vec<Member> =
        serde_json::from_slice(text).map_err(|error| format!("{PEERS}: {error}"))?;
    let name = node.name().to_string();
    match &members[..] {
        [one] if one.id == name && !one.non_voter => Ok(()),
        _ => Err(format!(
            "{PEERS} must list only this node, as a voter: \
             [{{\"id\":\"{name}\",\"address\":\"…\"}}]. Create the file on the node with the \
             longest log (see `sqlrep check`), and start the other nodes with empty data \
             directories so that they join it"
        )),
    }
}

fn recover(
    disk: &Arc<dyn Disk>,
    identity: &Identity,
    env: &Env,
) -> Result<(Survivor, Identity), NodeError> {
    if identity.cluster.0 == 0 {
        let what =
            "this node does not belong to a cluster yet; start it normally to form a new cluster";
        return Err(NodeError::refused(what));
    }
    let node = identity.node;
    let log = open_log(disk, identity, env)?;
    let state = log.state();
    let LastKnown { written, peer } = find_last_known(&log, identity, disk)?;
    let cluster = Lineage(identity.cluster).new_survivor(env.entropy.next());
    let (vote, entries) = sqlrep_core::force_new_cluster(node, peer, cluster, &state);
    wait(|done| log.save_vote(vote, done))?;
    wait(|done| log.append(entries, done))?;
    let (sender, closed) = mpsc::channel();
    log.close(Box::new(move || {
        // The receiver waits below.
        sender.send(()).ok();
    }));
    closed.recv().ok();
    let survivor = Survivor {
        node,
        clusters: [identity.cluster, cluster],
        last: state.last,
        written,
    };
    let identity = Identity {
        cluster,
        ..identity.clone()
    };
    identity.save(&**disk)?;
    Ok((survivor, identity))
}

/// Information about the node, as found in its data directory.
struct LastKnown {
    /// The timestamp of the newest write.
    written: Option<UnixMillis>,
    /// The node's addresses in the most recent membership.
    peer: Peer,
}

/// Searches the log entries after the last checkpoint, newest first, and then the database
/// metadata.
fn find_last_known(
    log: &RaftLog,
    identity: &Identity,
    disk: &Arc<dyn Disk>,
) -> Result<LastKnown, NodeError> {
    let (node, mode) = (identity.node, identity.mode);
    let store = Store::open(Options::new(disk.clone())).map_err(NodeError::database)?;
    let durable = store.durable();
    let (mut written, mut peer) = (None, None);
    let last = log.state().last.map_or(0, |last| last.index.0 + 1);
    let first = durable.position.map_or(0, |position| position.index + 1);
    for index in (first..last).rev() {
        if written.is_some() && peer.is_some() {
            break;
        }
        let range = LogIndex(index)..LogIndex(index + 1);
        let found: Vec<Entry> = wait(|done| log.read(range, 0, done))?;
        let Some(Entry { payload, .. }) = found.first() else {
            continue;
        };
        peer = peer.or_else(|| peer_in_payload(payload, node));
        written = written.or_else(|| {
            let body = payload.requests()?;
            match mode {
                Mode::Statement => sqlrep_statement_sm::stamp(&body),
                Mode::Page => sqlrep_wal_sm::stamp(&body),
            }
        });
    }
    let stamp = last_stamp(mode, &durable.side.mode).map_err(NodeError::database)?;
    let peer = peer.or_else(|| peer_in_metadata(&durable.side.core, node));
    Ok(LastKnown {
        written: written.or_else(|| (stamp.0 > 0).then_some(stamp)),
        peer: peer.ok_or_else(|| NodeError::refused("this node is not a member of its cluster"))?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peers_file_must_list_only_this_node() {
        let node = NodeId::new(7).unwrap();
        let check = |text: &str| check_peers_file(text.as_bytes(), node);
        let own = r#"{"id":"7","address":"10.1.0.1:4002","non_voter":false}"#;
        assert_eq!(check(&format!("[{own}]")), Ok(()));
        for text in [
            "[]",
            &format!("[{own},{own}]"),
            r#"[{"id":"8"}]"#,
            r#"[{"id":"7","non_voter":true}]"#,
        ] {
            assert!(check(text).unwrap_err().contains("list only this node"));
        }
        assert!(check("{").unwrap_err().contains("raft/peers.json: "));
    }
}
