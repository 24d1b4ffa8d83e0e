//! The checkpoint journal. A checkpoint is committed once its journal is complete and synced
//! (safety rule 1: checkpoint journal).
//!
//! Layout of `main.journal`, with all numbers in little-endian order:
//!
//! | offset | size | field |
//! | ---: | ---: | --- |
//! | 0 | 8 | magic `SRJOURNL` |
//! | 8 | 1 | format version: 2 if m is not zero, else 1 |
//! | 9 | 1 | 1 if the old position is an applied entry, else 0 |
//! | 10 | 6 | zero |
//! | 16 | 8 | generation |
//! | 24 | 8 | term of the old position |
//! | 32 | 8 | index of the old position |
//! | 40 | 4 | page size in bytes |
//! | 44 | 4 | number of pages in the journal, k |
//! | 48 | 4 | length of the position record, n |
//! | 52 | 4 | how many of the k pages belong to tenants, m |
//! | 56 | n | the new position record (module `position`) |
//! | 56+n | k * (4 + page size) | page number and image, k times |
//! | end | 8 | xxh3 of all preceding bytes |
//!
//! The pages of tenants are the last ones. The manifest that the new position record refers to says
//! how many of them each tenant has.

use crate::hashed::HashedFile;
use crate::position::Record;
use crate::{PageCount, PageNumber, PageSize, Position, StoreError};
use sqlrep_disk::File;
use std::sync::Arc;
use xxhash_rust::xxh3::Xxh3;

const MAGIC: [u8; 8] = *b"SRJOURNL";
const FORMAT: u8 = 1;
const FORMAT_WITH_TENANTS: u8 = 2;
const HEADER_BYTES: usize = 56;
const HASH_BYTES: usize = 8;

/// Returns the number of bytes that one page occupies in a journal.
pub(crate) fn journal_page_bytes(size: PageSize) -> usize {
    4 + size.bytes() as usize
}

/// Writes a journal sequentially.
pub(crate) struct JournalWriter {
    file: HashedFile,
    /// Offset up to which the journal is synced.
    synced: u64,
}

/// The header of a journal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct JournalHeader {
    pub(crate) from: Option<Position>,
    pub(crate) record: Record,
    pub(crate) pages: u32,
    /// How many of `pages` belong to tenants.
    pub(crate) tenant_pages: u32,
}

impl JournalWriter {
    pub(crate) fn begin(file: Arc<dyn File>, header: &JournalHeader) -> Result<Self, StoreError> {
        let record = header.record.encode();
        let from = header.from.unwrap_or_default();
        let mut out = Vec::with_capacity(HEADER_BYTES + record.len());
        out.extend(MAGIC);
        let format = match header.tenant_pages {
            0 => FORMAT,
            _ => FORMAT_WITH_TENANTS,
        };
        out.extend([format, u8::from(header.from.is_some()), 0, 0, 0, 0, 0, 0]);
        out.extend(header.record.generation.to_le_bytes());
        out.extend(from.term.to_le_bytes());
        out.extend(from.index.to_le_bytes());
        out.extend(header.record.page_size.bytes().to_le_bytes());
        out.extend(header.pages.to_le_bytes());
        out.extend(
            u32::try_from(record.len())
                .expect("a position record fits in its slot")
                .to_le_bytes(),
        );
        out.extend(header.tenant_pages.to_le_bytes());
        out.extend(record);
        let mut file = HashedFile::begin(file);
        file.write(&out)?;
        Ok(Self { file, synced: 0 })
    }

    pub(crate) fn pages(&mut self, pages: &[(PageNumber, crate::Image)]) -> Result<(), StoreError> {
        let mut out = Vec::new();
        for (page, image) in pages {
            out.extend(page.get().to_le_bytes());
            out.extend(image);
        }
        self.file.write(&out)
    }

    /// Returns the number of bytes that the next sync must write, including the trailing hash.
    pub(crate) fn unsynced_bytes(&self) -> usize {
        usize::try_from(self.file.bytes() - self.synced)
            .map_or(usize::MAX, |bytes| bytes + HASH_BYTES)
    }

    /// Syncs everything written so far.
    pub(crate) fn sync(&mut self) -> Result<(), StoreError> {
        self.file.sync()?;
        self.synced = self.file.bytes();
        Ok(())
    }

    /// Appends the hash and syncs the journal, but not its directory. Returns the journal's length
    /// in bytes.
    pub(crate) fn complete(mut self) -> Result<u64, StoreError> {
        let hash = self.file.hash();
        self.file.write(&hash.to_le_bytes())?;
        self.sync()?;
        Ok(self.file.bytes())
    }
}

/// The state in which a journal file was found.
pub(crate) enum JournalStatus {
    /// The journal is complete, so its checkpoint is committed.
    Complete(Box<JournalReader>),
    /// The journal was only partly written before a crash, so its checkpoint was never committed.
    Torn,
    /// The journal belongs to another generation and must be ignored.
    OtherGeneration,
}

pub(crate) struct JournalReader {
    file: Arc<dyn File>,
    pub(crate) header: JournalHeader,
    first_page_at: u64,
}

