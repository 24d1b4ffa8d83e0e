//! Lets other processes see whether applications are connected to a mount.
//!
//! The node holds a shared lock on the mount's guard while there is a connection. Unlike a search
//! for processes, that works across containers and users.

use sqlrep_env::Lock;
use sqlrep_pages_wire::Marker;
use std::fs::{File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

pub(super) struct Usage {
    guard: PathBuf,
    /// All connections share one descriptor.
    lock: Lock<Weak<File>>,
}

impl Usage {
    pub(super) fn of(marker: &Path) -> Self {
        Self {
            guard: Marker::guard_path(marker),
            lock: Lock::default(),
        }
    }

    /// Marks the mount as used until the result is dropped.
    pub(super) fn enter(&self) -> io::Result<Arc<File>> {
        let mut lock = self.lock.lock();
        let file = match lock.upgrade() {
            Some(file) => file,
            None => Arc::new(File::open(&self.guard)?),
        };
        file.try_lock_shared()?;
        *lock = Arc::downgrade(&file);
        Ok(file)
    }

    pub(super) fn is_used(&self) -> io::Result<bool> {
        if !self.guard.exists() {
            return Ok(false);
        }
        match File::open(&self.guard)?.try_lock() {
            Ok(()) => Ok(false),
            Err(TryLockError::WouldBlock) => Ok(true),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }
}
