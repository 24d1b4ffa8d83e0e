//! A data directory that can be changed only while its lock is held.
//!
//! A node's threads finish their current work after the node has been dropped, and its handles can
//! outlive it indefinitely. Neither may change a directory that the next node has opened.

use sqlrep_disk::{Disk, DiskError, File, OpenMode, Operation};
use std::io;
use std::ops::Range;
use std::sync::{Arc, PoisonError, RwLock};

/// The lock on a data directory. Dropping it waits for the changes in progress, but not for syncs.
pub struct DirectoryLock(Arc<Fence>);

impl DirectoryLock {
    /// Locks `disk`. The returned disk and its files reject changes once the lock is dropped.
    pub fn acquire(disk: Arc<dyn Disk>) -> Result<(Arc<dyn Disk>, Self), DiskError> {
        let fence = Arc::new(Fence(RwLock::new(Some(disk.lock()?))));
        let lock = Self(fence.clone());
        Ok((Arc::new(LockedDisk { disk, fence }), lock))
    }
}

impl Drop for DirectoryLock {
    fn drop(&mut self) {
        self.0.release();
    }
}

/// The lock of the underlying disk, or `None` after its release.
struct Fence(RwLock<Option<Box<dyn Send + Sync>>>);

impl Fence {
    fn release(&self) {
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = None;
    }

    fn guard<T>(
        &self,
        operation: Operation,
        path: &str,
        change: impl FnOnce() -> Result<T, DiskError>,
    ) -> Result<T, DiskError> {
        let lock = self.0.read().unwrap_or_else(PoisonError::into_inner);
        if lock.is_none() {
            let cause = io::Error::other("the node has stopped");
            return Err(DiskError::from_io(operation, path, cause));
        }
        change()
    }
}

struct LockedDisk {
    disk: Arc<dyn Disk>,
    fence: Arc<Fence>,
}

impl Disk for LockedDisk {
    fn open(&self, path: &str, mode: OpenMode) -> Result<Arc<dyn File>, DiskError> {
        let open = || self.disk.open(path, mode);
        Ok(Arc::new(LockedFile {
            file: self.fence.guard(Operation::Open, path, open)?,
            path: path.to_owned(),
            fence: self.fence.clone(),
        }))
    }

    fn rename(&self, from: &str, to: &str) -> Result<(), DiskError> {
        self.fence
            .guard(Operation::Rename, from, || self.disk.rename(from, to))
    }

    fn remove(&self, path: &str) -> Result<(), DiskError> {
        self.fence
            .guard(Operation::Remove, path, || self.disk.remove(path))
    }

    fn create_dir(&self, path: &str) -> Result<(), DiskError> {
        self.fence
            .guard(Operation::CreateDir, path, || self.disk.create_dir(path))
    }

    fn remove_dir(&self, path: &str) -> Result<(), DiskError> {
        self.fence
            .guard(Operation::Remove, path, || self.disk.remove_dir(path))
    }

    fn list(&self, dir: &str) -> Result<Vec<String>, DiskError> {
        self.disk.list(dir)
    }

    fn sync_dir(&self, dir: &str) -> Result<(), DiskError> {
        self.disk.sync_dir(dir)
    }

    fn used_bytes(&self) -> Result<Option<u64>, DiskError> {
        self.disk.used_bytes()
    }

    fn free_bytes(&self) -> Result<u64, DiskError> {
        self.disk.free_bytes()
    }

    fn lock(&self) -> Result<Box<dyn Send + Sync>, DiskError> {
        self.disk.lock()
    }

    fn idle_files_max(&self) -> Option<usize> {
        self.disk.idle_files_max()
    }
}

struct LockedFile {
    file: Arc<dyn File>,
    path: String,
    fence: Arc<Fence>,
}

impl File for LockedFile {
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> Result<usize, DiskError> {
        self.file.read_at(offset, buf)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
        let write = || self.file.write_at(offset, bytes);
        self.fence.guard(Operation::Write, &self.path, write)
    }

    fn set_len(&self, len: u64) -> Result<(), DiskError> {
        self.fence
            .guard(Operation::SetLen, &self.path, || self.file.set_len(len))
    }

    fn preallocate(&self, len: u64) -> Result<(), DiskError> {
        self.fence
            .guard(Operation::Write, &self.path, || self.file.preallocate(len))
    }

    fn reserve(&self, len: u64) -> Result<(), DiskError> {
        self.fence
            .guard(Operation::Write, &self.path, || self.file.reserve(len))
    }

    fn sync(&self) -> Result<(), DiskError> {
        self.file.sync()
    }

    fn write_back(&self, range: Range<u64>) {
        self.file.write_back(range);
    }

    fn size(&self) -> Result<u64, DiskError> {
        self.file.size()
    }

    fn share(&self) -> Result<Option<sqlrep_disk::SharedFile>, DiskError> {
        self.file.share()
    }

    fn has_other_links(&self) -> Result<bool, DiskError> {
        self.file.has_other_links()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sqlrep_disk::SimulatedDisk;

    #[test]
    fn nothing_changes_after_the_lock_is_released() {
        let below = Arc::new(SimulatedDisk::new(1));
        let (disk, lock) = DirectoryLock::acquire(below.clone()).unwrap();
        let file = disk.open("a", OpenMode::New).unwrap();
        file.write_at(0, b"kept").unwrap();
        disk.create_dir("d").unwrap();
        assert!(matches!(below.lock(), Err(DiskError::Locked { .. })));
        drop(lock);
        let _next = below.lock().unwrap();
        let names = below.list("").unwrap();
        for result in [
            file.write_at(0, b"lost"),
            file.set_len(0),
            file.preallocate(100),
            disk.open("b", OpenMode::New).map(drop),
            disk.rename("a", "b"),
            disk.remove("a"),
            disk.create_dir("e"),
            disk.remove_dir("d"),
        ] {
            let error = result.unwrap_err().to_string();
            assert!(error.ends_with("the node has stopped"), "{error}");
        }
        assert_eq!(below.list("").unwrap(), names);
        assert_eq!(below.read_file("a").unwrap(), b"kept");
    }
}
