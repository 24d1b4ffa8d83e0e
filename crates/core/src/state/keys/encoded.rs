//! Encoding of both key tables: a format byte, a header, the client records, and then the gateway
//! records, each oldest first.
//!
//! The tables are encoded in chunks from a cheap clone, so that neither a checkpoint nor a snapshot
//! holds the whole encoding in memory.

use super::{Keys, Record, Table};
use crate::codec::{self, CodecError, FORMAT};
use crate::{EntryId, LogIndex};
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

#[derive(Serialize, Deserialize)]
struct Row {
    name: Bytes,
    digest: u64,
    at: EntryId,
    reply: Option<Bytes>,
}

struct Chunks {
    keys: Keys,
    /// Whether the header has been emitted.
    begun: bool,
    /// The position of the next chunk: the table, and the sequence number within that table.
    next: (usize, u64),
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
            next: (0, 0),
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
    let (row, read) = codec::read::<Row>(bytes)?;
    if table.get(&row.name).is_some() {
        let what = "an idempotency key is recorded twice";
        return Err(CodecError::Meaning(what.to_owned()));
    }
    let record = Record {
        digest: row.digest,
        at: row.at,
        reply: row.reply,
    };
    table.insert(row.name, record);
    Ok(read)
}

impl Iterator for Chunks {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        let mut chunk = Vec::with_capacity(CHUNK_BYTES + (2 << 10));
        let tables = self.keys.tables();
        if !std::mem::replace(&mut self.begun, true) {
            chunk.push(FORMAT);
            let header = Header {
                horizons: tables.map(Table::horizon),
                records: tables.map(|table| table.len() as u64),
            };
            codec::append(&mut chunk, &header);
        }
        while chunk.len() < CHUNK_BYTES
            && let Some(table) = tables.get(self.next.0)
        {
            match table.oldest_from(self.next.1) {
                None => self.next = (self.next.0 + 1, 0),
                Some((next_age, name, record)) => {
                    self.next.1 = next_age;
                    let row = Row {
                        name: name.clone(),
                        digest: record.digest,
                        at: record.at,
                        reply: record.reply.clone(),
                    };
                    codec::append(&mut chunk, &row);
                }
            }
        }
        (!chunk.is_empty()).then(|| chunk.into())
    }
}
