//! Conversion between the database and a SQLite file, for backups and loads.
//!
//! ```text
//!   DatabaseImage   pinned version ─► byte stream of an ordinary SQLite file
//!   DatabaseChunks  SQLite file, or pinned version ─► compressed snapshot chunks
//! ```
//!
//! `core` replicates the chunks through the log and replaces the cluster's database with them.
//!
//! An input file must have this database's page size, no `-wal` file, and all of its pages. The
//! caller ensures this by preparing the file with SQLite.

use crate::chunk::{self, Header};
use crate::{ReplicaError, entry_end};
use bytes::{BufMut, Bytes, BytesMut};
use sqlrep_core::AppliedState;
use sqlrep_env::UnixMillis;
use sqlrep_store::{
    Checksum, PageCount, PageNumber, PageSize, Pin, PinKind, ScratchFile, Store, page_hash,
};
use std::sync::Arc;

/// Size in bytes of each chunk of a [`DatabaseImage`].
const CHUNK_BYTES: u32 = 256 << 10;

/// Streams a committed state as a SQLite file. The state is pinned, so streaming does not block
/// writers.
pub struct DatabaseImage {
    store: Arc<Store>,
    pin: Pin,
    /// The next page to read.
    next: u32,
}

impl DatabaseImage {
    pub(crate) fn newest(store: Arc<Store>) -> Self {
        let pin = store.pin(PinKind::Backup);
        Self {
            store,
            pin,
            next: 1,
        }
    }

    /// Returns the applied state that the file represents.
    #[must_use]
    pub fn end(&self) -> AppliedState {
        entry_end(self.pin.end())
    }

    /// Returns the database checksum.
    #[must_use]
    pub fn checksum(&self) -> u64 {
        self.pin.end().checksum.0
    }

    /// Returns the size of the whole file in bytes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        u64::from(self.pin.end().pages.0) * u64::from(self.store.page_size().bytes())
    }

    /// Returns the next chunk of the file, or `None` at the end.
    ///
    /// # Errors
    ///
    /// Fails if a page is corrupt or unreadable, or if the pin was revoked to free memory.
    pub fn next_chunk(&mut self) -> Result<Option<Bytes>, ReplicaError> {
        let (size, pages) = (self.store.page_size(), self.pin.end().pages);
        let end = self.next.saturating_add(CHUNK_BYTES / size.bytes());
        let numbers = self.next..end.min(pages.0.saturating_add(1));
        if numbers.is_empty() {
            return Ok(None);
        }
        self.next = numbers.end;
        let mut bytes = vec![0; numbers.len() * size.bytes() as usize];
        let images = bytes.chunks_exact_mut(size.bytes() as usize);
        for (page, image) in numbers.filter_map(PageNumber::new).zip(images) {
            if page != size.lock_page() {
                self.pin.read(page, 0, image)?;
            }
        }
        Ok(Some(bytes.into()))
    }

    /// Returns the chunks that give another database exactly these contents.
    #[must_use]
    pub fn into_chunks(self) -> DatabaseChunks {
        DatabaseChunks {
            page_size: self.store.page_size(),
            pages: self.pin.end().pages,
            checksum: self.pin.end().checksum,
            input: Input::Pinned(self.pin),
            time: Bytes::new(),
            base: None,
            next: None,
        }
    }
}

enum Input {
    File(ScratchFile),
    Pinned(Pin),
}

/// Converts a SQLite file into snapshot chunks.
pub struct DatabaseChunks {
    input: Input,
    page_size: PageSize,
    pages: PageCount,
    checksum: Checksum,
    /// The encoded time of the load, or nothing.
    time: Bytes,
    /// The state from which the receivers copy the pages that are unchanged.
    base: Option<Pin>,
    /// The next page to read, or `None` until the header has been returned.
    next: Option<u32>,
}

impl DatabaseChunks {
    /// Opens `file` for conversion, reading it once to compute its checksum.
    ///
    /// # Errors
    ///
    /// Fails if the file's length is not a valid database size, or on an I/O error.
    pub fn of(file: ScratchFile, bytes: u64, page_size: PageSize) -> Result<Self, ReplicaError> {
        let page_bytes = u64::from(page_size.bytes());
        let pages = u32::try_from(bytes / page_bytes).ok();
        let pages = pages.filter(|pages| *pages > 0 && bytes.is_multiple_of(page_bytes));
        let pages = pages.ok_or_else(|| ReplicaError::Snapshot {
            what: format!("invalid database size of {bytes} bytes for a page size of {page_bytes}"),
        })?;
        let mut chunks = Self {
            input: Input::File(file),
            page_size,
            pages: PageCount(pages),
            checksum: Checksum(0),
            time: Bytes::new(),
            base: None,
            next: None,
        };
        chunks.checksum = chunks.compute_checksum()?;
        Ok(chunks)
    }

