//! The LTX file format of Litestream 0.5. A file contains the pages of a SQLite database that a
//! range of transactions changed.
//!
//! ```text
//!   header (100) │ frame for each page, ascending │ 6 zero bytes │ page index │ trailer (16)
//! ```
//!
//! All fixed-size numbers are big-endian. A frame consists of the page number, two bytes of flags,
//! the compressed length and an LZ4 block. Litestream releases before 0.5.16 wrote an LZ4 frame
//! without a length instead; the decoder accepts both forms. The file checksum is a CRC-64/GO-ISO
//! over the whole file, with the pages in uncompressed form.
//!
//! If [`Decoder::page`] reaches the end of a file without an error, the file is complete and valid.
//! Memory use is bounded for any database size: pages are streamed, and a large index spills to a
//! temporary file.
//!
//! ```
//! use sqlrep_ltx::{Decoder, Encoder, Header, PageSize, Txid};
//!
//! let header = Header::new(PageSize::new(512)?, 2, Txid(1), Txid(1), 1_700_000_000_000);
//! let mut encoder = Encoder::new(Vec::new(), &header)?;
//! encoder.page(1, &[1; 512])?;
//! encoder.page(2, &[2; 512])?;
//! let file = encoder.finish()?;
//!
//! let mut decoder = Decoder::new(&file[..])?;
//! let mut page = vec![0; 512];
//! while let Some(number) = decoder.page(&mut page)? {
//!     assert_eq!(usize::from(page[0]), number as usize);
//! }
//! # Ok::<(), sqlrep_ltx::LtxError>(())
//! ```
//!
//! Naming and storing the files is left to the caller.
//!
//! This crate is internal to sqlrep, and any release may change its interface.
#![forbid(unsafe_code)]
#![allow(clippy::missing_errors_doc, reason = "the crate is internal")]

mod checksum;
mod decode;
mod encode;
mod error;
mod header;
mod index;
mod merge;
mod txid;

pub use checksum::{empty_database, page_checksum, with_page};
pub use decode::Decoder;
pub use encode::Encoder;
pub use error::LtxError;
pub use header::HEADER_BYTES;
pub use header::{Header, PageSize, Wal};
pub use index::{Frame, IndexTail, page_index, page_of_frame};
pub use merge::merge;
pub use merge::merge_with_reserved;
pub use txid::Txid;

/// Length of a file's trailer, in bytes.
pub const TRAILER_BYTES: usize = 16;

/// Length of a frame's page number and flags, in bytes.
const FRAME_HEADER_BYTES: usize = 6;

/// Frame flag that indicates a length followed by an LZ4 block.
const BLOCK: u16 = 1;

/// Returns whether `page` is SQLite's lock page. That page is at offset 1 GiB and is never written.
#[must_use]
pub fn is_lock_page(page: u32, size: PageSize) -> bool {
    page == sqlrep_file_format::page::lock_page(size.bytes())
}
