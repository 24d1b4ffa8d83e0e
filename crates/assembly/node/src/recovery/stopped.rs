//! The data directory that a recovery works on.

use crate::NodeError;
use crate::directory::Identity;
use sqlrep_core::{Done, Entry, LogIndex, LogStore, StorageError};
use sqlrep_disk::{Disk, OverlayDisk, RealDisk};
use sqlrep_env::Env;
use sqlrep_raft_log::{LogIdentity, RaftLog};
use std::path::Path;
use std::sync::Arc;

/// Memory limit of the overlay that absorbs the repairs made while opening the log read-only.
const OVERLAY_BYTES_MAX: u64 = 1 << 30;

/// The locked data directory of a node that isn't running.
pub(super) struct StoppedDirectory {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) identity: Identity,
    pub(super) env: Env,
    pub(super) _lock: Box<dyn Send + Sync>,
}

impl StoppedDirectory {
    /// Opens `directory` so that all writes to it are kept in memory.
    pub(super) fn read_only(directory: &Path) -> Result<Self, NodeError> {
        let overlay =
            OverlayDisk::new(Arc::new(RealDisk::read_only(directory)?), OVERLAY_BYTES_MAX);
        let lock = overlay.lock()?;
        let identity = Identity::load(&overlay)?.ok_or_else(|| {
            let path = directory.display();
            NodeError::rejected(format!(
                "{path} is not a sqlrep data directory: it has no identity file"
            ))
        })?;
        Ok(Self {
            disk: Arc::new(overlay),
            identity,
            env: Env::real(),
            _lock: lock,
        })
    }

    pub(super) fn open_log(&self) -> Result<Arc<RaftLog>, NodeError> {
        let whose = LogIdentity {
            node: self.identity.node,
            directory: self.identity.directory,
        };
        let options = sqlrep_raft_log::Options::default();
        let log = RaftLog::open(self.disk.clone(), &self.env, options, whose);
        log.map_err(|source| NodeError::Log {
            source: Box::new(source),
        })
    }

    pub(super) fn entry(&self, index: LogIndex) -> Result<Entry, NodeError> {
        let log = self.open_log()?;
        let held = log.state();
        let is_held = held.last.is_some_and(|last| index <= last.index)
            && held.purged.is_none_or(|purged| index > purged.index);
        if !is_held {
            return Err(NodeError::rejected(format!("the log has no entry {index}")));
        }
        let read = wait(|done| log.read(index..index.next(), 0, done))?;
        let found = read.into_iter().next();
        found.ok_or_else(|| NodeError::rejected(format!("the log has no entry {index}")))
    }
}

/// Runs an asynchronous log operation and blocks until it completes.
pub(super) fn wait<T: Send + 'static>(operation: impl FnOnce(Done<T>)) -> Result<T, NodeError> {
    sqlrep_host::duties::wait_for_log(operation).map_err(log_error)
}

pub(super) fn log_error(source: StorageError) -> NodeError {
    NodeError::Log {
        source: Box::new(source),
    }
}
