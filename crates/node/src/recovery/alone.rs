//! A survivor goes on without its cluster: a majority is lost for good, and this directory is the best that is left.
//!
//! Its log gets two entries behind its last one (`sqlrep_core::alone`), then its file `identity` the new name of the cluster. Ended between
//! the two, the next start goes on all the same, and learns the name from its log.
//!
//! rqlite's `raft/peers.json` asks for the same at a start, if it names this node alone.

use super::{Stopped, open_log, wait};
use crate::identity::Identity;
use crate::machine::last_stamp;
use crate::{Lineage, Mode, NodeError};
use serde::Deserialize;
use sqlrep_core::{
    ClusterId, Entry, EntryId, LogIndex, LogStore, NodeId, Peer, alone, place_at, place_in,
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

/// What a survivor goes on with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Survivor {
    /// The node.
    pub node: NodeId,
    /// Its cluster's name until now, and from now on.
    pub clusters: [ClusterId; 2],
    /// The last entry that it has. What was acknowledged behind it is lost.
    pub last: Option<EntryId>,
    /// When the newest request that it has was written, by its leader's clock; none if nothing was.
    pub written: Option<UnixMillis>,
}

/// Makes a cluster of its own of the node in `directory`, which doesn't run. All that stands in its log counts from then on.
///
/// # Errors
///
/// The directory isn't one of ours or belongs to no cluster, a node runs on it, or its log can't be read or written.
pub fn survive(directory: &Path) -> Result<Survivor, NodeError> {
    // Refused before anything is written.
    drop(Stopped::at(directory)?);
    let disk: Arc<dyn Disk> = Arc::new(RealDisk::open(directory)?);
    let _lock = disk.lock()?;
    let identity = Identity::load(&*disk)?;
    let identity = identity.ok_or_else(|| NodeError::refused("the file identity is gone"))?;
    survived(&disk, &identity, &Env::real()).map(|(survivor, _)| survivor)
}

/// The same if rqlite's file asks for it, with the identity as it is then.
pub(crate) fn asked(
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
        return Err(NodeError::refused(format!("{PEERS} has {bytes} bytes")));
    }
    let mut text = vec![0; usize::try_from(bytes).expect("just bounded")];
    file.read_exact_at(0, &mut text)?;
    only_this(&text, identity.node).map_err(NodeError::refused)?;
    let (survivor, identity) = survived(disk, &identity, env)?;
    disk.rename(PEERS, PEERS_DONE)?;
    disk.sync_dir("raft")?;
    let last = survivor.last.map_or(LogIndex(0), |last| last.index);
    tracing::warn!(node = %survivor.node, %last, "raft/peers.json: this node goes on as a cluster of its own");
    Ok(identity)
}

#[derive(Deserialize)]
struct Member {
    id: String,
    #[serde(default)]
    non_voter: bool,
}

/// Several survivors may hold different ends of the log: whose counts is for people to say.
fn only_this(text: &[u8], node: NodeId) -> Result<(), String> {
    let members: Vec<Member> =
        serde_json::from_slice(text).map_err(|error| format!("{PEERS}: {error}"))?;
    let name = node.name().to_string();
    match &members[..] {
        [one] if one.id == name && !one.non_voter => Ok(()),
        _ => Err(format!(
            "{PEERS} has to name this node alone, as a voter: [{{\"id\":\"{name}\",\"address\":\"…\"}}]. Do so on the node whose log is the \
             longest (sqlrep check tells), and start the others with empty data directories: they join it"
        )),
    }
}

fn survived(
    disk: &Arc<dyn Disk>,
    identity: &Identity,
    env: &Env,
) -> Result<(Survivor, Identity), NodeError> {
    if identity.cluster.0 == 0 {
        let what = "this node belongs to no cluster yet: start it as the first of a new one";
        return Err(NodeError::refused(what));
    }
    let node = identity.node;
    let log = open_log(disk, identity, env)?;
    let state = log.state();
    let Held { written, peer } = held(&log, identity, disk)?;
    let cluster = Lineage(identity.cluster).new_survivor(env.entropy.next());
    let (vote, entries) = alone(node, peer, cluster, &state);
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

/// What stands in a directory.
struct Held {
    /// When the newest request was written.
    written: Option<UnixMillis>,
    /// Where the node is, as its cluster knew it last.
    peer: Peer,
}

/// Looks through what the log has behind the database, newest first, then at the database.
fn held(log: &RaftLog, identity: &Identity, disk: &Arc<dyn Disk>) -> Result<Held, NodeError> {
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
        peer = peer.or_else(|| place_in(payload, node));
        written = written.or_else(|| {
            let body = payload.requests()?;
            match mode {
                Mode::Statement => sqlrep_statement_sm::stamp(&body),
                Mode::Page => sqlrep_wal_sm::stamp(&body),
            }
        });
    }
    let stamp = last_stamp(mode, &durable.side.mode).map_err(NodeError::database)?;
    let peer = peer.or_else(|| place_at(&durable.side.core, node));
    Ok(Held {
        written: written.or_else(|| (stamp.0 > 0).then_some(stamp)),
        peer: peer.ok_or_else(|| NodeError::refused("this node is no member of its cluster"))?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peers_have_to_be_this_node_alone() {
        let node = NodeId::new(7).unwrap();
        let judged = |text: &str| only_this(text.as_bytes(), node);
        let own = r#"{"id":"7","address":"10.1.0.1:4002","non_voter":false}"#;
        assert_eq!(judged(&format!("[{own}]")), Ok(()));
        for text in [
            "[]",
            &format!("[{own},{own}]"),
            r#"[{"id":"8"}]"#,
            r#"[{"id":"7","non_voter":true}]"#,
        ] {
            assert!(judged(text).unwrap_err().contains("name this node alone"));
        }
        assert!(judged("{").unwrap_err().contains("raft/peers.json: "));
    }
}
