//! The checkpoint file, which is replaced atomically by renaming a complete file in `db/`.

use super::error::SimpleError;
use super::image::{FILE, Image};
use sqlrep_disk::{Disk, DiskError, File, OpenMode};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

const DRAFT_PREFIX: &str = "draft.";

/// Maximum number of bytes between two syncs, so that the log's syncs don't wait for a long one
/// (safety rule 12: paced checkpoints).
pub(super) const STEP_BYTES: usize = 1 << 20;

pub(super) struct CheckpointFile {
    disk: Arc<dyn Disk>,
    drafts: AtomicU64,
}

impl CheckpointFile {
    /// Removes the drafts that a crash has left.
    pub(super) fn open(disk: Arc<dyn Disk>) -> Result<Self, DiskError> {
        for name in disk.list("db")? {
            if name.starts_with(DRAFT_PREFIX) {
                disk.remove(&format!("db/{name}"))?;
            }
        }
        // The last process may have ended between a rename and its sync.
        disk.sync_dir("db")?;
        let drafts = AtomicU64::new(0);
        Ok(Self { disk, drafts })
    }

    pub(super) fn load(&self) -> Result<Option<Image>, SimpleError> {
        match self.disk.open(FILE, OpenMode::Existing) {
            Err(DiskError::NotFound { .. }) => Ok(None),
            file => Image::read(&*file?).map(Some),
        }
    }

    pub(super) fn draft(&self) -> Result<Draft, DiskError> {
        let number = self.drafts.fetch_add(1, Ordering::Relaxed);
        let path = format!("db/{DRAFT_PREFIX}{number}");
        Ok(Draft {
            file: self.disk.open(&path, OpenMode::New)?,
            disk: self.disk.clone(),
            path,
            written: 0,
            synced: 0,
        })
    }
}

/// A file that may become the checkpoint. Dropping it removes it.
pub(super) struct Draft {
    disk: Arc<dyn Disk>,
    file: Arc<dyn File>,
    path: String,
    written: usize,
    synced: usize,
}

impl Draft {
    pub(super) fn written(&self) -> usize {
        self.written
    }

    pub(super) fn append(&mut self, bytes: &[u8]) -> Result<(), DiskError> {
        self.file.write_at(self.written as u64, bytes)?;
        self.written += bytes.len();
        if self.written - self.synced >= STEP_BYTES {
            self.sync()?;
        }
        Ok(())
    }

    pub(super) fn sync(&mut self) -> Result<(), DiskError> {
        if self.synced < self.written {
            self.file.sync()?;
            self.synced = self.written;
        }
        Ok(())
    }

    pub(super) fn read(&self) -> Result<Image, SimpleError> {
        Image::read(&*self.file)
    }

    pub(super) fn commit(mut self) -> Result<(), DiskError> {
        self.sync()?;
        self.disk.rename(&self.path, FILE)?;
        self.disk.sync_dir("db")
    }
}

impl Drop for Draft {
    fn drop(&mut self) {
        if let Err(error) = self.disk.remove(&self.path) {
            tracing::debug!(%error, "failed to remove a draft; the next start removes it");
        }
    }
}
