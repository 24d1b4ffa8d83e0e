//! The two files of each generation of a tenant, and their deletion.
//!
//! Invariant: files are deleted only after their [`TenantFiles`] is dropped. The durable list of
//! tenants, each checkpoint, each pin and each open store hold a reference to it.

use super::TenantState;
use super::descriptors::Descriptors;
use crate::generation::{Files, Generation, Home};
use crate::memory::Memory;
use crate::open::check_sums;
use crate::{PageSize, StoreError, retired};
use sqlrep_disk::{Disk, DiskError, File, OpenMode};
use sqlrep_env::{DatabaseId, Lock};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};

pub(crate) const DIRECTORY: &str = "db/tenants";

/// Maximum number of tenants whose files one step deletes.
const DELETIONS_PER_STEP: usize = 32;

/// Durably creates [`DIRECTORY`]. A data directory that never had a tenant lacks it.
pub(crate) fn create_directory(disk: &dyn Disk) -> Result<(), StoreError> {
    disk.create_dir(DIRECTORY)?;
    Ok(disk.sync_dir("db")?)
}

pub(crate) fn file_names(disk: &dyn Disk) -> Result<Vec<String>, StoreError> {
    match disk.list(DIRECTORY) {
        Err(DiskError::NotFound { .. }) => Ok(Vec::new()),
        names => Ok(names?),
    }
}

/// Identifies the files of one generation of a tenant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct FileName {
    pub(crate) id: DatabaseId,
    /// A number that is local to this node, and that no other tenant has.
    pub(crate) generation: u64,
}

impl FileName {
    pub(crate) fn stem(self) -> String {
        format!("{DIRECTORY}/{}.{}", self.id, self.generation)
    }

    pub(crate) fn path(self, extension: &str) -> String {
        format!("{}.{extension}", self.stem())
    }

    pub(super) fn parse(name: &str) -> Option<Self> {
        let stem = (name.strip_suffix(".db")).or_else(|| name.strip_suffix(".sums"))?;
        let (id, generation) = stem.split_once('.')?;
        Some(Self {
            id: DatabaseId(u64::from_str_radix(id, 16).ok()?),
            generation: generation.parse().ok()?,
        })
    }
}

/// What the files of all tenants have in common.
pub(crate) struct FileSpace {
    descriptors: Arc<Descriptors>,
    memory: Arc<Memory>,
    page_size: PageSize,
    next_generation: AtomicU64,
    /// The files that nothing refers to any more.
    unused: Lock<Vec<FileName>>,
}

impl FileSpace {
    pub(super) fn new(disk: Arc<dyn Disk>, root: &Generation, next_generation: u64) -> Arc<Self> {
        Arc::new(Self {
            descriptors: Descriptors::new(disk),
            memory: root.memory.clone(),
            page_size: root.page_size,
            next_generation: AtomicU64::new(next_generation),
            unused: Lock::default(),
        })
    }

    pub(super) fn disk(&self) -> &dyn Disk {
        &*self.descriptors.disk
    }

    /// Names a new, empty generation of a tenant, without creating its files.
    pub(crate) fn allocate(self: &Arc<Self>, id: DatabaseId) -> Arc<TenantFiles> {
        let generation = self.next_generation.fetch_add(1, Ordering::Relaxed);
        self.existing(FileName { id, generation }, TenantState::default())
    }

    pub(super) fn existing(
        self: &Arc<Self>,
        name: FileName,
        state: TenantState,
    ) -> Arc<TenantFiles> {
        Arc::new(TenantFiles {
            name,
            space: self.clone(),
            may_exist: AtomicBool::new(state.position.is_some()),
            stored: Lock::new((state, Weak::new())),
        })
    }

    /// Performs one step of deleting unused files. Returns false if there are none. A failure or a
    /// crash leaves files that the next start removes.
    pub(crate) fn reclaim_step(&self) -> Result<bool, StoreError> {
        for count in 0..DELETIONS_PER_STEP {
            let Some(name) = self.unused.lock().pop() else {
                return Ok(count > 0);
            };
            let is_large = match self.disk().open(&name.path("db"), OpenMode::Existing) {
                Err(DiskError::NotFound { .. }) => false,
                file => retired::shrink(&*file?)?,
            };
            if is_large {
                self.unused.lock().push(name);
                break;
            }
            self.disk().remove(&name.path("db"))?;
            self.disk().remove(&name.path("sums"))?;
        }
        Ok(true)
    }
}

/// The files of one generation of a tenant.
pub(crate) struct TenantFiles {
    pub(crate) name: FileName,
    space: Arc<FileSpace>,
    /// The state that the files contain, and the generation if it is open. A second generation on
    /// the same files would miss the checkpoints of the first.
    stored: Lock<(TenantState, Weak<Generation>)>,
    may_exist: AtomicBool,
}

impl TenantFiles {
    /// Opens the file with this extension, and creates it if necessary.
    pub(crate) fn create(&self, extension: &str) -> Result<Arc<dyn File>, StoreError> {
        self.may_exist.store(true, Ordering::Relaxed);
        let path = self.name.path(extension);
        Ok(self.space.disk().open(&path, OpenMode::Create)?)
    }

    pub(crate) fn set_stored(&self, state: TenantState) {
        self.stored.lock().0 = state;
    }

    pub(super) fn if_open(&self) -> Option<Arc<Generation>> {
        self.stored.lock().1.upgrade()
    }

    /// Returns the generation, and reads its page hashes unless it is open already.
    pub(crate) fn open(self: &Arc<Self>) -> Result<Arc<Generation>, StoreError> {
        let (mut stored, space) = (self.stored.lock(), &self.space);
        if let Some(generation) = stored.1.upgrade() {
            return Ok(generation);
        }
        let record = stored.0.record(self.name.generation, space.page_size);
        let file = |extension| space.descriptors.file(self.name.path(extension));
        let (base, sums_file) = (file("db"), file("sums"));
        let sums = match record.pages.0 {
            0 => Vec::new(),
            _ => check_sums(&self.name.stem(), &record, &*base, &*file("sums")).map_err(missing)?,
        };
        let home = Home::Tenant(self.clone());
        let files = Files {
            base,
            sums_file,
            home,
        };
        let generation = Generation::new(&space.memory, &record, files, sums);
        stored.1 = Arc::downgrade(&generation);
        Ok(generation)
    }
}

/// Reports a missing file as damage, so that the node is repaired.
fn missing(error: StoreError) -> StoreError {
    match error {
        StoreError::Disk(DiskError::NotFound { path, .. }) => StoreError::Corrupt {
            file: path,
            offset: 0,
            what: "the file is missing".to_owned(),
        },
        other => other,
    }
}

impl Drop for TenantFiles {
    fn drop(&mut self) {
        // The files of a tenant that was only read were never created.
        if *self.may_exist.get_mut() {
            self.space.unused.lock().push(self.name);
        }
    }
}
