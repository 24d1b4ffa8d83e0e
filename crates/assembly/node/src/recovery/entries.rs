//! Finds and skips a log entry that crashes the process.

use super::applying::ReplayRecorder;
use super::skipped::SkippedEntries;
use super::stopped::StoppedDirectory;
use crate::{Mode, NodeError};
use sqlrep_core::{Entry, EntryId, LogIndex, StateMachine};
use sqlrep_disk::{Disk, RealDisk};
use sqlrep_engine::machine::{Kind, Machine};
use sqlrep_sql::Request;
use sqlrep_store::{Options, Store};
use std::path::Path;
use std::sync::Arc;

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
    let stopped = StoppedDirectory::read_only(directory)?;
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
    let stopped = StoppedDirectory::read_only(directory)?;
    if stopped.identity.mode == Mode::Page {
        return Err(NodeError::rejected(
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
        return Err(NodeError::rejected(format!(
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

fn requests(entry: &Entry) -> Result<Vec<Request>, NodeError> {
    let index = entry.id.index;
    let body = entry.payload.requests().ok_or_else(|| {
        NodeError::rejected(format!(
            "entry {index} contains no requests and cannot be skipped"
        ))
    })?;
    sqlrep_statement_sm::requests(&body).map_err(|source| NodeError::Log {
        source: Box::new(source),
    })
}
