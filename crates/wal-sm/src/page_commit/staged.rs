//! Holds the pages of a transaction until it commits: in memory as far as a shared budget allows,
//! and otherwise in a scratch file.

use bytes::Bytes;
use sqlrep_core::WriteError;
use sqlrep_env::{MemoryBudget, Reservation};
use sqlrep_store::{Image, PageNumber, PageSize, ScratchFile, Store, StoreError};
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64;

pub(super) fn invalid(why: impl std::fmt::Display) -> WriteError {
    let what = format!("the transaction was rejected: {why}");
    WriteError::Unsupported { what }
}

/// Some of a transaction's pages.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PageChunk {
    /// The page numbers, in ascending order.
    pub numbers: Vec<u32>,
    /// The concatenated page images.
    pub images: Bytes,
}

enum Stored {
    Memory(Bytes),
    File { offset: u64, hash: u64 },
}

/// The changed pages of a transaction that ran in another process.
///
/// Invariant: the pages are in strictly ascending order and don't include the lock page.
pub struct StagedPages {
    store: Arc<Store>,
    memory: Reservation,
    pages_max: u32,
    chunks: Vec<(Vec<u32>, Stored)>,
    pages: usize,
    file: Option<ScratchFile>,
    file_bytes: u64,
}

/// Returns the error for a transaction that changes `pages` pages, if that is above the limit.
pub(super) fn check_page_limit(pages: u64, max: u32, size: PageSize) -> Result<(), WriteError> {
    let page_bytes = u64::from(size.bytes());
    match pages <= u64::from(max) {
        true => Ok(()),
        false => Err(WriteError::TooLarge {
            bytes: pages * page_bytes,
            limit_bytes: u64::from(max) * page_bytes,
        }),
    }
}

impl StagedPages {
    /// Creates an empty set for at most `pages_max` pages.
    #[must_use]
    pub fn new(store: Arc<Store>, memory: &Arc<MemoryBudget>, pages_max: u32) -> Self {
        Self {
            store,
            memory: memory.reservation(),
            pages_max,
            chunks: Vec::new(),
            pages: 0,
            file: None,
            file_bytes: 0,
        }
    }

    /// Adds `chunk` without blocking. If it doesn't fit in memory, returns it for
    /// [`push_to_file`](Self::push_to_file).
    ///
    /// # Errors
    ///
    /// Returns [`WriteError::TooLarge`] above the page limit, or [`WriteError::Unsupported`] if the
    /// chunk is malformed or doesn't follow the previous chunk.
    pub fn push(&mut self, chunk: PageChunk) -> Result<Option<PageChunk>, WriteError> {
        self.check(&chunk)?;
        if !self.memory.grow(chunk.images.len()) {
            return Ok(Some(chunk));
        }
        self.add(chunk.numbers, Stored::Memory(chunk.images));
        Ok(None)
    }

    /// Adds `chunk` by writing it to the scratch file.
    ///
    /// # Errors
    ///
    /// As for [`push`](Self::push), and [`WriteError::Failed`] on a disk error.
    pub fn push_to_file(&mut self, chunk: PageChunk) -> Result<(), WriteError> {
        self.check(&chunk)?;
        let stored = self.write(&chunk.images);
        let stored = stored.map_err(|error| WriteError::Failed {
            what: format!("failed to store the transaction's pages: {error}"),
        })?;
        self.add(chunk.numbers, stored);
        Ok(())
    }

    fn write(&mut self, images: &[u8]) -> Result<Stored, StoreError> {
        let file = match &mut self.file {
            Some(file) => file,
            none => none.insert(self.store.scratch_file()?),
        };
        let (offset, hash) = (self.file_bytes, xxh3_64(images));
        file.write(offset, images)?;
        self.file_bytes += images.len() as u64;
        Ok(Stored::File { offset, hash })
    }

    fn add(&mut self, numbers: Vec<u32>, stored: Stored) {
        if !numbers.is_empty() {
            self.pages += numbers.len();
            self.chunks.push((numbers, stored));
        }
    }

    fn check(&self, chunk: &PageChunk) -> Result<(), WriteError> {
        let (size, pages) = (self.store.page_size(), chunk.numbers.len());
        if chunk.images.len() as u64 != pages as u64 * u64::from(size.bytes()) {
            let bytes = size.bytes();
            return Err(invalid(format!("its pages don't have {bytes} bytes each")));
        }
        let mut previous = self.numbers().next_back().unwrap_or(0);
        for &number in &chunk.numbers {
            if number <= previous {
                return Err(invalid(format!("page {number} is out of order")));
            }
            if number == size.lock_page().get() {
                return Err(invalid(format!("page {number} is the lock page")));
            }
            previous = number;
        }
        check_page_limit((self.pages + pages) as u64, self.pages_max, size)
    }

    /// Returns the total size of the pages.
    #[doc(hidden)]
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.pages as u64 * self.page_bytes() as u64
    }

    /// Returns the number of chunks.
    #[must_use]
    pub fn chunk_count(&self) -> usize {
        self.chunks.len()
    }

    /// Returns whether [`chunk`](Self::chunk) may have to read from the disk.
    #[must_use]
    pub fn has_spilled(&self) -> bool {
        self.file.is_some()
    }

    /// Returns the chunk at `position`, which must be below [`chunk_count`](Self::chunk_count).
    ///
    /// # Errors
    ///
    /// Fails if the scratch file is unreadable or corrupt.
    pub fn chunk(&self, position: usize) -> Result<PageChunk, StoreError> {
        let (numbers, stored) = &self.chunks[position];
        let images = match *stored {
            Stored::Memory(ref images) => images.clone(),
            Stored::File { offset, hash } => {
                let file = self.file.as_ref().expect("a chunk was written to the file");
                let mut images = vec![0; numbers.len() * self.page_bytes()];
                file.read(offset, &mut images)?;
                if xxh3_64(&images) != hash {
                    return Err(StoreError::Corrupt {
                        file: file.path().to_owned(),
                        offset,
                        what: "hash mismatch in the pages of a transaction".to_owned(),
                    });
                }
                images.into()
            }
        };
        let numbers = numbers.clone();
        Ok(PageChunk { numbers, images })
    }

    fn page_bytes(&self) -> usize {
        self.store.page_size().bytes() as usize
    }

    pub(super) fn numbers(&self) -> impl DoubleEndedIterator<Item = u32> {
        self.chunks.iter().flat_map(|(numbers, _)| numbers).copied()
    }

    /// Returns all pages, reading one chunk at a time. Each image is a copy, so that a page in the
    /// store doesn't keep its whole chunk in memory.
    pub(super) fn pages(&self) -> impl Iterator<Item = Result<(PageNumber, Image), StoreError>> {
        (0..self.chunks.len()).flat_map(|position| match self.chunk(position) {
            Ok(PageChunk { numbers, images }) => {
                let numbers = numbers.into_iter().filter_map(PageNumber::new);
                let images = images.chunks(self.page_bytes()).map(Image::copy_from_slice);
                numbers.zip(images).map(Ok).collect()
            }
            Err(error) => vec![Err(error)],
        })
    }
}
