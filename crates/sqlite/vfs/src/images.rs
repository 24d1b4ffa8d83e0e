//! Storage for the images of changed pages until commit. Images are kept in memory up to the
//! connection's budget, and in a scratch file beyond it.
//!
//! An image never moves between memory and the file. An image in the file is verified against its
//! hash when it is read. A failure of the file is a node-local failure, never an SQL error (safety
//! rule 36: replies and failures).

use crate::budget::Budget;
use sqlrep_store::{Image, PageNumber, ScratchFile, Store, StoreError, page_hash};
use std::sync::Arc;

/// A handle to an image in [`Images`]. It must be freed with [`Images::release`].
#[derive(Debug)]
pub(crate) enum StoredImage {
    Memory(Image),
    File { slot: u32, hash: u64 },
}

/// The page images of one writer's layers.
///
/// Invariants:
/// 1. Each slot below `slots` is either in `free` or belongs to exactly one [`StoredImage`].
/// 2. The file exists only while a slot is in use.
pub(crate) struct Images {
    store: Arc<Store>,
    budget: Arc<Budget>,
    file: Option<ScratchFile>,
    slots: u32,
    free: Vec<u32>,
}

impl Images {
    pub(crate) fn new(store: Arc<Store>, budget: Arc<Budget>) -> Self {
        Self {
            store,
            budget,
            file: None,
            slots: 0,
            free: Vec::new(),
        }
    }

    fn page_bytes(&self) -> u64 {
        u64::from(self.store.page_size().bytes())
    }

    pub(crate) fn store(
        &mut self,
        page: PageNumber,
        image: Image,
    ) -> Result<StoredImage, StoreError> {
        if self.budget.take(self.page_bytes()) {
            return Ok(StoredImage::Memory(image));
        }
        if self.file.is_none() {
            self.file = Some(self.store.scratch_file()?);
        }
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots += 1;
            self.slots - 1
        });
        let hash = page_hash(page, &image);
        let stored = StoredImage::File { slot, hash };
        match self.write(slot, &image) {
            Ok(()) => Ok(stored),
            Err(error) => {
                self.release(stored);
                Err(error)
            }
        }
    }

    /// Replaces a stored image with a newer image of the same page.
    pub(crate) fn replace(
        &self,
        page: PageNumber,
        stored: &mut StoredImage,
        image: Image,
    ) -> Result<(), StoreError> {
        match stored {
            StoredImage::Memory(old) => *old = image,
            StoredImage::File { slot, hash } => {
                self.write(*slot, &image)?;
                *hash = page_hash(page, &image);
            }
        }
        Ok(())
    }

    fn file(&self) -> &ScratchFile {
        self.file
            .as_ref()
            .expect("the scratch file exists while a slot is in use")
    }

    fn write(&self, slot: u32, image: &Image) -> Result<(), StoreError> {
        self.file()
            .write(u64::from(slot) * self.page_bytes(), image)?;
        self.budget.record_scratch_write(image.len());
        Ok(())
    }

    pub(crate) fn image(
        &self,
        page: PageNumber,
        stored: &StoredImage,
    ) -> Result<Image, StoreError> {
        match stored {
            StoredImage::Memory(image) => Ok(image.clone()),
            StoredImage::File { slot, hash } => self.read(page, *slot, *hash),
        }
    }

    fn read(&self, page: PageNumber, slot: u32, hash: u64) -> Result<Image, StoreError> {
        let (offset, file) = (u64::from(slot) * self.page_bytes(), self.file());
        let mut image = vec![0; self.store.page_size().bytes() as usize];
        file.read(offset, &mut image)?;
        if page_hash(page, &image) == hash {
            return Ok(image.into());
        }
        Err(StoreError::Corrupt {
            file: file.path().to_owned(),
            offset,
            what: format!("hash mismatch in the image of page {page}"),
        })
    }

    pub(crate) fn release(&mut self, stored: StoredImage) {
        match stored {
            StoredImage::Memory(_) => self.budget.release(self.page_bytes()),
            StoredImage::File { slot, .. } => self.free.push(slot),
        }
        if self.free.len() == self.slots as usize {
            (self.file, self.slots) = (None, 0);
            self.free = Vec::new();
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use sqlrep_disk::{Fault, Operation, SimulatedDisk};
    use sqlrep_store::{Options, PageSize};

    /// Creates storage for 512-byte images on `disk`, with a memory budget of `memory` images.
    pub(crate) fn images(disk: &SimulatedDisk, memory: u64) -> (Images, Arc<Budget>) {
        let store = Store::open(Options {
            page_size: PageSize::new(512),
            ..Options::new(Arc::new(disk.clone()))
        });
        let budget = Arc::new(Budget::new(memory * 512));
        (Images::new(store.unwrap(), budget.clone()), budget)
    }

    fn page(number: u32) -> PageNumber {
        PageNumber::new(number).unwrap()
    }

    fn image(byte: u8) -> Image {
        Image::from(vec![byte; 512])
    }

    #[test]
    fn images_are_read_from_memory_or_file_and_their_space_is_released() {
        let disk = SimulatedDisk::new(1);
        let (mut images, budget) = images(&disk, 1);
        let stored = [1, 2, 3].map(|number: u32| {
            let byte = u8::try_from(number).unwrap();
            images.store(page(number), image(byte)).unwrap()
        });
        let [first, mut second, third] = stored;
        assert!(matches!(
            (&first, &second),
            (StoredImage::Memory(_), StoredImage::File { slot: 0, .. })
        ));
        images.replace(page(2), &mut second, image(9)).unwrap();
        assert_eq!(images.image(page(1), &first).unwrap(), image(1));
        assert_eq!(images.image(page(2), &second).unwrap(), image(9));
        assert_eq!(images.image(page(3), &third).unwrap(), image(3));
        assert_eq!(budget.bytes().memory, 512);

        images.release(second);
        let again = images.store(page(4), image(4)).unwrap();
        assert!(matches!(again, StoredImage::File { slot: 0, .. }));
        for stored in [first, third, again] {
            images.release(stored);
        }
        assert_eq!(budget.bytes().memory, 0);
        let left = disk.list_all();
        assert!(
            !left.iter().any(|path| path.contains("scratch")),
            "{left:?}"
        );
    }

    /// Rule 36: a failed write or corrupt data in the scratch file is an error, never a wrong
    /// image.
    #[test]
    fn scratch_file_failure_is_an_error_and_leaks_nothing() {
        let disk = SimulatedDisk::new(2);
        let (mut images, _) = images(&disk, 0);
        disk.inject(Fault::full(1).only(Operation::Write).under("tmp"));
        assert!(images.store(page(1), image(1)).is_err());
        let stored = images.store(page(1), image(1)).unwrap();
        let path = images.file().path().to_owned();
        disk.flip(&path, 77, 1);
        let corrupt = images.image(page(1), &stored);
        assert!(
            matches!(corrupt, Err(StoreError::Corrupt { .. })),
            "{corrupt:?}"
        );
        images.release(stored);
        assert_eq!(disk.read_file(&path), None);
    }
}
