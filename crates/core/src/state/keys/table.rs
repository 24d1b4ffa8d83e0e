//! One table of idempotency keys, indexed by name and by execution order.
//!
//! Both maps are persistent data structures: a clone shares all nodes, and an update copies only
//! the nodes on its path. They are trees rather than hash maps, so that iteration order is
//! deterministic.

use super::{FULL_FACTOR, KeyLimits};
use crate::{EntryId, LogIndex};
use bytes::Bytes;
use rpds::RedBlackTreeMapSync;

/// Approximate overhead of a record in bytes, excluding its name and reply.
const RECORD_BYTES: u64 = 64;

/// The record of an executed request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Record {
    pub digest: u64,
    /// The entry that executed the request.
    pub at: EntryId,
    /// The stored reply, or `None` if it was too long or contained rows.
    pub reply: Option<Bytes>,
}

/// A table of keys and their outcomes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Table {
    /// Keys with an index below this may have been evicted.
    horizon: LogIndex,
    by_name: RedBlackTreeMapSync<Bytes, Record>,
    /// Key names, oldest first, by a sequence number that is local to this process.
    by_age: RedBlackTreeMapSync<u64, Bytes>,
    next: u64,
    bytes: u64,
}

fn cost(name: &Bytes, record: &Record) -> u64 {
    let reply = record.reply.as_ref().map_or(0, Bytes::len);
    RECORD_BYTES + name.len() as u64 + reply as u64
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

    pub(crate) fn len(&self) -> usize {
        self.by_name.size()
    }

    pub(crate) fn get(&self, name: &Bytes) -> Option<&Record> {
        self.by_name.get(name)
    }

    /// Adds a record.
    ///
    /// # Panics
    ///
    /// Panics if the name is already recorded, which would mean that a request was executed twice.
    pub(crate) fn insert(&mut self, name: Bytes, record: Record) {
        self.bytes += cost(&name, &record);
        self.by_age.insert_mut(self.next, name.clone());
        self.next += 1;
        self.by_name.insert_mut(name, record);
        let (names, ages) = (self.by_name.size(), self.by_age.size());
        assert_eq!(names, ages, "a key must only be recorded once");
    }

    /// Returns whether the table rejects new keys, because the minimum retention has forced it to
    /// grow to several times its size limit.
    pub(crate) fn is_full(&self, limits: KeyLimits) -> bool {
        self.bytes >= limits.table_bytes.saturating_mul(FULL_FACTOR)
    }

    /// Evicts the oldest records while the table exceeds its size limit, except for records from
    /// the last `retention_entries` entries.
    pub(crate) fn expire(&mut self, now: LogIndex, limits: KeyLimits) {
        while self.bytes > limits.table_bytes
            && let Some((age, name)) = self.oldest()
        {
            let record = self
                .by_name
                .get(&name)
                .expect("both maps contain the same keys");
            let at = record.at.index;
            if at.0.saturating_add(limits.retention_entries) > now.0 {
                return;
            }
            self.bytes -= cost(&name, record);
            self.by_age.remove_mut(&age);
            self.by_name.remove_mut(&name);
            self.horizon = self.horizon.max(LogIndex(at.0 + 1));
        }
    }

    fn oldest(&self) -> Option<(u64, Bytes)> {
        let (age, name) = self.by_age.first()?;
        Some((*age, name.clone()))
    }

    /// Returns the oldest record whose sequence number is at least `from`, with the sequence number
    /// that follows it.
    pub(crate) fn oldest_from(&self, from: u64) -> Option<(u64, &Bytes, &Record)> {
        let (age, name) = self.by_age.range(from..).next()?;
        let record = self
            .by_name
            .get(name)
            .expect("both maps contain the same keys");
        Some((age + 1, name, record))
    }
}

impl PartialEq for Table {
    fn eq(&self, other: &Self) -> bool {
        let alike = |(one, two): (&Bytes, &Bytes)| one == two;
        self.horizon == other.horizon
            && self.by_name == other.by_name
            && self.by_age.values().zip(other.by_age.values()).all(alike)
    }
}

impl Eq for Table {}
