//! Encoding of both key tables: a format byte, a header, the client records, and then the gateway
//! records, each oldest first.
//!
//! The tables are encoded in chunks from a cheap clone, so that neither a checkpoint nor a snapshot
//! holds the whole encoding in memory.

use super::records::Position;
use super::{Keys, Record, Table};
use crate::LogIndex;
use crate::codec::{self, CodecError, FORMAT};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Approximate size of a chunk.
const CHUNK_BYTES: usize = 64 << 10;

/// The horizons and record counts of both tables, with the client table first.
#[derive(Serialize, Deserialize)]
struct Header {
    horizons: [LogIndex; 2],
    records: [u64; 2],
}

struct Chunks {
    keys: Keys,
    /// Whether the header has been emitted.
    begun: bool,
    /// The position of the next record in each table.
    next: [Position; 2],
}

impl Keys {
    fn tables(&self) -> [&Table; 2] {
        [&self.clients, &self.gateways]
    }

    /// Returns whether no key was ever recorded.
    pub(crate) fn is_empty(&self) -> bool {
        let untouched = |table: &Table| table.len() == 0 && table.horizon() == LogIndex(0);
        self.tables().into_iter().all(untouched)
    }

    pub(crate) fn chunks(&self) -> impl Iterator<Item = Bytes> + Send + 'static {
        Chunks {
            keys: self.clone(),
            begun: false,
            next: self.tables().map(|table| table.records().start()),
        }
    }

    /// Decodes both tables, and returns the bytes after them. Empty bytes represent empty tables.
    pub(crate) fn decode(bytes: &[u8]) -> Result<(Self, &[u8]), CodecError> {
        if bytes.is_empty() {
            return Ok((Self::default(), bytes));
        }
        let (header, mut at) = codec::decode_prefix::<Header>(bytes)?;
        let mut tables = header.horizons.map(Table::beyond);
        for (table, records) in tables.iter_mut().zip(header.records) {
            for _ in 0..records {
                at += read_row(table, &bytes[at..])?;
            }
        }
        let [clients, gateways] = tables;
        Ok((Self { clients, gateways }, &bytes[at..]))
    }
}

/// Decodes one record, adds it to `table`, and returns its encoded length.
fn read_row(table: &mut Table, bytes: &[u8]) -> Result<usize, CodecError> {
    let (record, read) = codec::read::<Record>(bytes)?;
    if table.get(&record.name).is_some() {
        let what = "an idempotency key is recorded twice";
        return Err(CodecError::Meaning(what.to_owned()));
    }
    table.insert(&record);
    Ok(read)
}

impl Iterator for Chunks {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        let mut chunk = Vec::with_capacity(CHUNK_BYTES + (6 << 10));
        let tables = self.keys.tables();
        if !std::mem::replace(&mut self.begun, true) {
            chunk.push(FORMAT);
            let header = Header {
                horizons: tables.map(Table::horizon),
                records: tables.map(Table::len),
            };
            codec::append(&mut chunk, &header);
        }
        for (table, next) in tables.into_iter().zip(&mut self.next) {
            while chunk.len() < CHUNK_BYTES {
                let encoded = table.records().rest_of_block(*next);
                if encoded.is_empty() {
                    break;
                }
                chunk.extend_from_slice(encoded);
                *next += encoded.len() as u64;
            }
        }
        (!chunk.is_empty()).then(|| chunk.into())
    }
}
