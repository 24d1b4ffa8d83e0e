//! Decodes and validates an LTX file, one page at a time.

use crate::checksum::{FLAG, Hasher, empty_database, page_checksum, with_page};
use crate::encode::{check_end, check_page};
use crate::error::{LtxError, invalid};
use crate::header::{Header, array};
use crate::index::{decompress, leb128};
use crate::{BLOCK, FRAME_HEADER_BYTES, HEADER_BYTES, TRAILER_BYTES};
use lz4_flex::frame::{Error as FrameError, FrameDecoder};
use std::io::{ErrorKind, Read};

/// A streaming decoder for an LTX file. It makes many small reads, so `R` should be buffered.
pub struct Decoder<R> {
    from: R,
    header: Header,
    hasher: Hasher,
    /// Number of the last page that was decoded.
    last: u32,
    /// Running checksum of the pages, for files that record a database checksum.
    database: u64,
    ended: bool,
    /// Buffer for the compressed page, reused for each page.
    block: Vec<u8>,
}

impl<R: Read> Decoder<R> {
    /// Reads and validates the header.
    ///
    /// # Errors
    ///
    /// Fails if the header is invalid or can't be read.
    pub fn new(mut from: R) -> Result<Self, LtxError> {
        let mut bytes = [0; HEADER_BYTES];
        fill(&mut from, &mut bytes, "header")?;
        let mut hasher = Hasher::new();
        hasher.add(&bytes);
        Ok(Self {
            from,
            header: Header::decode(&bytes)?,
            hasher,
            last: 0,
            database: empty_database(),
            ended: false,
            block: Vec::new(),
        })
    }

    /// Returns the header of the file.
    pub fn header(&self) -> &Header {
        &self.header
    }

    /// Reads the next page into `page`, which must be one page long, and returns the page's number.
    /// Returns `None` at the end of the file, after the whole file has been verified.
    ///
    /// # Errors
    ///
    /// Fails if the file is damaged, violates the format, or can't be read. Pages that were
    /// returned earlier may then be wrong too.
    pub fn page(&mut self, page: &mut [u8]) -> Result<Option<u32>, LtxError> {
        if self.ended {
            return Ok(None);
        }
        if page.len() != self.header.page_size.length() {
            return Err(invalid(format!(
                "the file's page size doesn't match the buffer of {} bytes",
                page.len()
            )));
        }
        let mut frame_header = [0; FRAME_HEADER_BYTES];
        self.take(&mut frame_header, "pages")?;
        let number = u32::from_be_bytes(array(&frame_header));
        let flags = u16::from_be_bytes(array(&frame_header[4..]));
        if number == 0 && flags == 0 {
            self.end()?;
            self.ended = true;
            return Ok(None);
        }
        check_page(&self.header, self.last, number)?;
        match flags {
            BLOCK => self.read_block(number, page)?,
            0 => self.read_frame(number, page)?,
            _ => {
                return Err(invalid(format!(
                    "unknown flags {flags:#x} on page {number}"
                )));
            }
        }
        self.hasher.add(page);
        if self.header.tracked && self.header.is_whole() {
            self.database = with_page(self.database, page_checksum(number, page));
        }
        self.last = number;
        Ok(Some(number))
    }

    fn read_block(&mut self, number: u32, page: &mut [u8]) -> Result<(), LtxError> {
        let mut length = [0; 4];
        self.take(&mut length, "pages")?;
        let length = u32::from_be_bytes(length) as usize;
        // Another compressor may be less efficient than ours, but never doubles the size.
        if length > 2 * page.len() {
            return Err(invalid(format!(
                "invalid compressed size of page {number}: {length} bytes"
            )));
        }
        self.block.resize(length, 0);
        fill(&mut self.from, &mut self.block, "pages")?;
        decompress(number, &self.block, page)
    }

    /// Reads a page in the older format: an LZ4 frame, which has an end mark instead of a length.
    fn read_frame(&mut self, number: u32, page: &mut [u8]) -> Result<(), LtxError> {
        let mut frame = FrameDecoder::new(&mut self.from);
        let read = frame.read_exact(page).and_then(|()| frame.read(&mut [0]));
        match read {
            Ok(0) => Ok(()),
            Ok(_) => Err(LtxError::Packed {
                page: number,
                why: "the decompressed data is longer than a page".to_owned(),
            }),
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => {
                Err(LtxError::Short { part: "pages" })
            }
            Err(error)
                if error
                    .get_ref()
                    .is_some_and(|inner| inner.is::<FrameError>()) =>
            {
                Err(LtxError::Packed {
                    page: number,
                    why: error.to_string(),
                })
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Reads and verifies everything after the pages: the page index and the trailer.
    fn end(&mut self) -> Result<(), LtxError> {
        check_end(&self.header, self.last)?;
        self.skip_index()?;
        let mut trailer = [0; TRAILER_BYTES];
        fill(&mut self.from, &mut trailer, "trailer")?;
        self.hasher.add(&trailer[..8]);
        let (found, expected) = (self.hasher.sum(), u64::from_be_bytes(array(&trailer[8..])));
        if found != expected {
            return Err(LtxError::Checksum { found, expected });
        }
        self.check_database(u64::from_be_bytes(array(&trailer)))?;
        if self.from.read(&mut [0])? != 0 {
            return Err(invalid("unexpected data after the end of the file"));
        }
        Ok(())
    }

    /// Skips the page index, checking only its structure. Sequential decoding doesn't use it.
    fn skip_index(&mut self) -> Result<(), LtxError> {
        let mut bytes = 0u64;
        let mut failed = None;
        let (from, hasher) = (&mut self.from, &mut self.hasher);
        let mut next = || {
            let mut byte = [0];
            let read = fill(from, &mut byte, "page index");
            hasher.add(&byte);
            bytes += 1;
            read.map_err(|error| failed = Some(error))
                .ok()
                .map(|()| byte[0])
        };
        let mut entries = || -> Result<(), LtxError> {
            while leb128(&mut next)? != 0 {
                leb128(&mut next)?;
                leb128(&mut next)?;
            }
            Ok(())
        };
        let read = entries();
        if let Some(error) = failed {
            return Err(error);
        }
        read?;
        let mut length = [0; 8];
        self.take(&mut length, "page index")?;
        if u64::from_be_bytes(length) != bytes {
            return Err(invalid("the page index doesn't match its recorded length"));
        }
        Ok(())
    }

    /// Validates `sum`, the trailer's checksum of the database after the last transaction.
    fn check_database(&self, sum: u64) -> Result<(), LtxError> {
        let header = &self.header;
        if !header.tracked {
            return match sum {
                0 => Ok(()),
                _ => Err(invalid(
                    "the trailer has a database checksum, but the header's flags don't allow one",
                )),
            };
        }
        if sum & FLAG == 0 {
            return Err(invalid("the trailer is missing the database checksum"));
        }
        let known = header.is_whole() || header.pages == 0;
        if known && sum != self.database {
            return Err(invalid("the pages don't match the database checksum"));
        }
        Ok(())
    }

    /// Reads bytes and adds them to the file checksum unchanged.
    fn take(&mut self, into: &mut [u8], part: &'static str) -> Result<(), LtxError> {
        fill(&mut self.from, into, part)?;
        self.hasher.add(into);
        Ok(())
    }
}

fn fill(from: &mut impl Read, into: &mut [u8], part: &'static str) -> Result<(), LtxError> {
    from.read_exact(into).map_err(|error| match error.kind() {
        ErrorKind::UnexpectedEof => LtxError::Short { part },
        _ => error.into(),
    })
}