    /// Sets the time at which the change feed reports the load. By default, that is the time of the
    /// last write.
    pub fn set_time(&mut self, time: UnixMillis) {
        self.time = Bytes::copy_from_slice(&time.0.to_le_bytes());
    }

    /// Omits the pages that are the same in `base`. The load must be conditional on that state, and
    /// every receiver must support such chunks.
    pub fn omit_pages_of(&mut self, base: DatabaseImage) {
        self.base = Some(base.pin);
    }

    /// Returns the checksum of the base, if it has this image of `page`.
    fn base_with(&self, page: PageNumber, image: &[u8]) -> Option<Checksum> {
        let base = self
            .base
            .as_ref()
            .filter(|base| base.end().pages.contains(page))?;
        // If the pin has been revoked, the remaining pages are sent.
        let is_same = base
            .hash(page)
            .is_ok_and(|hash| hash == page_hash(page, image));
        is_same.then_some(base.end().checksum)
    }

    fn compute_checksum(&self) -> Result<Checksum, ReplicaError> {
        let (mut checksum, mut image) = (Checksum(0), self.blank());
        for page in self.from(1) {
            self.read(page, &mut image)?;
            checksum.toggle(page_hash(page, &image));
        }
        Ok(checksum)
    }

    /// Returns the page numbers starting at `first`, skipping the lock page.
    fn from(&self, first: u32) -> impl Iterator<Item = PageNumber> + use<> {
        let lock = self.page_size.lock_page();
        let pages = (first..=self.pages.0).filter_map(PageNumber::new);
        pages.filter(move |page| *page != lock)
    }

    fn blank(&self) -> Vec<u8> {
        vec![0; self.page_size.bytes() as usize]
    }

    fn read(&self, page: PageNumber, image: &mut [u8]) -> Result<(), ReplicaError> {
        let offset = u64::from(page.get() - 1) * u64::from(self.page_size.bytes());
        match &self.input {
            Input::File(file) => Ok(file.read(offset, image)?),
            Input::Pinned(pin) => Ok(pin.read(page, 0, image).map(drop)?),
        }
    }

    /// Returns the checksum of the database.
    #[must_use]
    pub fn checksum(&self) -> u64 {
        self.checksum.0
    }

    /// Returns the whole file, unless it has more than `bytes_max` bytes.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error.
    pub fn file_up_to(&self, bytes_max: usize) -> Result<Option<Bytes>, ReplicaError> {
        let page_bytes = self.page_size.bytes() as usize;
        if self.pages.0 as usize > bytes_max / page_bytes {
            return Ok(None);
        }
        let mut file = vec![0; self.pages.0 as usize * page_bytes];
        for (page, image) in self.from(1).zip(file.chunks_exact_mut(page_bytes)) {
            self.read(page, image)?;
        }
        Ok(Some(file.into()))
    }

    /// Returns the total number of pages and the number of pages converted so far.
    #[must_use]
    pub fn progress(&self) -> (u32, u32) {
        (self.pages.0, self.next.map_or(0, |next| next - 1))
    }

    /// Returns the next chunk, or `None` at the end.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error.
    pub fn next_chunk(&mut self) -> Result<Option<Bytes>, ReplicaError> {
        let Some(first) = self.next else {
            self.next = Some(1);
            return Ok(Some(chunk::encode_header(&Header {
                page_size: self.page_size,
                pages: self.pages,
                checksum: self.checksum,
                table_bytes: 0,
                mode: self.time.clone(),
            })));
        };
        let mut pages = self.from(first).take(chunk::pages_max(self.page_size));
        let Some(first) = pages.next() else {
            return Ok(None);
        };
        let (mut out, mut image): (BytesMut, _) = (chunk::begin_pages(), self.blank());
        self.read(first, &mut image)?;
        let base = self.base_with(first, &image);
        let (mut page, mut count) = (first, 0);
        // A chunk has either images or a range of unchanged pages, which excludes the lock page.
        loop {
            if base.is_none() {
                out.put_u32_le(page.get());
                out.put_slice(&image);
            }
            count += 1;
            self.next = Some(page.get() + 1);
            let follows = |next: &PageNumber| base.is_none() || next.get() == page.get() + 1;
            let Some(next) = pages.next().filter(follows) else {
                break;
            };
            self.read(next, &mut image)?;
            if self.base_with(next, &image) != base {
                break;
            }
            page = next;
        }
        Ok(Some(match base {
            Some(base) => chunk::encode_unchanged(base, first, count),
            None => chunk::compress(out),
        }))
    }

    /// Restarts from the first chunk.
    pub fn rewind(&mut self) {
        self.next = None;
    }
}
