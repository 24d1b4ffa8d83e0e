//! The manifest, which lists the tenants at a durable position and names their files.
//!
//! `main.tenants.<index>` is a table file (see `table`) with the magic `SRTENANT`. Its table has
//! one row for each tenant, in ascending order of their IDs:
//!
//! | offset | size | field, little-endian |
//! | ---: | ---: | --- |
//! | 0 | 8 | ID |
//! | 8 | 8 | generation of the files |
//! | 16 | 8 | term of the tenant's last entry |
//! | 24 | 8 | index of that entry |
//! | 32 | 8 | checksum of the database |
//! | 40 | 4 | number of pages |
//! | 44 | 4 | number of pages in the journal of the checkpoint that wrote this file |
//! | 48 | 4 | length of the mode's metadata, n |
//! | 52 | n | the mode's metadata |

use super::files::FileName;
use super::{Rows, TenantState};
use crate::table::{self, MANIFEST, TableFile};
use crate::{Checksum, PageCount, Position, StoreError, Table};
use bytes::{Buf, BufMut, Bytes};
use sqlrep_disk::Disk;
use sqlrep_env::DatabaseId;
use std::collections::BTreeMap;
use std::sync::Arc;

const ROW_BYTES: usize = 52;
const CHUNK_BYTES: usize = 64 << 10;

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Row {
    pub(crate) name: FileName,
    pub(crate) state: TenantState,
    pub(crate) journaled: u32,
}

impl Row {
    fn encode(&self, out: &mut Vec<u8>) {
        let state = &self.state;
        let Position { term, index } = state.position.unwrap_or_default();
        for field in [
            self.name.id.0,
            self.name.generation,
            term,
            index,
            state.checksum.0,
        ] {
            out.put_u64_le(field);
        }
        let length = u32::try_from(state.mode.len()).expect("the metadata's size was checked");
        for field in [state.pages.0, self.journaled, length] {
            out.put_u32_le(field);
        }
        out.put_slice(&state.mode);
    }

    fn decode(bytes: &mut &[u8]) -> Option<Self> {
        let mut fields = bytes.split_off(..ROW_BYTES)?;
        let [id, generation, term, index, checksum] = [(); 5].map(|()| fields.get_u64_le());
        let [pages, journaled, length] = [(); 3].map(|()| fields.get_u32_le());
        let state = TenantState {
            position: Some(Position { term, index }),
            pages: PageCount(pages),
            checksum: Checksum(checksum),
            mode: Bytes::copy_from_slice(bytes.split_off(..length as usize)?),
        };
        Some(Self {
            name: FileName {
                id: DatabaseId(id),
                generation,
            },
            state,
            journaled,
        })
    }
}

/// Returns the table for `rows`. `journaled` has the numbers of pages in the journal, by ID.
pub(crate) fn encode(rows: &Rows, journaled: BTreeMap<DatabaseId, u32>) -> Table {
    let mut all = Vec::new();
    for (id, tenant) in rows {
        let row = Row {
            name: tenant.files.name,
            state: tenant.state.clone(),
            journaled: journaled.get(id).copied().unwrap_or(0),
        };
        row.encode(&mut all);
    }
    let all = Bytes::from(all);
    let chunks: Vec<_> = (all.chunks(CHUNK_BYTES).map(|chunk| all.slice_ref(chunk))).collect();
    match chunks.is_empty() {
        true => Table::default(),
        false => Table::new(Some(Arc::new(move || Box::new(chunks.clone().into_iter())))),
    }
}

/// Reads the manifest that a position record refers to.
pub(crate) fn read(
    disk: &dyn Disk,
    directory: &str,
    file: Option<TableFile>,
) -> Result<Vec<Row>, StoreError> {
    let bytes = table::read(disk, directory, MANIFEST, file)?.bytes();
    let (mut rest, mut rows) = (&bytes[..], Vec::<Row>::new());
    while !rest.is_empty() {
        let offset = (bytes.len() - rest.len()) as u64;
        let ascends = |row: &Row| rows.last().is_none_or(|last| last.name.id < row.name.id);
        let row = Row::decode(&mut rest).filter(ascends);
        rows.push(row.ok_or_else(|| StoreError::Corrupt {
            file: format!("{directory}/main.tenants.{}", file.map_or(0, |it| it.index)),
            offset,
            what: "a row is truncated or out of order".to_owned(),
        })?);
    }
    Ok(rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks that the byte layout is stable.
    #[test]
    fn encoding_is_stable() {
        let row = Row {
            name: FileName {
                id: DatabaseId(0xab),
                generation: 12,
            },
            state: TenantState {
                position: Some(Position { term: 3, index: 4 }),
                pages: PageCount(6),
                checksum: Checksum(5),
                mode: Bytes::from_static(b"mode"),
            },
            journaled: 2,
        };
        let expected = b"\xab\0\0\0\0\0\0\0\x0c\0\0\0\0\0\0\0\x03\0\0\0\0\0\0\0\x04\0\0\0\0\0\0\0\
            \x05\0\0\0\0\0\0\0\x06\0\0\0\x02\0\0\0\x04\0\0\0mode";
        let mut encoded = Vec::new();
        row.encode(&mut encoded);
        assert_eq!(encoded, expected);
        assert_eq!(row.name.path("db"), "db/tenants/00000000000000ab.12.db");
        assert_eq!(FileName::parse("00000000000000ab.12.sums"), Some(row.name));
        assert_eq!(Row::decode(&mut &encoded[..]), Some(row));
        for length in 0..encoded.len() {
            assert_eq!(Row::decode(&mut &encoded[..length]), None);
        }
    }
}
