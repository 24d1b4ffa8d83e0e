//! Manual recovery from two failures that a cluster cannot repair by itself: a permanent loss of
//! quorum, and a log entry that crashes the process on every start.
//!
//! ```text
//!   startup         ─► records each entry before replaying it ─► crashes on the same entry
//!   crashing_entry  ─► reports that entry and its requests
//!   skip_entry      ─► records the decision ─► the next start skips it and compares replicas
//! ```
//!
//! An entry should be skipped on all nodes. Otherwise the checksum comparison detects the
//! difference, and a node in the minority is repaired from the leader.
//!
//! Entries are never skipped automatically. Page mode entries cannot be skipped at all, because
//! later entries build on their pages.

mod applying;
mod new_cluster;
pub(crate) mod peers;
mod skipped;

#[allow(deprecated, reason = "the old names stay exported")]
pub use crate::deprecated::{named, pass_over, survive};
pub use new_cluster::{Survivor, force_new_cluster};

use crate::identity::Identity;
use crate::machine::{Kind, Machine};
use crate::{Mode, NodeError};
use applying::ReplayRecorder;
use skipped::SkippedEntries;
use sqlrep_core::{Done, Entry, EntryId, LogIndex, LogStore, StateMachine};
use sqlrep_disk::{Disk, OverlayDisk, RealDisk};
use sqlrep_env::Env;
use sqlrep_raft_log::{LogIdentity, RaftLog};
use sqlrep_sql::Request;
use sqlrep_store::{Options, Store};
use std::path::Path;
use std::sync::{Arc, mpsc};

/// Memory limit of the overlay that absorbs the repairs made while opening the log read-only.
const OVERLAY_BYTES_MAX: u64 = 1 << 30;

/// A log entry that is suspected of crashing the node.
#[derive(Clone, Debug, PartialEq)]
pub struct Suspect {
    /// The term and index of the entry.
    pub id: EntryId,
    /// The client requests in the entry.
    pub requests: Vec<Request>,
}

/// Returns the entry that the node was replaying when it last exited, or `None` if the replay
/// completed.
///
/// # Errors
///
/// Fails if the directory is not a sqlrep data directory or is in use, or if its log cannot be
/// read.
pub fn crashing_entry(directory: &Path) -> Result<Option<Suspect>, NodeError> {
    let stopped = StoppedDirectory::at(directory)?;
    let Some(id) = ReplayRecorder::read_previous(&*stopped.disk)? else {
        return Ok(None);
    };
    let requests = requests(&stopped.entry(id.index)?)?;
    Ok(Some(Suspect { id, requests }))
}

/// Records that this node must skip the entry at `index` from its next start on. Call this on all
/// nodes before restarting any of them.
///
/// # Errors
///
/// Fails like [`crashing_entry`], or if there is no entry at `index` that can be skipped.
pub fn skip_entry(directory: &Path, index: LogIndex) -> Result<Suspect, NodeError> {
    let stopped = StoppedDirectory::at(directory)?;
    if stopped.identity.mode == Mode::Page {
        return Err(NodeError::refused(
            "entries cannot be skipped in page mode, because they execute no SQL and later \
             entries build on their pages; restore a backup instead",
        ));
    }
    let found = stopped.entry(index)?;
    let (id, requests) = (found.id, requests(&found)?);
    let store = Store::open(Options::new(stopped.disk.clone())).map_err(NodeError::database)?;
    if store
        .durable()
        .position
        .is_some_and(|held| held.index >= index.0)
    {
        return Err(NodeError::refused(format!(
            "this node's database already contains entry {index}; an entry that was applied \
             successfully does not need to be skipped"
        )));
    }
    drop((store, stopped));
    let real = RealDisk::open(directory)?;
    let _lock = real.lock()?;
    SkippedEntries::load(&real)?.add(id).save(&real)?;
    Ok(Suspect { id, requests })
}

/// Makes the state machine skip the entries that are marked to be skipped, and record each entry
/// that it replays. `last` is the newest entry that was in the log when the log was opened.
pub(crate) fn follow(
    disk: &Arc<dyn Disk>,
    machine: &Machine,
    last: Option<EntryId>,
) -> Result<(), NodeError> {
    let Kind::Statement(statement) = &machine.kind else {
        return Ok(());
    };
    let skipped = SkippedEntries::load(&**disk)?;
    if let Some(id) = ReplayRecorder::read_previous(&**disk)? {
        tracing::warn!(
            entry = %id.index,
            "the previous start exited while applying this entry; if this happens on every start, \
             see `sqlrep recover`"
        );
    }
    let recorder = ReplayRecorder::until(disk.clone(), last, machine.durable().id);
    statement.set_entry_filter(move |id| {
        recorder.record(id);
        !skipped.has(id)
    });
    Ok(())
}

/// The data directory of a stopped node. All writes to it are kept in memory.
struct StoppedDirectory {
    disk: Arc<dyn Disk>,
    identity: Identity,
    _lock: Box<dyn Send + Sync>,
}

impl StoppedDirectory {
    fn at(directory: &Path) -> Result<Self, NodeError> {
        let overlay =
            OverlayDisk::new(Arc::new(RealDisk::read_only(directory)?), OVERLAY_BYTES_MAX);
        let lock = overlay.lock()?;
        let identity = Identity::load(&overlay)?.ok_or_else(|| {
            let path = directory.display();
            NodeError::refused(format!(
                "{path} is not a sqlrep data directory: it has no identity file"
            ))
        })?;
        Ok(Self {
            disk: Arc::new(overlay),
            identity,
            _lock: lock,
        })
    }

    fn entry(&self, index: LogIndex) -> Result<Entry, NodeError> {
        let log = open_log(&self.disk, &self.identity, &Env::real())?;
        let held = log.state();
        let is_held = held.last.is_some_and(|last| index <= last.index)
            && held.purged.is_none_or(|purged| index > purged.index);
        if !is_held {
            return Err(NodeError::refused(format!("the log has no entry {index}")));
        }
        let read = wait(|done| log.read(index..index.next(), 0, done))?;
        let found = read.into_iter().next();
        found.ok_or_else(|| NodeError::refused(format!("the log has no entry {index}")))
    }
}

/// Opens the log of a stopped node.
fn open_log(
    disk: &Arc<dyn Disk>,
    identity: &Identity,
    env: &Env,
) -> Result<Arc<RaftLog>, NodeError> {
    let whose = LogIdentity {
        node: identity.node,
        directory: identity.directory,
    };
    let options = sqlrep_raft_log::Options::default();
    let log = RaftLog::open(disk.clone(), env, options, whose);
    log.map_err(|source| NodeError::Log {
        source: Box::new(source),
    })
}

/// Runs an asynchronous log operation and blocks until it completes.
fn wait<T: Send + 'static>(operation: impl FnOnce(Done<T>)) -> Result<T, NodeError> {
    let (sender, receiver) = mpsc::channel();
    operation(Box::new(move |done| {
        // The receiver waits below.
        sender.send(done).ok();
    }));
    let done = receiver.recv().expect("the log completes every operation");
    done.map_err(|source| NodeError::Log {
        source: Box::new(source),
    })
}

fn requests(entry: &Entry) -> Result<Vec<Request>, NodeError> {
    let index = entry.id.index;
    let body = entry.payload.requests().ok_or_else(|| {
        NodeError::refused(format!(
            "entry {index} contains no requests and cannot be skipped"
        ))
    })?;
    sqlrep_statement_sm::requests(&body).map_err(|source| NodeError::Log {
        source: Box::new(source),
    })
}
