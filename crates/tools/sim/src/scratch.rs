//! A simulated disk whose scratch files also exist on the host.
//!
//! A load lets SQLite open its scratch files by path, so their contents must be in real files.
//! Every change goes to the simulated disk first, which injects its faults as usual.

use crate::limits::{REOPENED_FILES, lowered};
use crate::world::World;
use sqlrep_disk::{Disk, DiskError, File, OpenMode, RealDisk, SimulatedDisk};
use sqlrep_env::Lock;
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use tempfile::TempDir;

/// Creates a temporary directory on the host. It is placed in memory if possible, because restores
/// sync their files.
pub(crate) fn host_directory() -> TempDir {
    let mut builder = tempfile::Builder::new();
    builder.prefix("sqlrep-sim-");
    let directory = builder
        .tempdir_in("/dev/shm")
        .or_else(|_| builder.tempdir());
    directory.expect("failed to create a temporary directory")
}

fn is_scratch(path: &str) -> bool {
    path.starts_with("tmp/scratch-")
}

/// The data directory of one process.
pub(crate) struct ScratchDisk {
    simulated: SimulatedDisk,
    host: RealDisk,
    world: World,
    /// The existing files of named databases that the process has opened.
    opened: Lock<BTreeSet<String>>,
}

impl ScratchDisk {
    /// Creates a disk that stores its scratch files under `directory`. No earlier process may have
    /// used that directory.
    pub(crate) fn new(world: &World, simulated: SimulatedDisk, directory: &Path) -> Self {
        let host = RealDisk::open(directory).and_then(|host| {
            host.create_dir("tmp")?;
            Ok(host)
        });
        let host = host.expect("failed to create the scratch directory");
        Self {
            simulated,
            host,
            world: world.clone(),
            opened: Lock::default(),
        }
    }
}

impl Disk for ScratchDisk {
    fn open(&self, path: &str, mode: OpenMode) -> Result<Arc<dyn File>, DiskError> {
        let simulated = self.simulated.open(path, mode)?;
        if path.starts_with("db/tenants/") && mode == OpenMode::Existing {
            let mut opened = self.opened.lock();
            if !opened.insert(path.to_owned()) {
                self.world.count(REOPENED_FILES);
            }
        }
        if !is_scratch(path) {
            return Ok(simulated);
        }
        let host = self.host.open(path, mode)?;
        Ok(Arc::new(ScratchFile { simulated, host }))
    }

    fn rename(&self, from: &str, to: &str) -> Result<(), DiskError> {
        self.simulated.rename(from, to)
    }

    fn remove(&self, path: &str) -> Result<(), DiskError> {
        if is_scratch(path) {
            self.host.remove(path)?;
        }
        self.simulated.remove(path)
    }

    fn create_dir(&self, path: &str) -> Result<(), DiskError> {
        self.simulated.create_dir(path)
    }

    fn remove_dir(&self, path: &str) -> Result<(), DiskError> {
        self.simulated.remove_dir(path)
    }

    fn list(&self, dir: &str) -> Result<Vec<String>, DiskError> {
        self.simulated.list(dir)
    }

    fn sync_dir(&self, dir: &str) -> Result<(), DiskError> {
        self.simulated.sync_dir(dir)
    }

    fn free_bytes(&self) -> Result<u64, DiskError> {
        self.simulated.free_bytes()
    }

    fn lock(&self) -> Result<Box<dyn Send + Sync>, DiskError> {
        self.simulated.lock()
    }

    fn idle_files_max(&self) -> Option<usize> {
        lowered(self.world.seed, "descriptors")
    }
}

/// A scratch file on both disks. The host file is authoritative, because SQLite modifies only that
/// file.
struct ScratchFile {
    simulated: Arc<dyn File>,
    host: Arc<dyn File>,
}

impl File for ScratchFile {
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> Result<usize, DiskError> {
        self.simulated.read_at(offset, buf)?;
        self.host.read_at(offset, buf)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
        self.simulated.write_at(offset, bytes)?;
        self.host.write_at(offset, bytes)
    }

    fn set_len(&self, len: u64) -> Result<(), DiskError> {
        self.simulated.set_len(len)?;
        self.host.set_len(len)
    }

    fn preallocate(&self, len: u64) -> Result<(), DiskError> {
        self.simulated.preallocate(len)?;
        self.host.preallocate(len)
    }

    fn sync(&self) -> Result<(), DiskError> {
        self.simulated.sync()
    }

    fn size(&self) -> Result<u64, DiskError> {
        self.host.size()
    }
}
