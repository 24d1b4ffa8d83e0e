//! The [`Disk`] implementation of the simulated disk. Each call first checks for an injected fault.

use super::directory::{Node, Tree, io_error};
use super::file::{FileState, SimulatedFile};
use super::{Shared, SimulatedDisk, State};
use crate::{Disk, DiskError, File, LOCK_FILE, OpenMode, Operation, check_inner_path, check_path};
use sqlrep_env::Lock;
use std::io;
use std::sync::Arc;

/// Free space that a disk without a space limit reports.
const UNLIMITED_FREE_BYTES: u64 = 1 << 40;

impl SimulatedDisk {
    /// Runs a directory operation. If a fault triggers, the operation takes effect either
    /// completely or not at all.
    fn call<T>(
        &self,
        operation: Operation,
        path: &str,
        act: impl FnOnce(&mut State) -> Result<T, DiskError>,
    ) -> Result<T, DiskError> {
        let mut state = self.0.state();
        let outcome = state.faults.next_outcome(operation, path)?;
        let result = if outcome.happens() {
            Some(act(&mut state))
        } else {
            None
        };
        outcome.into_result()?;
        result.expect("a call without a fault has been executed")
    }

    fn handle(&self, path: &str, node: Arc<Lock<FileState>>) -> Arc<dyn File> {
        Arc::new(SimulatedFile {
            disk: self.0.clone(),
            node,
            path: path.to_owned(),
        })
    }
}

/// Looks up the file at `path`, or creates it if `mode` allows.
fn open_node(tree: &Tree, path: &str, mode: OpenMode) -> Result<Arc<Lock<FileState>>, DiskError> {
    let found = tree.file(Operation::Open, path);
    let taken = found.is_ok() || tree.directory(Operation::Open, path).is_ok();
    match (found, mode) {
        (_, OpenMode::New) if taken => Err(DiskError::Exists {
            path: path.to_owned(),
        }),
        (Err(DiskError::NotFound { .. }), OpenMode::Create | OpenMode::New) => {
            let file = Arc::<Lock<FileState>>::default();
            tree.create(Operation::Open, path, Node::File(file.clone()))?;
            Ok(file)
        }
        (found, _) => found,
    }
}

impl Disk for SimulatedDisk {
    fn open(&self, path: &str, mode: OpenMode) -> Result<Arc<dyn File>, DiskError> {
        check_inner_path(path)?;
        let node = self.call(Operation::Open, path, |state| {
            open_node(&state.tree, path, mode)
        })?;
        Ok(self.handle(path, node))
    }

    fn rename(&self, from: &str, to: &str) -> Result<(), DiskError> {
        check_inner_path(from)?;
        check_inner_path(to)?;
        self.call(Operation::Rename, from, |state| {
            let freed = state.tree.rename(from, to)?;
            state.resize(freed, 0);
            Ok(())
        })
    }

    fn remove(&self, path: &str) -> Result<(), DiskError> {
        check_inner_path(path)?;
        self.call(Operation::Remove, path, |state| {
            let freed = state.tree.remove(path)?;
            state.resize(freed, 0);
            Ok(())
        })
    }

    fn create_dir(&self, path: &str) -> Result<(), DiskError> {
        check_path(path)?;
        self.call(Operation::CreateDir, path, |state| {
            match state.tree.directory(Operation::CreateDir, path) {
                Err(DiskError::NotFound { .. }) => {
                    let directory = Node::Directory(Arc::default());
                    state.tree.create(Operation::CreateDir, path, directory)
                }
                // Report a file with this name as "already exists". Other errors are passed on.
                Err(_) if state.tree.file(Operation::CreateDir, path).is_ok() => {
                    let kind = io::ErrorKind::AlreadyExists;
                    Err(io_error(Operation::CreateDir, path, kind))
                }
                other => other.map(drop),
            }
        })
    }

    fn remove_dir(&self, path: &str) -> Result<(), DiskError> {
        check_inner_path(path)?;
        let mut state = self.0.state();
        let outcome = state.faults.next_outcome(Operation::Remove, path)?;
        let freed = state.tree.remove_dir(path, &outcome);
        if let Ok(freed) = &freed {
            state.resize(*freed, 0);
        }
        outcome.into_result()?;
        freed.map(drop)
    }

    fn list(&self, dir: &str) -> Result<Vec<String>, DiskError> {
        check_path(dir)?;
        self.call(Operation::List, dir, |state| {
            let directory = state.tree.directory(Operation::List, dir)?;
            let names = directory.lock().current.keys().cloned().collect();
            Ok(names)
        })
    }

    fn sync_dir(&self, dir: &str) -> Result<(), DiskError> {
        check_path(dir)?;
        let mut state = self.0.state();
        let outcome = state.faults.next_outcome(Operation::SyncDir, dir)?;
        let directory = state.tree.directory(Operation::SyncDir, dir);
        if let Ok(directory) = &directory {
            state.dir_syncs += u64::from(directory.lock().sync(&outcome));
        }
        outcome.into_result()?;
        directory.map(drop)
    }

    fn free_bytes(&self) -> Result<u64, DiskError> {
        self.call(Operation::FreeBytes, "", |state| {
            Ok(state.free_bytes.unwrap_or(UNLIMITED_FREE_BYTES))
        })
    }

    fn lock(&self) -> Result<Box<dyn Send + Sync>, DiskError> {
        let mut state = self.0.state();
        // A failed call must not take the lock, because the caller would have no guard to release
        // it.
        state
            .faults
            .next_outcome(Operation::Lock, LOCK_FILE)?
            .into_result()?;
        open_node(&state.tree, LOCK_FILE, OpenMode::Create)?;
        if state.locked {
            return Err(DiskError::Locked {
                directory: "(simulated)".to_owned(),
            });
        }
        state.locked = true;
        Ok(Box::new(HeldLock(self.0.clone())))
    }
}

/// Releases the directory lock when dropped.
struct HeldLock(Arc<Shared>);

impl Drop for HeldLock {
    fn drop(&mut self) {
        self.0.state().locked = false;
    }
}
