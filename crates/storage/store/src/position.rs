//! The position record, which holds the durable position and all replicated metadata of the base
//! file.
//!
//! The record is the body of the slots in `main.position` (see `slots`), and is also embedded in
//! the journal's header:
//!
//! | offset | size | field, little-endian |
//! | ---: | ---: | --- |
//! | 0 | 8 | generation |
//! | 8 | 1 | flags: 1 if an entry was applied, plus 2 with `main.keys.*`, plus 4 with `main.tenants.*`, plus 8 with `main.users.*` |
//! | 9 | 8 | term of the entry |
//! | 17 | 8 | index of the entry |
//! | 25 | 4 | page size in bytes |
//! | 29 | 4 | number of pages |
//! | 33 | 8 | checksum of the database |
//! | 41 | 4 | length of `core`'s metadata |
//! | 45 | 4 | length of the mode's metadata |
//! | 49 | 24 | only with flag 2: the file's index, length and xxh3, 8 bytes each |
//! | | 24 | only with flag 4: the same fields for `main.tenants.*` |
//! | | 24 | only with flag 8: the same fields for `main.users.*` |
//! | | n | both parts of the metadata |

use crate::slots::SlotKind;
use crate::table::TableFile;
use crate::{Checksum, Metadata, PageCount, PageSize, Position, StoreError, Table};
use bytes::Bytes;

/// The slot layout of `main.position`.
pub(crate) const SLOTS: SlotKind = SlotKind {
    magic: *b"SRPO",
    slot_bytes: 128 << 10,
};

const HEADER_BYTES: usize = 49;
const TABLE_BYTES: usize = 24;

/// Bits of the flags byte.
const APPLIED: u8 = 1;
const TABLE: u8 = 2;
const MANIFEST: u8 = 4;
const TAIL: u8 = 8;

/// Maximum combined size of both parts of the metadata.
pub(crate) const METADATA_BYTES_MAX: usize =
    SLOTS.body_bytes_max() - HEADER_BYTES - 3 * TABLE_BYTES;

/// The contents of `main.position`, which describe `main.db`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Record {
    pub(crate) generation: u64,
    pub(crate) position: Option<Position>,
    pub(crate) page_size: PageSize,
    pub(crate) pages: PageCount,
    pub(crate) checksum: Checksum,
    /// The metadata. Its table is stored separately and isn't part of the record.
    pub(crate) side: Metadata,
    /// The file that contains the key table.
    pub(crate) table: Option<TableFile>,
    /// The file that lists the tenants, if there are any.
    pub(crate) manifest: Option<TableFile>,
    /// The file with the tail of the key table.
    pub(crate) tail: Option<TableFile>,
}

impl Record {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(HEADER_BYTES + TABLE_BYTES + self.side.bytes());
        let position = self.position.unwrap_or_default();
        let length = |part: &Bytes| {
            u32::try_from(part.len()).expect("the metadata size was checked earlier")
        };
        out.extend(self.generation.to_le_bytes());
        let applied = if self.position.is_some() { APPLIED } else { 0 };
        let (table, manifest) = (self.table.map(|_| TABLE), self.manifest.map(|_| MANIFEST));
        out.push(
            applied | table.unwrap_or(0) | manifest.unwrap_or(0) | self.tail.map_or(0, |_| TAIL),
        );
        out.extend(position.term.to_le_bytes());
        out.extend(position.index.to_le_bytes());
        out.extend(self.page_size.bytes().to_le_bytes());
        out.extend(self.pages.0.to_le_bytes());
        out.extend(self.checksum.0.to_le_bytes());
        out.extend(length(&self.side.core).to_le_bytes());
        out.extend(length(&self.side.mode).to_le_bytes());
        for file in self.table.iter().chain(&self.manifest).chain(&self.tail) {
            out.extend(file.index.to_le_bytes());
            out.extend(file.bytes.to_le_bytes());
            out.extend(file.hash.to_le_bytes());
        }
        out.extend(&self.side.core);
        out.extend(&self.side.mode);
        out
    }

    /// Decodes a record. `file` is used in error messages.
    pub(crate) fn decode(bytes: &[u8], file: &str) -> Result<Self, StoreError> {
        let corrupt = |what: &str| StoreError::Corrupt {
            file: file.to_owned(),
            offset: 0,
            what: what.to_owned(),
        };
        let (header, sides) = bytes
            .split_first_chunk::<HEADER_BYTES>()
            .ok_or_else(|| corrupt("the record is truncated"))?;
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
        if header[8] & !(APPLIED | TABLE | MANIFEST | TAIL) != 0 {
            return Err(corrupt(
                "the record has unknown flags, possibly from another release",
            ));
        }
        let file = |flag: u8, rest| match header[8] & flag {
            0 => Ok((None, rest)),
            _ => table_file(rest).ok_or_else(|| corrupt("the record is truncated")),
        };
        let (table, sides) = file(TABLE, sides)?;
        let (manifest, sides) = file(MANIFEST, sides)?;
        let (tail, sides) = file(TAIL, sides)?;
        let (core, mode) = (short(41) as usize, short(45) as usize);
        if core.checked_add(mode) != Some(sides.len()) {
            return Err(corrupt("the metadata doesn't match its recorded length"));
        }
        let position = Position {
            term: long(9),
            index: long(17),
        };
        Ok(Self {
            generation: long(0),
            position: (header[8] & APPLIED != 0).then_some(position),
            page_size: PageSize::new(short(25)).ok_or_else(|| corrupt("invalid page size"))?,
            pages: PageCount(short(29)),
            checksum: Checksum(long(33)),
            side: Metadata {
                core: Bytes::copy_from_slice(&sides[..core]),
                mode: Bytes::copy_from_slice(&sides[core..]),
                table: Table::default(),
            },
            table,
            manifest,
            tail,
        })
    }
}

