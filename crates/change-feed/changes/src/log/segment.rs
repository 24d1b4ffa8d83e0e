//! The format of a segment file: a header, and then one frame for each entry with events.
//!
//! A frame covers the log indexes after the previous frame up to its own index. A frame without a
//! body only extends the coverage. Every valid prefix of a segment is therefore a valid segment.
//!
//! ```text
//! offset  size  field of a frame, little-endian
//!      0     8  length n of the body; 0 if the entry has no events
//!      8     8  log index, which is greater than that of the previous frame
//!     16     4  crc32 of the segment's number (8 bytes), the 16 bytes above, and the body
//!     20     n  body: time in Unix milliseconds (8 bytes), database tag, events (see codec)
//! ```
//!
//! The database tag is empty for the default database, and otherwise the byte 128 and the ID in 8
//! bytes. The header is a record (see `record`).

use super::{DIRECTORY, record};
use crate::encoded::{EncodedEntry, Extent, database_tag, take_database_tag};
use crate::{ChangesError, EntryChanges, Item};
use bytes::{Buf, BufMut, Bytes};
use sqlrep_disk::{Disk, DiskError, File};
use std::sync::Arc;

const MAGIC: [u8; 8] = *b"SQLRCSEG";
pub(super) const HEADER_BYTES: u64 = 40;
const FRAME_HEADER_BYTES: u64 = 20;

/// Minimum size of a read, and the distance between the places at which a read can begin.
pub(super) const BLOCK_BYTES: u64 = 64 << 10;

/// Size above which a frame is *large*. A large frame is neither copied nor kept in memory.
pub(super) const LARGE_BYTES: u64 = 256 << 10;

/// Size of the timestamp and the tag of a database, with which a frame's body begins.
const PREFIX_BYTES_MAX: u64 = 17;

pub(super) fn path(number: u64) -> String {
    format!("{DIRECTORY}/{number:016x}.seg")
}

/// Returns the number of the segment with the file name `name`, if it is a segment.
pub(super) fn parse_name(name: &str) -> Option<u64> {
    let number = u64::from_str_radix(name.strip_suffix(".seg")?, 16).ok()?;
    (path(number) == format!("{DIRECTORY}/{name}")).then_some(number)
}

pub(super) struct Header {
    pub(super) number: u64,
    /// The index after which the segment's coverage begins.
    pub(super) after: u64,
    /// The expiry floor when the segment was created. Recording it here spares the apply thread a
    /// sync of the manifest when it deletes segments.
    pub(super) floor: u64,
}

impl Header {
    pub(super) fn encode(&self) -> Vec<u8> {
        record::encode(MAGIC, &[self.number, self.after, self.floor])
    }

    /// Reads the header of `file`. Returns `None` if the header is torn or corrupt.
    pub(super) fn read(file: &dyn File) -> Result<Option<Self>, DiskError> {
        let mut bytes = [0; 40];
        let length = file.read_at(0, &mut bytes)?;
        let numbers = record::decode(MAGIC, &bytes[..length]);
        let numbers = numbers.and_then(|mut input| record::take(&mut input));
        Ok(numbers.map(|[number, after, floor]| Self {
            number,
            after,
            floor,
        }))
    }
}

/// A boundary between frames. The frames before `offset` cover the log up to `index`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Place {
    pub(super) offset: u64,
    pub(super) index: u64,
}

/// An entry in its stored form.
#[derive(Clone)]
pub(super) struct Frame {
    pub(super) index: u64,
    pub(super) body: Bytes,
}

impl Frame {
    /// Returns a frame that only extends the coverage.
    pub(super) const fn empty(index: u64) -> Self {
        let body = Bytes::new();
        Self { index, body }
    }

    /// Returns the frame of an entry, or `None` if the entry has no events. The events are copied,
    /// because they may be slices of a much larger log entry.
    pub(super) fn of(database: u64, changes: &EntryChanges) -> Option<Self> {
        if changes.items.is_empty() {
            return None;
        }
        let size = |item: &Item| match item {
            Item::Transaction(bytes) => bytes.len() + 6,
            Item::Replaced | Item::Gap(_) => 2,
        };
        let mut body = Vec::with_capacity(21 + changes.items.iter().map(size).sum::<usize>());
        body.put_u64_le(changes.timestamp_millis);
        body.extend(database_tag(database));
        Item::encode_all(&changes.items, &mut body);
        Some(Self {
            index: changes.index,
            body: body.into(),
        })
    }

    pub(super) const fn has_events(&self) -> bool {
        !self.body.is_empty()
    }

    /// Returns the number of bytes that the frame takes in a file.
    pub(super) const fn size(&self) -> u64 {
        FRAME_HEADER_BYTES + self.body.len() as u64
    }

    pub(super) fn entry(&self) -> Result<EncodedEntry, ChangesError> {
        let mut body = self.body.clone();
        let timestamp = body.try_get_u64_le();
        let timestamp_millis = timestamp.map_err(|error| ChangesError::Malformed {
            what: error.to_string(),
        })?;
        let database = take_database_tag(&mut body);
        let items = Extent::in_memory(body);
        Ok(EncodedEntry::new(
            database,
            self.index,
            timestamp_millis,
            items,
        ))
    }

