//! Scratch files in `tmp/` for data that doesn't fit in memory, such as the pages of a large
//! transaction. They are never synced or read by another process, and are deleted on drop.
//!
//! Reads are not verified. A caller that needs integrity must keep its own hashes.

use crate::StoreError;
use sqlrep_disk::{Disk, File, OpenMode};
use std::fmt;
use std::sync::Arc;

/// Maximum number of a store's scratch files that stay open. Every client can cause scratch files,
/// so further ones are opened for each access, and hold no file descriptor in between.
const OPEN_FILES_MAX: usize = 16;

/// Counts the scratch files that stay open, each of which holds a clone.
#[derive(Clone, Default)]
pub(crate) struct OpenFiles(Arc<()>);

/// A scratch file. Dropping it deletes the file.
pub struct ScratchFile {
    disk: Arc<dyn Disk>,
    open: Option<(Arc<dyn File>, OpenFiles)>,
    path: String,
}

impl ScratchFile {
    pub(crate) fn create(
        disk: Arc<dyn Disk>,
        path: String,
        count: &OpenFiles,
    ) -> Result<Self, StoreError> {
        let file = disk.open(&path, OpenMode::New)?;
        let count = count.clone();
        let open = (Arc::strong_count(&count.0) - 1 <= OPEN_FILES_MAX).then_some((file, count));
        Ok(Self { disk, open, path })
    }

    fn file(&self) -> Result<Arc<dyn File>, StoreError> {
        Ok(match &self.open {
            Some((file, _)) => file.clone(),
            None => self.disk.open(&self.path, OpenMode::Existing)?,
        })
    }

    /// Writes all of `bytes` at `offset`. A gap after the current end of the file is filled with
    /// zeros.
    ///
    /// # Errors
    ///
    /// Fails on a disk error, such as a full disk. The contents of the range are then unknown.
    pub fn write(&self, offset: u64, bytes: &[u8]) -> Result<(), StoreError> {
        Ok(self.file()?.write_at(offset, bytes)?)
    }

    /// Like [`write`](Self::write), but starts writeback immediately.
    ///
    /// Use this for a large file that lives long enough to reach the drive anyway. Otherwise the
    /// operating system would write all of it at once and delay the log's syncs.
    ///
    /// # Errors
    ///
    /// Fails for the same reasons as [`write`](Self::write).
    pub fn write_through(&self, offset: u64, bytes: &[u8]) -> Result<(), StoreError> {
        self.write(offset, bytes)?;
        self.file()?.write_back(offset..offset + bytes.len() as u64);
        Ok(())
    }

    /// Fills `into` with the bytes at `offset`.
    ///
    /// # Errors
    ///
    /// Fails on a disk error, or if the file is too short.
    pub fn read(&self, offset: u64, into: &mut [u8]) -> Result<(), StoreError> {
        Ok(self.file()?.read_exact_at(offset, into)?)
    }

    /// Returns the length of the file.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn bytes(&self) -> Result<u64, StoreError> {
        Ok(self.file()?.size()?)
    }

    /// Sets the length of the file.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn set_len(&self, bytes: u64) -> Result<(), StoreError> {
        Ok(self.file()?.set_len(bytes)?)
    }

    /// Returns the path of the file, for use in messages.
    #[must_use]
    pub fn path(&self) -> &str {
        &self.path
    }
}

impl Drop for ScratchFile {
    fn drop(&mut self) {
        // If the removal fails, the file is removed with the rest of `tmp/` at the next startup.
        drop(self.disk.remove(&self.path));
    }
}

impl fmt::Debug for ScratchFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ScratchFile").field(&self.path).finish()
    }
}
