//! The spill file, which holds page images that don't fit in memory. It is in `tmp/`, is never
//! synced, and is emptied at startup.
//!
//! An image is read back by offset and verified against its hash, which stays in memory. All
//! databases share the file, so it may never be empty, and the space of released images is reused.
//! A checkpoint truncates the file if it is empty.

use crate::{Image, PageNumber, PageSize, StoreError, page_hash};
use sqlrep_disk::{Disk, DiskError, File, OpenMode};
use sqlrep_env::Lock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, MutexGuard};

pub(crate) const SPILL_PATH: &str = "tmp/spill";

/// The byte offset of an image in the spill file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SpillOffset(u64);

/// Invariant: every offset below `end` either holds an image or is in `free`.
#[derive(Default)]
struct State {
    end: u64,
    free: Vec<SpillOffset>,
}

pub(crate) struct Spill {
    file: Arc<dyn File>,
    path: String,
    page_size: PageSize,
    bytes_max: u64,
    /// Locked during writes to the file.
    state: Lock<State>,
    /// Number of bytes in use. It changes under the lock, but is kept outside it so that status
    /// requests never wait for a write.
    used_bytes: AtomicU64,
}

impl Spill {
    pub(crate) fn create(
        disk: &dyn Disk,
        path: String,
        page_size: PageSize,
        bytes_max: u64,
    ) -> Result<Self, StoreError> {
        let file = disk.open(&path, OpenMode::Create)?;
        file.set_len(0)?;
        let state = Lock::default();
        Ok(Self {
            file,
            path,
            page_size,
            bytes_max,
            state,
            used_bytes: AtomicU64::new(0),
        })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Writes an image. Returns `None` if the size limit is reached or the disk is full.
    pub(crate) fn keep(&self, image: &[u8]) -> Result<Option<SpillOffset>, StoreError> {
        let mut state = self.state();
        let offset = state.free.last().map_or(state.end, |free| free.0);
        let page_bytes = u64::from(self.page_size.bytes());
        let end = offset + page_bytes;
        if end > self.bytes_max {
            return Ok(None);
        }
        match self.file.write_at(offset, image) {
            Ok(()) => {}
            Err(DiskError::Full { .. }) => return Ok(None),
            Err(error) => return Err(error.into()),
        }
        state.free.pop();
        state.end = state.end.max(end);
        self.used_bytes.fetch_add(page_bytes, Ordering::Relaxed);
        Ok(Some(SpillOffset(offset)))
    }

    /// Like [`keep`](Self::keep), with one write for all images that are appended. Returns the
    /// offsets of those that fit, which may be none.
    pub(crate) fn keep_all<'a>(
        &self,
        mut images: impl Iterator<Item = &'a [u8]>,
    ) -> Result<Vec<SpillOffset>, StoreError> {
        let mut offsets = Vec::new();
        while !self.state().free.is_empty() {
            match images
                .next()
                .map(|image| self.keep(image))
                .transpose()?
                .flatten()
            {
                Some(at) => offsets.push(at),
                None => return Ok(offsets),
            }
        }
        let mut state = self.state();
        let page_bytes = self.page_size.bytes() as usize;
        let room = usize::try_from(self.bytes_max - state.end).unwrap_or(usize::MAX);
        let bytes = Vec::from_iter(images.take(room / page_bytes)).concat();
        if bytes.is_empty() {
            return Ok(offsets);
        }
        match self.file.write_at(state.end, &bytes) {
            Ok(()) => {}
            Err(DiskError::Full { .. }) => return Ok(offsets),
            Err(error) => return Err(error.into()),
        }
        let end = state.end + bytes.len() as u64;
        offsets.extend((state.end..end).step_by(page_bytes).map(SpillOffset));
        state.end = end;
        self.used_bytes
            .fetch_add(bytes.len() as u64, Ordering::Relaxed);
        Ok(offsets)
    }

    /// Returns a page of zeros.
    pub(crate) fn zeros(&self) -> Image {
        vec![0; self.page_size.bytes() as usize].into()
    }

    /// Reads an image and verifies it against `hash`.
    pub(crate) fn read(
        &self,
        at: SpillOffset,
        page: PageNumber,
        hash: u64,
    ) -> Result<Image, StoreError> {
        let mut image = vec![0; self.page_size.bytes() as usize];
        self.file.read_exact_at(at.0, &mut image)?;
        if page_hash(page, &image) == hash {
            Ok(image.into())
        } else {
            let what = format!("the image of page {page} doesn't match its hash");
            Err(StoreError::Corrupt {
                file: self.path.clone(),
                offset: at.0,
                what,
            })
        }
    }

    /// Releases an image that is no longer needed.
    pub(crate) fn release(&self, at: SpillOffset) {
        let mut state = self.state();
        assert!(self.bytes() > 0, "an image was released twice");
        state.free.push(at);
        let page_bytes = u64::from(self.page_size.bytes());
        self.used_bytes.fetch_sub(page_bytes, Ordering::Relaxed);
    }

    /// Truncates the file if it contains no live image.
    pub(crate) fn truncate_if_empty(&self) -> Result<(), StoreError> {
        let mut state = self.state();
        if self.bytes() == 0 && state.end > 0 {
            self.file.set_len(0)?;
            *state = State::default();
        }
        Ok(())
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.used_bytes.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sqlrep_disk::SimulatedDisk;

    #[test]
    fn images_round_trip_and_space_is_limited_and_reused() {
        let disk = SimulatedDisk::new(1);
        let size = PageSize::new(512).unwrap();
        let spill = Spill::create(&disk, "spill".to_owned(), size, 1024).unwrap();
        let page = PageNumber::new(9).unwrap();
        let image = |byte: u8| vec![byte; 512];
        let first = spill.keep(&image(1)).unwrap().unwrap();
        let second = spill.keep(&image(2)).unwrap().unwrap();
        assert_eq!(spill.keep(&image(3)).unwrap(), None);
        let writing = spill.state();
        assert_eq!(
            spill.bytes(),
            1024,
            "reading the size must not take the lock"
        );
        drop(writing);
        let hash = page_hash(page, &image(2));
        assert_eq!(spill.read(second, page, hash).unwrap(), image(2));
        disk.flip("spill", 600, 1);
        assert!(matches!(
            spill.read(second, page, hash),
            Err(StoreError::Corrupt { .. })
        ));
        spill.release(first);
        spill.truncate_if_empty().unwrap();
        assert_eq!(spill.file.size().unwrap(), 1024, "one image is still live");
        assert_eq!(spill.keep(&image(5)).unwrap(), Some(first));
        spill.release(first);
        spill.release(second);
        assert_eq!(spill.bytes(), 0);
        spill.truncate_if_empty().unwrap();
        assert_eq!(spill.file.size().unwrap(), 0);
        assert_eq!(spill.keep(&image(4)).unwrap(), Some(SpillOffset(0)));
    }
}
