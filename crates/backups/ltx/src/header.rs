//! The 100-byte header of an LTX file, and its validation.

use crate::checksum::FLAG;
use crate::error::{LtxError, invalid};
use crate::txid::Txid;

/// Length of a file's header, in bytes.
pub const HEADER_BYTES: usize = 100;

const MAGIC: &[u8; 4] = b"LTX1";

/// Header flag that marks a file without a database checksum.
const UNTRACKED: u32 = 2;

/// A database page size: a power of two from 512 to 65536.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PageSize(u32);

impl PageSize {
    /// Validates a page size.
    ///
    /// # Errors
    ///
    /// Fails if SQLite doesn't support this page size.
    pub fn new(bytes: u32) -> Result<Self, LtxError> {
        if sqlrep_file_format::page::is_page_size(bytes) {
            Ok(Self(bytes))
        } else {
            Err(invalid(format!(
                "invalid page size {bytes}: expected a power of two from 512 to 65536"
            )))
        }
    }

    /// Returns the size in bytes.
    #[must_use]
    pub const fn bytes(self) -> u32 {
        self.0
    }

    /// Returns the size in bytes as a `usize`.
    #[must_use]
    pub const fn length(self) -> usize {
        self.0 as usize
    }
}

/// The range of a write-ahead log from which a file was created. All fields are zero if there was
/// no WAL.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Wal {
    /// Byte offset at which the range starts.
    pub offset: u64,
    /// Length of the range in bytes.
    pub bytes: u64,
    /// The salts of the WAL frames in the range.
    pub salts: (u32, u32),
}

impl Wal {
    /// Returns the byte offset at which the range ends.
    #[must_use]
    pub const fn end(self) -> u64 {
        self.offset.saturating_add(self.bytes)
    }
}

/// The header of an LTX file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// The page size of the database.
    pub page_size: PageSize,
    /// Number of pages in the database after the last transaction.
    pub pages: u32,
    /// The first transaction in the file.
    pub min: Txid,
    /// The last transaction in the file.
    pub max: Txid,
    /// Time of the last transaction, in milliseconds since 1970.
    pub unix_ms: i64,
    /// Checksum of the database before the first transaction, or zero if none is recorded.
    pub checksum_before: u64,
    /// The WAL range from which the pages were read.
    pub wal: Wal,
    /// The id of the writer, or zero if unspecified.
    pub node: u64,
    /// Bytes for the writer's own use. Other tools ignore them, and drop them when they merge
    /// files.
    pub reserved: [u8; 20],
    /// Whether the file records a database checksum. This crate never writes such files, because
    /// Litestream rejects them.
    pub tracked: bool,
}

impl Header {
    /// Creates a header with the required fields. All optional fields are zero.
    #[must_use]
    pub const fn new(page_size: PageSize, pages: u32, min: Txid, max: Txid, unix_ms: i64) -> Self {
        Self {
            page_size,
            pages,
            min,
            max,
            unix_ms,
            checksum_before: 0,
            wal: Wal {
                offset: 0,
                bytes: 0,
                salts: (0, 0),
            },
            node: 0,
            reserved: [0; 20],
            tracked: false,
        }
    }

    /// Returns whether the file starts at transaction 1, and so must contain every page of the
    /// database.
    #[must_use]
    pub fn is_whole(&self) -> bool {
        self.min == Txid(1)
    }

    /// Decodes the first bytes of a file.
    ///
    /// # Errors
    ///
    /// Fails if the bytes are not a valid header.
    pub fn decode(bytes: &[u8; HEADER_BYTES]) -> Result<Self, LtxError> {
        let u32_at = |at: usize| u32::from_be_bytes(array(&bytes[at..]));
        let u64_at = |at: usize| u64::from_be_bytes(array(&bytes[at..]));
        if bytes[..4] != MAGIC[..] {
            return Err(LtxError::Magic);
        }
        let flags = u32_at(4);
        if flags & !UNTRACKED != 0 {
            return Err(invalid(format!("unknown header flags {flags:#x}")));
        }
        let header = Self {
            page_size: PageSize::new(u32_at(8))?,
            pages: u32_at(12),
            min: Txid(u64_at(16)),
            max: Txid(u64_at(24)),
            unix_ms: i64::from_be_bytes(array(&bytes[32..])),
            checksum_before: u64_at(40),
            wal: Wal {
                offset: u64_at(48),
                bytes: u64_at(56),
                salts: (u32_at(64), u32_at(68)),
            },
            node: u64_at(72),
            reserved: array(&bytes[80..]),
            tracked: flags & UNTRACKED == 0,
        };
        header.check()?;
        Ok(header)
    }

    pub(crate) fn encode(&self) -> [u8; HEADER_BYTES] {
        let flags = if self.tracked { 0 } else { UNTRACKED };
        let mut bytes = [0; HEADER_BYTES];
        let mut rest = &mut bytes[..];
        for field in [
            &MAGIC[..],
            &flags.to_be_bytes(),
            &self.page_size.bytes().to_be_bytes(),
            &self.pages.to_be_bytes(),
            &self.min.0.to_be_bytes(),
            &self.max.0.to_be_bytes(),
            &self.unix_ms.to_be_bytes(),
            &self.checksum_before.to_be_bytes(),
            &self.wal.offset.to_be_bytes(),
            &self.wal.bytes.to_be_bytes(),
            &self.wal.salts.0.to_be_bytes(),
            &self.wal.salts.1.to_be_bytes(),
            &self.node.to_be_bytes(),
            &self.reserved,
        ] {
            let (target, remainder) = rest.split_at_mut(field.len());
            target.copy_from_slice(field);
            rest = remainder;
        }
        bytes
    }

    /// Validates the header's fields.
    pub(crate) fn check(&self) -> Result<(), LtxError> {
        if self.min.0 == 0 {
            return Err(invalid("invalid header: the first transaction is 0"));
        }
        if self.max < self.min {
            let (min, max) = (self.min, self.max);
            return Err(invalid(format!(
                "invalid header: the last transaction {max} precedes the first transaction {min}"
            )));
        }
        if !self.tracked && self.pages == 0 {
            return Err(invalid("invalid header: the database has no pages"));
        }
        self.check_checksum()?;
        self.check_wal()
    }

    fn check_checksum(&self) -> Result<(), LtxError> {
        let needed = self.tracked && !self.is_whole();
        match self.checksum_before {
            0 if needed => Err(invalid(
                "invalid header: the checksum of the previous database state is missing",
            )),
            0 => Ok(()),
            _ if !needed => Err(invalid(
                "invalid header: this file must not have a checksum of the previous database \
                 state",
            )),
            sum if sum & FLAG == 0 => Err(invalid(
                "invalid header: the checksum of the previous database state is malformed",
            )),
            _ => Ok(()),
        }
    }

    fn check_wal(&self) -> Result<(), LtxError> {
        let Wal {
            offset,
            bytes,
            salts,
        } = self.wal;
        if offset > i64::MAX.cast_unsigned() || bytes > i64::MAX.cast_unsigned() {
            return Err(invalid(
                "invalid header: the WAL offset or size is negative",
            ));
        }
        if offset == 0 && (bytes != 0 || salts != (0, 0)) {
            return Err(invalid(
                "invalid header: the WAL size or salts are set, but the WAL offset is not",
            ));
        }
        Ok(())
    }
}

/// Copies the first `N` bytes of `bytes`, which must be at least that long.
pub(crate) fn array<const N: usize>(bytes: &[u8]) -> [u8; N] {
    let mut array = [0; N];
    array.copy_from_slice(&bytes[..N]);
    array
}
