//! Generations that were replaced: their room goes back to the disk once nobody reads them.
//!
//! A large file is cut piece by piece: a file system that frees a gigabyte at once, and tells the drive so, holds up the log's syncs meanwhile.
//!
//! Invariant: only a generation is touched that `db/current` durably doesn't name, and that no pin holds. So a crash may leave
//! anything of it: the next open removes it unread.

use crate::StoreError;
use crate::current::folder;
use crate::generation::Generation;
use crate::spill::spill_path;
use sqlrep_disk::{Disk, File};
use std::sync::{Arc, Weak};

/// Bytes that are given back between two syncs.
const CUT_BYTES_MAX: u64 = 16 << 20;

/// What is left of one.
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

    /// Once it is so, it stays so: new pins are of the live generation.
    pub(crate) fn is_unread(&self) -> bool {
        self.generation.strong_count() == 0
    }

    /// Removes a piece; what is left then.
    pub(crate) fn shrink(self, disk: &dyn Disk) -> Result<Option<Self>, StoreError> {
        let left = self.base.size()?.saturating_sub(CUT_BYTES_MAX);
        if left > 0 {
            self.base.set_len(left)?;
            self.base.sync()?;
            return Ok(Some(self));
        }
        drop(self.base);
        disk.remove(&spill_path(self.number))?;
        disk.remove_dir(&folder(self.number))?;
        Ok(None)
    }
}
