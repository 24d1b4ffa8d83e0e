//! Deletes replaced generations once no reader uses them.
//!
//! A large file is truncated in steps. Freeing a gigabyte at once, with the resulting discard
//! requests to the drive, would stall the log's syncs. Every base file is empty before it is
//! deleted, because an idle client of a mount may have it open (decision 0012). A file that has
//! another name belongs to someone else too, and is never truncated.
//!
//! Invariant: a generation is deleted only if `db/current` durably refers to another generation and
//! no pin holds it. A crash may therefore leave it in any state, because the next open removes it
//! without reading it.

use crate::StoreError;
use crate::current::generation_dir;
use crate::generation::Generation;
use sqlrep_disk::{Disk, File};
use std::sync::{Arc, Weak};

/// Maximum number of bytes freed between two syncs.
const TRUNCATE_BYTES_MAX: u64 = 16 << 20;

/// Frees the end of a file. Returns false once the file can be deleted.
pub(crate) fn shrink(file: &dyn File) -> Result<bool, StoreError> {
    if file.has_other_links()? {
        return Ok(false);
    }
    let left = file.size()?.saturating_sub(TRUNCATE_BYTES_MAX);
    file.set_len(left)?;
    if left > 0 {
        file.sync()?;
    }
    Ok(left > 0)
}

/// A replaced generation that hasn't been deleted yet.
pub(crate) struct Retired {
    generation: Weak<Generation>,
    number: u64,
    base: Arc<dyn File>,
}

impl Retired {
    pub(crate) fn of(generation: &Arc<Generation>) -> Self {
        Self {
            generation: Arc::downgrade(generation),
            number: generation.number,
            base: generation.base.clone(),
        }
    }

    /// Returns whether the generation has no readers. Once true, this stays true, because new pins
    /// use the live generation.
    pub(crate) fn has_no_readers(&self) -> bool {
        self.generation.strong_count() == 0
    }

    /// Deletes part of the generation. Returns `None` once all of it is deleted.
    pub(crate) fn shrink(self, disk: &dyn Disk) -> Result<Option<Self>, StoreError> {
        if shrink(&*self.base)? {
            return Ok(Some(self));
        }
        drop(self.base);
        disk.remove_dir(&generation_dir(self.number))?;
        Ok(None)
    }
}
