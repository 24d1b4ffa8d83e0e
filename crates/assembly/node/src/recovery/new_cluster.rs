//! Recovery from a permanent loss of quorum: turns the most up-to-date surviving node into a new
//! single-node cluster.
//!
//! Two entries are appended to the node's log, and then the new cluster ID is written to its
//! `identity` file. If the process is interrupted in between, the next start still succeeds and
//! reads the ID from the log.

use super::stopped::{StoppedDirectory, log_error, wait};
use crate::directory::Identity;
use crate::{Mode, NodeError};
use sqlrep_core::{
    ClusterId, ClusterMember, Entry, EntryId, LogIndex, LogStore, NodeId, members_in_metadata,
    members_in_payload,
};
use sqlrep_disk::{Disk, RealDisk};
use sqlrep_engine::machine::last_stamp;
use sqlrep_env::{Env, UnixMillis};
use sqlrep_feed::mark_former_cluster;
use sqlrep_host::duties::{
    NOT_JOINED, append_new_cluster, clear_superseded, close_log, has_genesis,
};
use sqlrep_raft_log::RaftLog;
use sqlrep_state_machine::entry_id;
use sqlrep_store::{Options, Store};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

/// The result of recovering a surviving node as a new cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Survivor {
    /// The ID of the node.
    pub node: NodeId,
    /// The old and the new cluster ID.
    pub clusters: [ClusterId; 2],
    /// The last entry that the node has. Any acknowledged writes after it are lost.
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
    drop(StoppedDirectory::read_only(directory)?);
    let disk: Arc<dyn Disk> = Arc::new(RealDisk::open(directory)?);
    let lock = disk.lock()?;
    let identity = Identity::load(&*disk)?;
    let identity = identity.ok_or_else(|| NodeError::rejected("the identity file is missing"))?;
    let stopped = StoppedDirectory {
        disk,
        identity,
        env: Env::real(),
        _lock: lock,
    };
    stopped.recover()
}

impl StoppedDirectory {
    /// Makes this node the only member of a new cluster.
    pub(super) fn recover(&self) -> Result<Survivor, NodeError> {
        let (disk, identity) = (&self.disk, &self.identity);
        if identity.cluster.0 == 0 {
            return Err(NodeError::rejected(NOT_JOINED));
        }
        let node = identity.node;
        let log = self.open_log()?;
        let LastKnown {
            last,
            written,
            mut members,
        } = find_last_known(&log, identity, disk)?;
        let own = members.remove(&node).map(|member| member.peer);
        let peer =
            own.ok_or_else(|| NodeError::rejected("this node is not a member of its cluster"))?;
        if !has_genesis(&log).map_err(log_error)? {
            return Err(NodeError::rejected(NOT_JOINED));
        }
        mark_former_cluster(disk.clone(), identity.cluster).map_err(NodeError::database)?;
        let cluster = append_new_cluster(&log, node, peer, identity.cluster, &*self.env.entropy);
        let cluster = cluster.map_err(log_error)?;
        close_log(&log);
        let survivor = Survivor {
            node,
            clusters: [identity.cluster, cluster],
            last,
            written,
        };
        let identity = Identity {
            cluster,
            ..identity.clone()
        };
        identity.save(&**disk)?;
        clear_superseded(&**disk)?;
        Ok(survivor)
    }

    /// Reads what a recovery of this node would be based on.
    pub(super) fn inspect(&self) -> Result<LastKnown, NodeError> {
        let log = self.open_log()?;
        let known = find_last_known(&log, &self.identity, &self.disk);
        close_log(&log);
        known
    }
}

/// Information about the node, as found in its data directory.
pub(super) struct LastKnown {
    /// The end of the log, or of a snapshot that was installed just before a crash.
    pub(super) last: Option<EntryId>,
    /// The timestamp of the newest write.
    written: Option<UnixMillis>,
    /// The most recent membership that includes the node. It is empty if there is none.
    pub(super) members: BTreeMap<NodeId, ClusterMember>,
}

/// Searches the log entries after the last checkpoint, newest first, and then the metadata of
/// all databases.
fn find_last_known(
    log: &RaftLog,
    identity: &Identity,
    disk: &Arc<dyn Disk>,
) -> Result<LastKnown, NodeError> {
    let (node, mode) = (identity.node, identity.mode);
    let store = Store::open(Options::new(disk.clone())).map_err(NodeError::database)?;
    let durable = store.durable();
    let (mut written, mut members) = (None, None);
    let has_node = |members: &BTreeMap<_, _>| members.contains_key(&node);
    let last = log.state().last.map_or(0, |last| last.index.0 + 1);
    let first = durable.position.map_or(0, |position| position.index + 1);
    for index in (first..last).rev() {
        if written.is_some() && members.is_some() {
            break;
        }
        let range = LogIndex(index)..LogIndex(index + 1);
        let found: Vec<Entry> = wait(|done| log.read(range, 0, done))?;
        let Some(Entry { payload, .. }) = found.first() else {
            continue;
        };
        members = members.or_else(|| members_in_payload(payload).filter(has_node));
        written = written.or_else(|| {
            let body = payload.requests()?;
            match mode {
                Mode::Statement => sqlrep_statement_sm::stamp(&body),
                Mode::Page => sqlrep_wal_sm::stamp(&body),
            }
        });
    }
    let mut stamp = last_stamp(mode, &durable.side.mode).map_err(NodeError::database)?;
    for named in store.tenant_states() {
        stamp = stamp.max(last_stamp(mode, &named.mode).map_err(NodeError::database)?);
    }
    let members = members.or_else(|| members_in_metadata(&durable.side.core).filter(has_node));
    Ok(LastKnown {
        written: written.or_else(|| (stamp.0 > 0).then_some(stamp)),
        last: log.state().last.max(durable.position.map(entry_id)),
        members: members.unwrap_or_default(),
    })
}
