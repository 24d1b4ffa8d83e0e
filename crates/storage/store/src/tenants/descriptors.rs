//! Files that hold a descriptor only while they are in use, so that the number of descriptors
//! doesn't grow with the number of tenants.
//!
//! Invariant: a file keeps its descriptor from a change until the next sync. The kernel may not
//! report a failed write to a descriptor that is opened later.

use sqlrep_disk::{Disk, DiskError, File, OpenMode};
use sqlrep_env::Lock;
use std::collections::VecDeque;
use std::sync::{Arc, Weak};

/// Number of descriptors that stay open for reading. It is half of what the usual limit of 1,024
/// reserves for files.
const OPEN_MAX: usize = 128;

/// The most recently opened descriptors, oldest first.
pub(super) struct Descriptors {
    pub(super) disk: Arc<dyn Disk>,
    recent: Lock<VecDeque<Arc<dyn File>>>,
}

impl Descriptors {
    pub(super) fn new(disk: Arc<dyn Disk>) -> Arc<Self> {
        let recent = Lock::default();
        Arc::new(Self { disk, recent })
    }

    /// Returns a handle without accessing the file, which must exist whenever the handle is used.
    pub(super) fn file(self: &Arc<Self>, path: String) -> Arc<dyn File> {
        Arc::new(CachedFile {
            descriptors: self.clone(),
            path,
            open: Lock::default(),
            unsynced: Lock::default(),
        })
    }
}

struct CachedFile {
    descriptors: Arc<Descriptors>,
    path: String,
    open: Lock<Option<Weak<dyn File>>>,
    unsynced: Lock<Option<Arc<dyn File>>>,
}

impl CachedFile {
    fn descriptor(&self) -> Result<Arc<dyn File>, DiskError> {
        let mut open = self.open.lock();
        if let Some(file) = open.as_ref().and_then(Weak::upgrade) {
            return Ok(file);
        }
        let file = self.descriptors.disk.open(&self.path, OpenMode::Existing)?;
        *open = Some(Arc::downgrade(&file));
        let mut recent = self.descriptors.recent.lock();
        if recent.len() == self.descriptors.disk.idle_files_max().unwrap_or(OPEN_MAX) {
            recent.pop_front();
        }
        recent.push_back(file.clone());
        Ok(file)
    }

    fn change(
        &self,
        change: impl FnOnce(&dyn File) -> Result<(), DiskError>,
    ) -> Result<(), DiskError> {
        let mut unsynced = self.unsynced.lock();
        change(&**unsynced.insert(self.descriptor()?))
    }
}

impl Drop for CachedFile {
    /// Closes the descriptor, which would keep the space of a deleted file in use.
    fn drop(&mut self) {
        if let Some(own) = self.open.lock().as_ref().and_then(Weak::upgrade) {
            self.descriptors
                .recent
                .lock()
                .retain(|file| !Arc::ptr_eq(file, &own));
        }
    }
}

impl File for CachedFile {
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> Result<usize, DiskError> {
        self.descriptor()?.read_at(offset, buf)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
        self.change(|file| file.write_at(offset, bytes))
    }

    fn set_len(&self, len: u64) -> Result<(), DiskError> {
        self.change(|file| file.set_len(len))
    }

    fn preallocate(&self, len: u64) -> Result<(), DiskError> {
        self.change(|file| file.preallocate(len))
    }

    fn sync(&self) -> Result<(), DiskError> {
        let mut unsynced = self.unsynced.lock();
        unsynced.take().map_or(Ok(()), |file| file.sync())
    }

    fn size(&self) -> Result<u64, DiskError> {
        self.descriptor()?.size()
    }

    fn share(&self) -> Result<Option<sqlrep_disk::SharedFile>, DiskError> {
        match self.descriptor() {
            // The tenant's first checkpoint creates the file.
            Err(DiskError::NotFound { .. }) => Ok(None),
            file => file?.share(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sqlrep_disk::{Loss, SimulatedDisk};

    #[test]
    fn descriptors_are_bounded_and_a_changed_file_keeps_its_own_until_it_is_synced() {
        let disk = SimulatedDisk::new(1);
        let descriptors = Descriptors::new(Arc::new(disk.clone()));
        let create = |number: usize| {
            disk.write_file(&number.to_string(), b"old");
            descriptors.file(number.to_string())
        };
        let files: Vec<_> = (0..3 * OPEN_MAX).map(create).collect();
        files[0].write_at(0, b"new").unwrap();
        let changed = Arc::downgrade(&descriptors.recent.lock()[0]);
        for file in &files {
            assert_eq!(file.size().unwrap(), 3);
        }
        assert_eq!(descriptors.recent.lock().len(), OPEN_MAX);
        assert_eq!(changed.strong_count(), 1);
        files[0].sync().unwrap();
        assert_eq!(changed.strong_count(), 0);
        assert_eq!(disk.crash(Loss::Everything).read_file("0").unwrap(), b"new");
        drop(files);
        assert!(descriptors.recent.lock().is_empty());
    }
}
