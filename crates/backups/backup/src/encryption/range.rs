//! Decrypts a byte range of a file from parts of that file.
//!
//! An encrypted file consists of a header of variable length, and of chunks that can be decrypted
//! by themselves. The stored range is wide enough for any header, so that the header and the chunks
//! can be requested at the same time.

use super::{BackupKey, HEADER_BYTES_MAX, damage_error, is_encrypted, plaintext_error};
use crate::error::BackupError;
use age::Decryptor;
use bytes::Bytes;
use std::io::{self, BufRead, Read, Seek, SeekFrom};
use std::ops::Range;

/// Size of a chunk before and after encryption.
const CHUNK_BYTES: u64 = 64 << 10;
const STORED_CHUNK_BYTES: u64 = CHUNK_BYTES + TAG_BYTES;
const TAG_BYTES: u64 = 16;

/// Returns the range of a file of `stored_bytes` that is needed to decrypt `range`.
pub(super) fn stored_range(range: &Range<u64>, stored_bytes: u64) -> Range<u64> {
    let start = (range.start / CHUNK_BYTES).saturating_mul(STORED_CHUNK_BYTES);
    let end = range.end.div_ceil(CHUNK_BYTES);
    let end = end.saturating_mul(STORED_CHUNK_BYTES);
    let end = end.saturating_add(HEADER_BYTES_MAX as u64);
    start.min(stored_bytes)..end.min(stored_bytes)
}

/// The downloaded parts of an encrypted file. Reading any other part yields nothing.
pub(super) struct Parts {
    /// Size of the whole file.
    pub(super) stored_bytes: u64,
    /// The start of the file.
    pub(super) head: Bytes,
    pub(super) body: Bytes,
    /// Offset of `body` in the file.
    pub(super) body_at: u64,
}

impl Parts {
    /// Returns the size of the decrypted file, and the part of `range` that lies within it.
    pub(super) fn decrypt(
        &self,
        key: &BackupKey,
        file: &str,
        range: &Range<u64>,
    ) -> Result<(u64, Bytes), BackupError> {
        if self.head.starts_with(b"LTX1") {
            return Err(plaintext_error(&file));
        }
        if !is_encrypted(&self.head) {
            return Err(damage_error(&file, "it has no age header"));
        }
        let mut plain = key.decrypt(&file, Cursor { parts: self, at: 0 })?;
        let total = self.content_bytes();
        let total = total.ok_or_else(|| damage_error(&file, "it is truncated"))?;
        let length = usize::try_from(range.end.min(total).saturating_sub(range.start));
        let mut bytes = vec![0; length.map_err(|error| damage_error(&file, error))?];
        let mut read = || {
            if bytes.is_empty() {
                return Ok(());
            }
            // A seek to the start of a chunk would make age read the last chunk of the file,
            // unless the chunk is loaded already.
            plain.seek(SeekFrom::Start(range.start | 1))?;
            plain.seek(SeekFrom::Start(range.start))?;
            plain.read_exact(&mut bytes)
        };
        read().map_err(|error| damage_error(&file, error))?;
        Ok((total, bytes.into()))
    }

    fn content_bytes(&self) -> Option<u64> {
        let mut rest = &self.head[..];
        Decryptor::new_buffered(&mut rest).ok()?;
        let header = (self.head.len() - rest.len()) as u64;
        let chunks = self.stored_bytes.checked_sub(header)?;
        chunks.checked_sub(chunks.div_ceil(STORED_CHUNK_BYTES) * TAG_BYTES)
    }
}

struct Cursor<'a> {
    parts: &'a Parts,
    at: u64,
}

impl BufRead for Cursor<'_> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        let (part, at) = match self.at.checked_sub(self.parts.body_at) {
            Some(at) => (&self.parts.body, at),
            None => (&self.parts.head, self.at),
        };
        let at = usize::try_from(at).unwrap_or(usize::MAX);
        Ok(part.get(at..).unwrap_or_default())
    }

    fn consume(&mut self, bytes: usize) {
        self.at += bytes as u64;
    }
}

impl Read for Cursor<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let read = self.fill_buf()?.read(into)?;
        self.consume(read);
        Ok(read)
    }
}

impl Seek for Cursor<'_> {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let at = match to {
            SeekFrom::Start(at) => Some(at),
            SeekFrom::Current(by) => self.at.checked_add_signed(by),
            SeekFrom::End(by) => self.parts.stored_bytes.checked_add_signed(by),
        };
        self.at = at.ok_or(io::ErrorKind::InvalidInput)?;
        Ok(self.at)
    }
}