/// Decodes the reference to the table file, and returns it with the remaining bytes.
fn table_file(bytes: &[u8]) -> Option<(Option<TableFile>, &[u8])> {
    let (fields, rest) = bytes.split_first_chunk::<TABLE_BYTES>()?;
    let (words, _) = fields.as_chunks::<8>();
    let file = TableFile {
        index: u64::from_le_bytes(words[0]),
        bytes: u64::from_le_bytes(words[1]),
        hash: u64::from_le_bytes(words[2]),
    };
    Some((Some(file), rest))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn side() -> impl Strategy<Value = Metadata> {
        let part = || proptest::collection::vec(any::<u8>(), 0..100).prop_map(Bytes::from);
        (part(), part()).prop_map(|(core, mode)| Metadata {
            core,
            mode,
            table: Table::default(),
        })
    }

    /// Checks that the byte layout is stable.
    #[test]
    fn encoding_is_stable() {
        let mut record = Record {
            generation: 2,
            position: Some(Position { term: 3, index: 4 }),
            page_size: PageSize::DEFAULT,
            pages: PageCount(5),
            checksum: Checksum(0x0123_4567_89ab_cdef),
            side: Metadata {
                core: Bytes::from_static(b"core"),
                mode: Bytes::from_static(b"mode!"),
                table: Table::default(),
            },
            table: None,
            manifest: None,
            tail: None,
        };
        let expected =
            b"\x02\0\0\0\0\0\0\0\x01\x03\0\0\0\0\0\0\0\x04\0\0\0\0\0\0\0\0\x10\0\0\x05\0\0\0\
            \xef\xcd\xab\x89\x67\x45\x23\x01\x04\0\0\0\x05\0\0\0coremode!";
        assert_eq!(record.encode(), expected);
        let [index, bytes, hash] = [4, 0x20, 0x0102_0304_0506_0708];
        record.table = Some(TableFile { index, bytes, hash });
        let mut with_table = expected.to_vec();
        with_table[8] = 3;
        let file = b"\x04\0\0\0\0\0\0\0\x20\0\0\0\0\0\0\0\x08\x07\x06\x05\x04\x03\x02\x01";
        with_table.splice(49..49, *file);
        assert_eq!(record.encode(), with_table);
        record.manifest = record.table.map(|table| TableFile { index: 5, ..table });
        with_table[8] = 7;
        with_table.splice(73..73, *file);
        with_table[73] = 5;
        assert_eq!(record.encode(), with_table);
        record.tail = record.table;
        with_table[8] = 15;
        with_table.splice(97..97, *file);
        assert_eq!(record.encode(), with_table);
        assert_eq!((SLOTS.magic, SLOTS.slot_bytes), (*b"SRPO", 131_072));
    }

    proptest! {
        /// Rule 5: position, size, checksum and both parts of the metadata are one record.
        #[test]
        fn record_round_trips(
            generation: u64, applied: bool, term: u64, index: u64, power in 9u32..=16, pages: u32, checksum: u64, side in side(),
            file in proptest::option::of(any::<(u64, u64, u64)>()),
            manifest in proptest::option::of(any::<(u64, u64, u64)>()),
            tail in proptest::option::of(any::<(u64, u64, u64)>()),
        ) {
            let record = Record {
                generation,
                position: applied.then_some(Position { term, index }),
                page_size: PageSize::new(1 << power).unwrap(),
                pages: PageCount(pages),
                checksum: Checksum(checksum),
                side,
                table: file.map(|(index, bytes, hash)| TableFile { index, bytes, hash }),
                manifest: manifest.map(|(index, bytes, hash)| TableFile { index, bytes, hash }),
                tail: tail.map(|(index, bytes, hash)| TableFile { index, bytes, hash }),
            };
            prop_assert_eq!(Record::decode(&record.encode(), "f").unwrap(), record);
        }

        #[test]
        fn decoding_arbitrary_bytes_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..120)) {
            drop(Record::decode(&bytes, "f"));
        }
    }
}
