//! A [`ChangeSink`] for the tests of the modes.

use crate::{ChangeSink, Replica};
use sqlrep_changes::{EntryChanges, Event, Item, Transaction};
use sqlrep_env::Lock;
use sqlrep_row_diff::replay::Model;
use sqlrep_vfs::{Connection, Kind};
use std::collections::BTreeMap;
use std::error::Error;

/// What a [`MemoryChangeSink`] has received.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecordedChanges {
    /// The index of the entry that turned the change feed on, or `None` if it is off.
    pub since: Option<u64>,
    /// The entries by index. A missing index is a hole, or an entry during which the feed was off.
    pub entries: BTreeMap<u64, EntryChanges>,
}

impl RecordedChanges {
    /// Returns the events of the entry at `index` in short form. A transaction is one character per
    /// change: `S` for the schema, and `I`, `U` or `D` for a row.
    ///
    /// # Panics
    ///
    /// Panics if the entry is missing or malformed.
    #[must_use]
    pub fn summary(&self, index: u64) -> Vec<String> {
        let summarize = |item: &Item| match item {
            Item::Replaced => "replaced".to_owned(),
            Item::Gap(reason) => reason.name().to_owned(),
            Item::Transaction(bytes) => {
                let changes = Transaction::decode(bytes).expect("a transaction is well-formed");
                let rows = changes.tables.iter().flat_map(|table| &table.rows);
                let rows = rows.map(|row| match (&row.before, &row.after) {
                    (None, _) => 'I',
                    (_, None) => 'D',
                    _ => 'U',
                });
                changes.schema.iter().map(|_| 'S').chain(rows).collect()
            }
        };
        self.entries[&index].items.iter().map(summarize).collect()
    }

    /// Checks that applying the events to an empty database reproduces the tables of `replica`.
    ///
    /// # Errors
    ///
    /// Describes the first difference, or the first event that can't be applied.
    pub fn check_reproduces(&self, replica: &Replica) -> Result<(), Box<dyn Error>> {
        let mut model = Model::default();
        for entry in self.entries.values() {
            for record in entry.records()? {
                match &record.event {
                    Event::Transaction(transaction) => model.apply(transaction)?,
                    _ => return Err(format!("{record:?} is not a transaction").into()),
                }
            }
        }
        let connection = Connection::open(replica.store(), replica.env(), Kind::Reader)?;
        let difference = model.difference(&Model::read(connection.sqlite())?);
        difference.map_or(Ok(()), |difference| Err(difference.into()))
    }
}

/// Keeps all events in memory, and models the loss of unsynced events in a crash.
#[derive(Debug, Default)]
pub struct MemoryChangeSink {
    written: Lock<RecordedChanges>,
    synced: Lock<RecordedChanges>,
}

impl MemoryChangeSink {
    /// Returns everything that the sink has received.
    #[must_use]
    pub fn recorded(&self) -> RecordedChanges {
        self.written.lock().clone()
    }

    /// Returns a sink that has only what was synced.
    #[must_use]
    pub fn crashed(&self) -> Self {
        let synced = self.synced.lock();
        Self {
            written: Lock::new(synced.clone()),
            synced: Lock::new(synced.clone()),
        }
    }
}

impl ChangeSink for MemoryChangeSink {
    fn resume(&self, _: u64, since: Option<u64>) {
        self.written.lock().since = since;
    }

    fn before_install(&self, _: u64) {}

    fn turn_on(&self, index: u64) {
        self.written.lock().since = Some(index);
    }

    fn turn_off(&self, _: u64) {
        self.written.lock().since = None;
    }

    fn append(&self, changes: EntryChanges) {
        let mut written = self.written.lock();
        let earlier = written.entries.insert(changes.index, changes.clone());
        assert!(
            earlier.is_none_or(|earlier| earlier == changes),
            "a replayed entry must have the same events"
        );
    }

    fn skip(&self, _: u64) {}

    fn sync(&self) {
        *self.synced.lock() = self.recorded();
    }
}
