//! Encodes an LTX file, one page at a time.

use crate::checksum::Hasher;
use crate::error::{LtxError, invalid};
use crate::header::Header;
use crate::index::put_leb128;
use crate::{BLOCK, FRAME_HEADER_BYTES, HEADER_BYTES, is_lock_page};
use std::io::{Read, Seek, SeekFrom, Write};
use tempfile::SpooledTempFile;

/// Maximum size of the page index in memory, enough for about half a million pages. A larger index
/// spills to an anonymous temporary file.
const INDEX_MEMORY_BYTES: usize = 4 << 20;

/// A streaming encoder for an LTX file. The file is valid only after [`finish`](Self::finish).
pub struct Encoder<W> {
    to: W,
    header: Header,
    hasher: Hasher,
    offset: u64,
    /// Number of the last page that was encoded.
    last: u32,
    index: SpooledTempFile,
    index_bytes: u64,
    /// Buffer for the encoded frame, reused for each page.
    frame: Vec<u8>,
    entry: Vec<u8>,
}

impl<W: Write> Encoder<W> {
    /// Writes the header.
    ///
    /// # Errors
    ///
    /// Fails if the header is invalid or can't be written.
    pub fn new(to: W, header: &Header) -> Result<Self, LtxError> {
        if header.tracked {
            return Err(invalid(
                "writing files with a database checksum is not supported",
            ));
        }
        header.check()?;
        let compressed_max = lz4_flex::block::get_maximum_output_size(header.page_size.length());
        let mut encoder = Self {
            to,
            header: *header,
            hasher: Hasher::new(),
            offset: 0,
            last: 0,
            index: SpooledTempFile::new(INDEX_MEMORY_BYTES),
            index_bytes: 0,
            frame: vec![0; FRAME_HEADER_BYTES + 4 + compressed_max],
            entry: Vec::new(),
        };
        encoder.put(&header.encode())?;
        Ok(encoder)
    }

    /// Appends a page. Pages must be in ascending order and must not include the [lock
    /// page](is_lock_page).
    ///
    /// # Errors
    ///
    /// Fails if the page's number or size is invalid, or if writing fails.
    pub fn page(&mut self, page: u32, bytes: &[u8]) -> Result<(), LtxError> {
        check_page(&self.header, self.last, page)?;
        if bytes.len() != self.header.page_size.length() {
            return Err(invalid(format!(
                "invalid size of page {page}: {} bytes",
                bytes.len()
            )));
        }
        let (frame_header, block) = self.frame.split_at_mut(FRAME_HEADER_BYTES + 4);
        let compressed =
            lz4_flex::block::compress_into(bytes, block).map_err(|error| LtxError::Packed {
                page,
                why: error.to_string(),
            })?;
        let length =
            u32::try_from(compressed).map_err(|_| invalid("the compressed page is too large"))?;
        frame_header[..4].copy_from_slice(&page.to_be_bytes());
        frame_header[4..6].copy_from_slice(&BLOCK.to_be_bytes());
        frame_header[6..].copy_from_slice(&length.to_be_bytes());
        self.hasher.add(frame_header);
        self.hasher.add(bytes);
        let frame = &self.frame[..FRAME_HEADER_BYTES + 4 + compressed];
        self.to.write_all(frame)?;
        let frame_bytes = frame.len() as u64;
        self.add_index_entry(page, frame_bytes)?;
        self.offset += frame_bytes;
        self.last = page;
        Ok(())
    }

    /// Adds an entry for a page to the page index.
    fn add_index_entry(&mut self, page: u32, frame_bytes: u64) -> Result<(), LtxError> {
        self.entry.clear();
        for number in [u64::from(page), self.offset, frame_bytes] {
            put_leb128(number, &mut self.entry);
        }
        self.index.write_all(&self.entry)?;
        self.index_bytes += self.entry.len() as u64;
        Ok(())
    }

    /// Writes the page index and the trailer, and returns the underlying writer. The caller is
    /// responsible for syncing the file.
    ///
    /// # Errors
    ///
    /// Fails if the file starts at transaction 1 but doesn't contain every page, or if writing
    /// fails.
    pub fn finish(mut self) -> Result<W, LtxError> {
        check_end(&self.header, self.last)?;
        self.put(&[0; FRAME_HEADER_BYTES])?;
        self.index.seek(SeekFrom::Start(0))?;
        let mut chunk = vec![0; 64 << 10];
        loop {
            match self.index.read(&mut chunk)? {
                0 => break,
                read => self.put(&chunk[..read])?,
            }
        }
        self.put(&[0])?;
        self.put(&(self.index_bytes + 1).to_be_bytes())?;
        // Zero means that the file has no database checksum.
        self.put(&0u64.to_be_bytes())?;
        self.to.write_all(&self.hasher.sum().to_be_bytes())?;
        self.to.flush()?;
        Ok(self.to)
    }

    fn put(&mut self, bytes: &[u8]) -> Result<(), LtxError> {
        self.hasher.add(bytes);
        self.to.write_all(bytes)?;
        self.offset += bytes.len() as u64;
        Ok(())
    }
}

const _: () = assert!(HEADER_BYTES == 100);

/// Verifies that `page` may follow page `last` in a file.
pub(crate) fn check_page(header: &Header, last: u32, page: u32) -> Result<(), LtxError> {
    if page <= last {
        return Err(invalid(format!(
            "pages are out of order: page {page} follows page {last}"
        )));
    }
    if page > header.pages {
        let pages = header.pages;
        return Err(invalid(format!(
            "page {page} is beyond the end of the database, which has {pages} pages"
        )));
    }
    if is_lock_page(page, header.page_size) {
        return Err(invalid(format!(
            "page {page} is the lock page, which SQLite never writes"
        )));
    }
    if header.is_whole() && page != next_page(header, last) {
        let missing = next_page(header, last);
        return Err(invalid(format!(
            "page {missing} of the database is missing"
        )));
    }
    Ok(())
}

/// Verifies that a file may end after page `last`.
pub(crate) fn check_end(header: &Header, last: u32) -> Result<(), LtxError> {
    let next = next_page(header, last);
    if header.is_whole() && next <= header.pages {
        return Err(invalid(format!("page {next} of the database is missing")));
    }
    Ok(())
}

/// Returns the page number after `page`, skipping the lock page.
fn next_page(header: &Header, page: u32) -> u32 {
    let next = page.saturating_add(1);
    if is_lock_page(next, header.page_size) {
        next.saturating_add(1)
    } else {
        next
    }
}
