//! Bytes that are in memory or in a file, and a cursor that reads them through a small window.

use crate::codec::{Decoded, Decoder, malformed};
use bytes::Bytes;
use sqlrep_disk::{Disk, DiskError, OpenMode};
use std::sync::{Arc, Weak};

/// Size of a read that continues the previous read.
const SEQUENTIAL_BYTES: usize = 32 << 10;

/// Size of a read after a seek.
const RANDOM_BYTES: usize = 4 << 10;

/// Immutable bytes in memory or in a file.
///
/// The file is opened for each read, so a slow consumer holds neither a descriptor nor the disk
/// space of expired events. Its next read fails instead.
#[derive(Clone, Debug)]
pub struct Extent(Source);

#[derive(Clone, Debug)]
enum Source {
    Memory(Bytes),
    File(Arc<FileRange>),
}

#[derive(Debug)]
struct FileRange {
    disk: Weak<dyn Disk>,
    path: String,
    offset: u64,
    size: usize,
}

impl Extent {
    pub(crate) const fn in_memory(bytes: Bytes) -> Self {
        Self(Source::Memory(bytes))
    }

    pub(crate) fn in_file(disk: &Arc<dyn Disk>, path: String, offset: u64, size: usize) -> Self {
        Self(Source::File(Arc::new(FileRange {
            disk: Arc::downgrade(disk),
            path,
            offset,
            size,
        })))
    }

    /// Returns the number of bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        match &self.0 {
            Source::Memory(bytes) => bytes.len(),
            Source::File(range) => range.size,
        }
    }

    /// Returns whether the bytes can be read without accessing the disk.
    #[must_use]
    pub const fn is_in_memory(&self) -> bool {
        matches!(self.0, Source::Memory(_))
    }

    /// Returns the `count` bytes at `at`, or fewer at the end.
    ///
    /// # Errors
    ///
    /// Fails if the file can't be read, for example because its events have expired.
    pub fn read(&self, at: usize, count: usize) -> Result<Bytes, DiskError> {
        let at = at.min(self.size());
        let count = count.min(self.size() - at);
        let range = match &self.0 {
            Source::Memory(bytes) => return Ok(bytes.slice(at..at + count)),
            Source::File(range) => range,
        };
        let disk = range.disk.upgrade().ok_or_else(|| DiskError::NotFound {
            path: range.path.clone(),
        })?;
        let mut bytes = vec![0; count];
        let file = disk.open(&range.path, OpenMode::Existing)?;
        file.read_exact_at(range.offset + at as u64, &mut bytes)?;
        Ok(bytes.into())
    }
}

/// A cursor in an extent.
#[derive(Clone)]
pub(super) struct Input {
    extent: Extent,
    size: usize,
    /// The offset of the next byte. It never exceeds `size`.
    pub(super) at: usize,
    window: Bytes,
    window_at: usize,
    /// The window before the last seek, and its offset. The two images of a renumbered row are far
    /// apart, so reads alternate between two places.
    previous: (Bytes, usize),
}

impl Input {
    pub(super) fn new(extent: Extent) -> Self {
        Self {
            size: extent.size(),
            extent,
            at: 0,
            window: Bytes::new(),
            window_at: 0,
            previous: Default::default(),
        }
    }

    /// Returns at least the next `count` bytes, or all remaining bytes.
    #[inline]
    pub(super) fn peek(&mut self, count: usize) -> Decoded<&[u8]> {
        let count = count.min(self.size - self.at);
        if !self.has(count) {
            self.move_window(count)?;
        }
        Ok(&self.window[self.at - self.window_at..])
    }

    const fn has(&self, count: usize) -> bool {
        self.window_at <= self.at && self.at + count <= self.window_at + self.window.len()
    }

    /// Returns whether the cursor is in the window, or close to it.
    const fn is_near(&self) -> bool {
        let end = self.window_at + self.window.len();
        self.window_at < self.at + RANDOM_BYTES && self.at < end + RANDOM_BYTES
    }

    fn move_window(&mut self, count: usize) -> Decoded<()> {
        if !self.is_near() {
            std::mem::swap(&mut self.window, &mut self.previous.0);
            std::mem::swap(&mut self.window_at, &mut self.previous.1);
        }
        if !self.has(count) {
            let ahead = match self.is_near() && self.window_at <= self.at {
                true => SEQUENTIAL_BYTES,
                false => RANDOM_BYTES,
            };
            self.window = self.extent.read(self.at, count.max(ahead))?;
            self.window_at = self.at;
        }
        Ok(())
    }

    /// Decodes the next element. Its size is unknown, so the window grows until the element fits.
    #[inline]
    pub(super) fn parse<T>(
        &mut self,
        decode: impl Fn(&mut Decoder<'_>) -> Decoded<T>,
    ) -> Decoded<T> {
        let (left, mut count) = (self.size - self.at, 32);
        loop {
            let mut decoder = Decoder(self.peek(count)?);
            let available = decoder.0.len();
            match decode(&mut decoder) {
                Ok(element) => {
                    self.at += available - decoder.0.len();
                    return Ok(element);
                }
                Err(error) if available == left => return Err(error),
                Err(_) => count = 2 * available,
            }
        }
    }

    pub(super) fn byte(&mut self) -> Decoded<u8> {
        self.parse(|input| input.byte())
    }

    pub(super) fn unsigned(&mut self) -> Decoded<u64> {
        self.parse(|input| input.unsigned())
    }

    /// Reads the length of something whose elements take at least one byte each.
    pub(super) fn length(&mut self) -> Decoded<usize> {
        let length = usize::try_from(self.unsigned()?).ok();
        let length = length.filter(|length| *length <= self.size - self.at);
        length.ok_or_else(|| malformed("a length is out of range"))
    }

    /// Reads the length of a byte string, and returns the offset of the string's end.
    pub(super) fn string_end(&mut self) -> Decoded<usize> {
        let length = self.length()?;
        Ok(self.at + length)
    }
}
