//! Reads events in their stored form, with memory that doesn't depend on their size.
//!
//! A decoded event can take 32 times its stored size, and its JSON even more. Consumers therefore
//! walk the encoded bytes, which stay in their file if they are large, and write JSON in chunks.
//!
//! ```text
//!   EncodedEntry ─► EventReader ─► EventWriter ─► Output ─► Chunks
//! ```

mod chunks;
mod extent;
mod reader;
mod renumbered;
mod schema;
mod writer;

#[cfg(test)]
mod tests;

pub use chunks::{CHUNK_BYTES, Chunk, Chunks, Output};
pub use extent::Extent;
pub use reader::{EventKind, EventReader};
pub use schema::{Placement, SchemaEvents};
pub use writer::{EventWriter, RowFormat};

use crate::{ChangesError, Cursor, EntryChanges, Event, Item, LogRead, Position, Record};
use bytes::{Buf, Bytes};

/// The first byte of a tag. It is no format of encoded items.
const DATABASE_TAG: u8 = 128;

/// Returns the bytes that precede the items of a database. The default one has ID 0 and no tag.
#[must_use]
pub fn database_tag(database: u64) -> Vec<u8> {
    match database {
        0 => Vec::new(),
        id => [&[DATABASE_TAG][..], &id.to_le_bytes()].concat(),
    }
}

/// Removes a [tag](database_tag) from the front of `items`, and returns its database.
pub fn take_database_tag(items: &mut Bytes) -> u64 {
    let Some(&[DATABASE_TAG, id @ ..]) = items.first_chunk::<9>() else {
        return 0;
    };
    items.advance(9);
    u64::from_le_bytes(id)
}

/// Consecutive events of one log entry.
#[derive(Clone, Debug)]
pub struct EncodedEntry {
    database: u64,
    /// The position of the first item.
    first: Position,
    /// The items up to this position are left out.
    after: Option<Position>,
    timestamp_millis: u64,
    items: Extent,
}

impl EncodedEntry {
    pub(crate) const fn new(
        database: u64,
        index: u64,
        timestamp_millis: u64,
        items: Extent,
    ) -> Self {
        Self {
            database,
            first: Position { index, sequence: 0 },
            after: None,
            timestamp_millis,
            items,
        }
    }

    /// Returns the ID of the database that the events belong to, which is 0 for the default one.
    #[must_use]
    pub const fn database(&self) -> u64 {
        self.database
    }

    /// Returns the entry's log index.
    #[must_use]
    pub const fn index(&self) -> u64 {
        self.first.index
    }

    /// Returns the entry's time, in milliseconds since the Unix epoch.
    #[must_use]
    pub const fn timestamp_millis(&self) -> u64 {
        self.timestamp_millis
    }

    /// Returns all items, in the form of [`Item::encode_all`].
    #[must_use]
    pub const fn items(&self) -> &Extent {
        &self.items
    }

    /// Leaves out the events up to `position`. Returns `None` if no event remains.
    ///
    /// # Errors
    ///
    /// Fails if the entry is malformed or can't be read.
    pub fn after(mut self, position: Position) -> Result<Option<Self>, ChangesError> {
        self.after = Some(position);
        Ok(EventReader::open(&self)?.next_event()?.map(|_| self))
    }

    /// Decodes the events.
    ///
    /// # Errors
    ///
    /// Fails if the entry is malformed or can't be read.
    pub fn records(&self) -> Result<Vec<Record>, ChangesError> {
        let mut records = self.load()?.records()?;
        records.retain_mut(|record| {
            record.position.sequence += self.first.sequence;
            Some(record.position) > self.after
        });
        Ok(records)
    }

    pub(crate) fn load(&self) -> Result<EntryChanges, ChangesError> {
        Ok(EntryChanges {
            index: self.index(),
            timestamp_millis: self.timestamp_millis,
            items: Item::decode_all(&self.items.read(0, usize::MAX)?)?,
        })
    }
}

impl From<&Record> for EncodedEntry {
    fn from(record: &Record) -> Self {
        let item = match &record.event {
            Event::Transaction(transaction) => Item::Transaction(transaction.encode()),
            Event::Replaced => Item::Replaced,
            Event::Gap(reason) => Item::Gap(*reason),
        };
        let mut items = Vec::new();
        Item::encode_all(&[item], &mut items);
        Self {
            database: 0,
            first: record.position,
            after: None,
            timestamp_millis: record.timestamp_millis,
            items: Extent::in_memory(items.into()),
        }
    }
}

/// Consecutive events of the feed.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct EncodedBatch {
    /// The events. The last one is the last event of its log entry.
    pub entries: Vec<EncodedEntry>,
    /// The cursor for the next read.
    pub next: Cursor,
}

impl EncodedBatch {
    /// Creates a batch.
    #[must_use]
    pub const fn new(entries: Vec<EncodedEntry>, next: Cursor) -> Self {
        Self { entries, next }
    }

    /// Returns whether the events can be read without accessing the disk.
    #[must_use]
    pub fn is_in_memory(&self) -> bool {
        self.entries.iter().all(|entry| entry.items.is_in_memory())
    }

    /// Returns the number of bytes that the batch keeps in memory.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        let items = self.entries.iter().map(EncodedEntry::items);
        let held = items.filter(|items| items.is_in_memory());
        size_of_val(&self.entries[..]) + held.map(Extent::size).sum::<usize>()
    }
}

/// The result of [`ChangeLog::read_encoded`](crate::ChangeLog::read_encoded).
#[derive(Debug)]
#[non_exhaustive]
pub struct EncodedRead {
    /// What the log has. If that is [`LogRead::Entries`], its list is empty.
    pub outcome: LogRead,
    /// The entries that take the place of that list.
    pub entries: Vec<EncodedEntry>,
}

impl From<LogRead> for EncodedRead {
    fn from(outcome: LogRead) -> Self {
        let entries = Vec::new();
        Self { outcome, entries }
    }
}

impl EncodedRead {
    pub(crate) fn load(mut self) -> Result<LogRead, ChangesError> {
        if let LogRead::Entries { entries, .. } = &mut self.outcome {
            let own = self.entries.iter().filter(|entry| entry.database == 0);
            let loaded = own.map(EncodedEntry::load);
            *entries = loaded.collect::<Result<_, _>>()?;
        }
        Ok(self.outcome)
    }
}