    /// Appends the bytes that precede the body in the segment `number`.
    pub(super) fn write_header(&self, number: u64, out: &mut Vec<u8>) {
        let length = self.body.len() as u64;
        let mut checksum = begin_checksum(number, length, self.index);
        checksum.update(&self.body);
        out.put_u64_le(length);
        out.put_u64_le(self.index);
        out.put_u32_le(checksum.finalize());
    }
}

/// The checksum includes the segment's number, so that a frame is valid only in its own file.
fn begin_checksum(number: u64, length: u64, index: u64) -> crc32fast::Hasher {
    let mut hasher = crc32fast::Hasher::new();
    for field in [number, length, index] {
        hasher.update(&field.to_le_bytes());
    }
    hasher
}

/// A frame in a file, whose checksum has been verified.
pub(super) struct StoredFrame {
    pub(super) index: u64,
    pub(super) size: u64,
    number: u64,
    offset: u64,
    /// The body, or only its start if the frame is large.
    body: Bytes,
}

impl StoredFrame {
    pub(super) const fn has_events(&self) -> bool {
        !self.body.is_empty()
    }

    /// Returns the frame's entry, or `None` if it is malformed. A large entry stays on `disk`.
    pub(super) fn entry(&self, disk: &Arc<dyn Disk>) -> Option<EncodedEntry> {
        let mut body = self.body.clone();
        let timestamp_millis = body.try_get_u64_le().ok()?;
        let database = take_database_tag(&mut body);
        let items = if self.size > LARGE_BYTES {
            let skipped = FRAME_HEADER_BYTES + (self.body.len() - body.len()) as u64;
            let size = usize::try_from(self.size - skipped).ok()?;
            Extent::in_file(disk, path(self.number), self.offset + skipped, size)
        } else {
            Item::decode_all(&body).ok()?;
            Extent::in_memory(body)
        };
        Some(EncodedEntry::new(
            database,
            self.index,
            timestamp_millis,
            items,
        ))
    }
}

/// Reads consecutive frames. It stops at the first frame that is invalid or can't be read.
pub(super) struct Frames<'a> {
    file: &'a dyn File,
    number: u64,
    /// The end of the last frame that was returned.
    pub(super) place: Place,
    length: u64,
    /// The bytes that follow `place`.
    buffer: Bytes,
}

impl<'a> Frames<'a> {
    /// Reads the frames of segment `number` between `place` and the offset `length`.
    pub(super) fn new(file: &'a dyn File, number: u64, place: Place, length: u64) -> Self {
        Self {
            file,
            number,
            place,
            length,
            buffer: Bytes::new(),
        }
    }

    /// Returns the `count` bytes that follow `place`.
    fn peek(&mut self, count: u64) -> Option<Bytes> {
        let left = self.length.checked_sub(self.place.offset)?;
        if count > left {
            return None;
        }
        if count > self.buffer.len() as u64 {
            let mut bytes = vec![0; usize::try_from(count.max(BLOCK_BYTES).min(left)).ok()?];
            let read = self.file.read_at(self.place.offset, &mut bytes);
            let read = read.inspect_err(|error| tracing::warn!(%error, "failed to read changes"));
            bytes.truncate(read.ok()?);
            self.buffer = bytes.into();
        }
        let count = usize::try_from(count).ok()?;
        (count <= self.buffer.len()).then(|| self.buffer.slice(..count))
    }

    /// Adds the bytes from `offset` to `end` to a checksum, one block at a time.
    fn hash(&self, mut offset: u64, end: u64, checksum: &mut crc32fast::Hasher) -> Option<()> {
        let mut block = Vec::new();
        while offset < end {
            block.resize(usize::try_from(BLOCK_BYTES.min(end - offset)).ok()?, 0);
            let read = self.file.read_exact_at(offset, &mut block);
            let read = read.inspect_err(|error| tracing::warn!(%error, "failed to read changes"));
            read.ok()?;
            checksum.update(&block);
            offset += block.len() as u64;
        }
        Some(())
    }

    pub(super) fn next_frame(&mut self) -> Option<StoredFrame> {
        let mut header = self.peek(FRAME_HEADER_BYTES)?;
        let (header_bytes, length) = (header.len(), header.get_u64_le());
        let (index, expected) = (header.get_u64_le(), header.get_u32_le());
        let (offset, size) = (self.place.offset, length.checked_add(FRAME_HEADER_BYTES)?);
        let end = offset.checked_add(size).filter(|end| *end <= self.length)?;
        let kept = match size > LARGE_BYTES {
            true => FRAME_HEADER_BYTES + PREFIX_BYTES_MAX,
            false => size,
        };
        let body = self.peek(kept)?.slice(header_bytes..);
        let mut checksum = begin_checksum(self.number, length, index);
        checksum.update(&body);
        self.hash(offset + kept, end, &mut checksum)?;
        if index <= self.place.index || checksum.finalize() != expected {
            return None;
        }
        let passed = self.buffer.len().min(usize::try_from(size).ok()?);
        self.buffer.advance(passed);
        self.place = Place { offset: end, index };
        Some(StoredFrame {
            index,
            size,
            number: self.number,
            offset,
            body,
        })
    }
}
