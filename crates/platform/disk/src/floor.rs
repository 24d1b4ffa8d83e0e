//! A disk wrapper that enforces a minimum sync latency. It lets a fast disk emulate a slow one, and
//! makes benchmarks independent of the disk's varying speed.
//!
//! The wrapper preserves all fsync rules of the underlying disk. Only [`File::sync`] and
//! [`Disk::sync_dir`] are slowed down; reads and writes are unaffected, and no sync gets faster.

use crate::{Disk, DiskError, File, OpenMode};
use sqlrep_env::Clock;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// A minimum duration for syncs.
#[derive(Clone)]
pub struct SyncFloor {
    duration: Duration,
    clock: Arc<dyn Clock>,
}

impl SyncFloor {
    /// Creates a minimum sync time of `duration`. It is measured by `clock`, which must be a real
    /// clock.
    #[must_use]
    pub fn new(duration: Duration, clock: Arc<dyn Clock>) -> Self {
        Self { duration, clock }
    }

    /// Calls `sync`, then blocks the thread until the minimum duration has elapsed.
    ///
    /// # Errors
    ///
    /// Returns the error of `sync` immediately.
    pub fn hold<T, E>(&self, sync: impl FnOnce() -> Result<T, E>) -> Result<T, E> {
        let until = self.clock.now().after(self.duration);
        let done = sync()?;
        let mut left = until.since(self.clock.now());
        while !left.is_zero() {
            // Parking can end early, so check the clock again.
            std::thread::park_timeout(left);
            left = until.since(self.clock.now());
        }
        Ok(done)
    }
}

/// A disk whose syncs take at least the duration of a [`SyncFloor`].
pub struct SyncFloorDisk {
    disk: Arc<dyn Disk>,
    floor: SyncFloor,
}

impl SyncFloorDisk {
    /// Wraps `disk`.
    #[must_use]
    pub fn new(disk: Arc<dyn Disk>, floor: SyncFloor) -> Self {
        Self { disk, floor }
    }
}

impl Disk for SyncFloorDisk {
    fn open(&self, path: &str, mode: OpenMode) -> Result<Arc<dyn File>, DiskError> {
        let file = self.disk.open(path, mode)?;
        let floor = self.floor.clone();
        Ok(Arc::new(SyncFloorFile { file, floor }))
    }

    fn rename(&self, from: &str, to: &str) -> Result<(), DiskError> {
        self.disk.rename(from, to)
    }

    fn remove(&self, path: &str) -> Result<(), DiskError> {
        self.disk.remove(path)
    }

    fn create_dir(&self, path: &str) -> Result<(), DiskError> {
        self.disk.create_dir(path)
    }

    fn remove_dir(&self, path: &str) -> Result<(), DiskError> {
        self.disk.remove_dir(path)
    }

    fn list(&self, dir: &str) -> Result<Vec<String>, DiskError> {
        self.disk.list(dir)
    }

    fn sync_dir(&self, dir: &str) -> Result<(), DiskError> {
        self.floor.hold(|| self.disk.sync_dir(dir))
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
}

struct SyncFloorFile {
    file: Arc<dyn File>,
    floor: SyncFloor,
}

impl File for SyncFloorFile {
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> Result<usize, DiskError> {
        self.file.read_at(offset, buf)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
        self.file.write_at(offset, bytes)
    }

    fn set_len(&self, len: u64) -> Result<(), DiskError> {
        self.file.set_len(len)
    }

    fn preallocate(&self, len: u64) -> Result<(), DiskError> {
        self.file.preallocate(len)
    }

    fn reserve(&self, len: u64) -> Result<(), DiskError> {
        self.file.reserve(len)
    }

    fn sync(&self) -> Result<(), DiskError> {
        self.floor.hold(|| self.file.sync())
    }

    fn write_back(&self, range: Range<u64>) {
        self.file.write_back(range);
    }

    fn size(&self) -> Result<u64, DiskError> {
        self.file.size()
    }

    fn share(&self) -> Result<Option<crate::SharedFile>, DiskError> {
        self.file.share()
    }

    fn has_other_links(&self) -> Result<bool, DiskError> {
        self.file.has_other_links()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Fault, Operation, SimulatedDisk};
    use sqlrep_env::SystemClock;

    const FLOOR: Duration = Duration::from_millis(5);

    #[test]
    fn syncs_take_at_least_the_floor() {
        let clock = Arc::new(SystemClock::start());
        let below = Arc::new(SimulatedDisk::new(1));
        let disk = SyncFloorDisk::new(below.clone(), SyncFloor::new(FLOOR, clock.clone()));
        let file = disk.open("a", OpenMode::New).unwrap();
        file.write_at(0, b"bytes").unwrap();
        let began = clock.now();
        file.sync().unwrap();
        disk.sync_dir("").unwrap();
        assert!(clock.now().since(began) >= 2 * FLOOR);
        assert_eq!(below.read_file("a").unwrap(), b"bytes");
    }

    #[test]
    fn sync_errors_are_propagated() {
        let clock = Arc::new(SystemClock::start());
        let below = Arc::new(SimulatedDisk::new(1));
        let disk = SyncFloorDisk::new(below.clone(), SyncFloor::new(FLOOR, clock));
        let file = disk.open("a", OpenMode::New).unwrap();
        below.inject(Fault::io(1).only(Operation::Sync));
        file.sync().unwrap_err();
        assert_eq!(below.injected(), 1);
    }
}
