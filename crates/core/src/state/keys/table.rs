//! One table of idempotency keys: its records in execution order, and an index by name.
//!
//! Both are persistent data structures, so a clone is cheap, and later changes don't affect it.

use super::KeyLimits;
use super::index::Index;
use super::records::{Record, Records};
use crate::LogIndex;
use bytes::Bytes;

/// The size that a record counts for, excluding its name and reply. It determines when keys are
/// evicted, so it must not change, whatever a record takes in memory.
const RECORD_BYTES: u64 = 64;

/// A table of keys and their outcomes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Table {
    /// Keys with an index below this may have been evicted.
    horizon: LogIndex,
    records: Records,
    index: Index,
    len: u64,
    /// The sum of the records' costs.
    bytes: u64,
}

fn cost(record: &Record) -> u64 {
    let reply = record.reply.as_ref().map_or(0, Bytes::len);
    RECORD_BYTES + record.name.len() as u64 + reply as u64
}

impl Table {
    /// Creates an empty table that rejects keys below `horizon`.
    pub(crate) fn beyond(horizon: LogIndex) -> Self {
        Self {
            horizon,
            ..Self::default()
        }
    }

    pub(crate) fn horizon(&self) -> LogIndex {
        self.horizon
    }

    pub(crate) fn len(&self) -> u64 {
        self.len
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the index of the entry that recorded the oldest key.
    pub(super) fn oldest(&self) -> Option<LogIndex> {
        (self.len > 0).then(|| self.records.get(self.records.start()).at.index)
    }

    /// Rejects the unrecorded keys below `index` from now on.
    pub(super) fn raise_horizon(&mut self, index: LogIndex) {
        self.horizon = self.horizon.max(index);
    }

    pub(super) fn records(&self) -> &Records {
        &self.records
    }

    pub(crate) fn get(&self, name: &[u8]) -> Option<Record> {
        let positions = self.index.candidates(name);
        let mut records = positions.map(|position| self.records.get(position));
        records.find(|record| record.name == name)
    }

    /// Adds a record.
    ///
    /// # Panics
    ///
    /// Panics if the name is already recorded, which would mean that a request was executed twice.
    pub(crate) fn insert(&mut self, record: &Record) {
        let is_new = self.get(&record.name).is_none();
        assert!(is_new, "a key must only be recorded once");
        let position = self.records.push(record);
        self.index.insert(&record.name, position);
        self.len += 1;
        self.bytes += cost(record);
    }

    /// Returns whether the table rejects new keys, because the minimum retention has forced it to
    /// grow to several times its size limit.
    pub(crate) fn is_full(&self, limits: KeyLimits) -> bool {
        self.bytes >= limits.full_bytes()
    }

    /// Returns whether the horizon passes `known` if the older half of the records is evicted. A
    /// table that is less than half full is not about to evict any.
    pub(super) fn is_near_horizon(&self, known: LogIndex, limits: KeyLimits) -> bool {
        let is_later = |record: Record| record.at.index >= known;
        self.bytes >= limits.table_bytes / 2 && self.records.middle().is_some_and(is_later)
    }

    /// Evicts the oldest records while the table exceeds its size limit, except for records from
    /// the last `retention_entries` entries.
    pub(crate) fn expire(&mut self, now: LogIndex, limits: KeyLimits) {
        let is_old = |at: LogIndex| at.0.saturating_add(limits.retention_entries) <= now.0;
        self.evict(limits.table_bytes, is_old);
    }

    /// Evicts the oldest record while the table exceeds `keep_bytes` and the record's entry
    /// `is_old`.
    pub(super) fn evict(&mut self, keep_bytes: u64, is_old: impl Fn(LogIndex) -> bool) {
        while self.bytes > keep_bytes {
            let position = self.records.start();
            let Some(record) = self.records.pop_if(|record| is_old(record.at.index)) else {
                return;
            };
            self.index.remove(&record.name, position);
            self.len -= 1;
            self.bytes -= cost(&record);
            self.raise_horizon(record.at.index.next());
        }
    }
}

impl PartialEq for Table {
    fn eq(&self, other: &Self) -> bool {
        self.horizon == other.horizon && self.records.bytes().eq(other.records.bytes())
    }
}

impl Eq for Table {}