impl JournalReader {
    /// Validates a journal for the database with the given generation and page size.
    pub(crate) fn find(
        file: Arc<dyn File>,
        generation: u64,
        page_size: PageSize,
        path: &str,
    ) -> Result<JournalStatus, StoreError> {
        let size = file.size()?;
        let mut header = [0; HEADER_BYTES];
        if file.read_at(0, &mut header)? < HEADER_BYTES || header[..8] != MAGIC {
            return Ok(JournalStatus::Torn);
        }
        let long = |at: usize| {
            u64::from_le_bytes(
                header[at..at + 8]
                    .try_into()
                    .expect("the slice has 8 bytes"),
            )
        };
        let short = |at: usize| {
            u32::from_le_bytes(
                header[at..at + 4]
                    .try_into()
                    .expect("the slice has 4 bytes"),
            )
        };
        if long(16) != generation {
            return Ok(JournalStatus::OtherGeneration);
        }
        let (pages, record_bytes) = (short(44), u64::from(short(48)));
        let page_bytes = 4 + u64::from(page_size.bytes());
        let expected = HEADER_BYTES as u64 + record_bytes + u64::from(pages) * page_bytes + 8;
        let record_max = crate::position::SLOTS.body_bytes_max() as u64;
        if short(40) != page_size.bytes() || record_bytes > record_max || size < expected {
            return Ok(JournalStatus::Torn);
        }
        if !hash_matches(&*file, expected - 8)? {
            return Ok(JournalStatus::Torn);
        }
        let tenant_pages = match header[8] {
            FORMAT => 0,
            FORMAT_WITH_TENANTS => short(52).min(pages),
            found => {
                let (file, known) = (path.to_owned(), FORMAT_WITH_TENANTS);
                return Err(StoreError::Format { file, found, known });
            }
        };
        let mut record = vec![
            0;
            usize::try_from(record_bytes)
                .expect("the record length was checked against its maximum")
        ];
        file.read_exact_at(HEADER_BYTES as u64, &mut record)?;
        let record = Record::decode(&record, path)?;
        let from = (header[9] == 1).then_some(Position {
            term: long(24),
            index: long(32),
        });
        let first_page_at = HEADER_BYTES as u64 + record_bytes;
        Ok(JournalStatus::Complete(Box::new(Self {
            file,
            header: JournalHeader {
                from,
                record,
                pages,
                tenant_pages,
            },
            first_page_at,
        })))
    }

    /// Returns the number and image of the page at index `at` in the journal, for a database of
    /// `size` pages.
    pub(crate) fn page(
        &self,
        at: u32,
        size: PageCount,
    ) -> Result<(PageNumber, Vec<u8>), StoreError> {
        let page_size = self.header.record.page_size;
        let mut bytes = vec![0; 4 + page_size.bytes() as usize];
        let offset = self.first_page_at + u64::from(at) * bytes.len() as u64;
        self.file.read_exact_at(offset, &mut bytes)?;
        let image = bytes.split_off(4);
        let number = u32::from_le_bytes(bytes[..4].try_into().expect("the slice has 4 bytes"));
        let page = PageNumber::new(number).filter(|page| size.contains(*page));
        let page = page.ok_or_else(|| StoreError::Corrupt {
            file: "main.journal".to_owned(),
            offset,
            what: format!(
                "page {number} is out of range for a database of {} pages",
                size.0
            ),
        })?;
        Ok((page, image))
    }
}

/// Returns whether the first `bytes` bytes of `file` match the hash that follows them.
fn hash_matches(file: &dyn File, bytes: u64) -> Result<bool, StoreError> {
    let mut hash = Xxh3::new();
    let mut buffer = vec![0; 1 << 20];
    let mut at = 0;
    while at < bytes {
        let part = usize::try_from(bytes - at)
            .unwrap_or(usize::MAX)
            .min(buffer.len());
        file.read_exact_at(at, &mut buffer[..part])?;
        hash.update(&buffer[..part]);
        at += part as u64;
    }
    let mut found = [0; 8];
    file.read_exact_at(bytes, &mut found)?;
    Ok(u64::from_le_bytes(found) == hash.digest())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Checksum, Metadata};
    use sqlrep_disk::{Disk, OpenMode, SimulatedDisk};

    /// Checks that the byte layout is stable.
    #[test]
    fn encoding_is_stable() {
        let disk = SimulatedDisk::new(1);
        let file = disk.open("journal", OpenMode::New).unwrap();
        let size = PageSize::new(512).unwrap();
        let record = Record {
            generation: 2,
            position: Some(Position { term: 3, index: 9 }),
            page_size: size,
            pages: PageCount(6),
            checksum: Checksum(7),
            side: Metadata::default(),
            table: None,
            manifest: None,
            tail: None,
        };
        let header = JournalHeader {
            from: Some(Position { term: 3, index: 4 }),
            record: record.clone(),
            pages: 1,
            tenant_pages: 0,
        };
        let mut writer = JournalWriter::begin(file.clone(), &header).unwrap();
        let page = (PageNumber::new(5).unwrap(), vec![0xab; 512].into());
        writer.pages(&[page]).unwrap();
        writer.complete().unwrap();
        let mut expected =
            b"SRJOURNL\x01\x01\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\x03\0\0\0\0\0\0\0\x04\0\0\0\0\0\0\0\
            \0\x02\0\0\x01\0\0\0\x31\0\0\0\0\0\0\0"
                .to_vec();
        expected.extend(record.encode());
        expected.extend(5u32.to_le_bytes());
        expected.extend([0xab; 512]);
        expected.extend(0x9dd5_b185_1b38_6ae8u64.to_le_bytes());
        assert_eq!(disk.read_file("journal").unwrap(), expected);
        let found = JournalReader::find(file, 2, size, "journal").unwrap();
        assert!(matches!(found, JournalStatus::Complete(reader) if reader.header == header));

        let tenant_pages = 1;
        let header = JournalHeader {
            tenant_pages,
            ..header
        };
        JournalWriter::begin(disk.open("second", OpenMode::New).unwrap(), &header).unwrap();
        (expected[8], expected[52]) = (2, 1);
        assert_eq!(disk.read_file("second").unwrap(), expected[..56 + 0x31]);
    }
}
