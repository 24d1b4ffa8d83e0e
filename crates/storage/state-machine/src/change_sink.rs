//! Passes the events of applied entries to the node's change log (safety rule 47: change capture).
//!
//! Whether the change feed is on is part of every applied state. While it is on, the mode's
//! metadata has a prefix:
//!
//! | size | field, little-endian |
//! | ---: | --- |
//! | 1 | 255, which is not the format version of any mode's metadata |
//! | 8 | index of the entry that turned the change feed on |
//!
//! A node therefore knows that index also after a restart or a snapshot install, and an earlier
//! release, which would not capture changes, rejects the state.

use bytes::Bytes;
use sqlrep_changes::{EntryChanges, Item};
use sqlrep_core::DatabaseId;
use sqlrep_env::{Lock, UnixMillis};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

const PREFIX: u8 = u8::MAX;

/// Size in bytes of the deferred events from which no further entry is executed early.
const DEFERRED_BYTES_MAX: usize = 32 << 20;

/// Receives the events of the entries that a replica applies.
///
/// All methods except [`sync`](Self::sync) are called in log order by the thread that applies
/// entries, before the entry becomes visible. A call is repeated if its entry is retried or
/// replayed. No method can fail: a sink that can't store an entry must treat it as missing.
pub trait ChangeSink: Send + Sync {
    /// Reports that the state is at `index`, without having passed through the entries before it:
    /// at startup, and after a snapshot install or a repair. `since` is the index of the entry that
    /// turned the change feed on, or `None` if the feed is off.
    fn resume(&self, index: u64, since: Option<u64>);

    /// Reports that a snapshot or a repair is about to replace the state with the state at `index`.
    /// The install may still fail.
    fn before_install(&self, index: u64);

    /// Reports that the entry at `index` turns the change feed on. That entry has no events.
    fn turn_on(&self, index: u64);

    /// Reports that the entry at `index` turns the change feed off.
    fn turn_off(&self, index: u64);

    /// Receives the events of an entry. While the feed is on, entries without events are reported
    /// too.
    fn append(&self, changes: EntryChanges);

    /// Like [`append`](Self::append), for an entry of any database. By default, the events of named
    /// databases are dropped.
    fn append_for(&self, database: DatabaseId, mut changes: EntryChanges) {
        if database != DatabaseId::DEFAULT {
            changes.items.clear();
        }
        self.append(changes);
    }

    /// Reports that this node could not determine the events of the entry at `index`, although
    /// other nodes may have.
    fn skip(&self, index: u64);

    /// Makes everything that was reported so far durable, because a restart may no longer replay
    /// it. This method is also called while the feed is off.
    fn sync(&self);
}

/// The events of one log entry, as far as this node knows them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EntryEvents {
    /// The entry's time and its events, which are the same on every node.
    Known(UnixMillis, Vec<Item>),
    /// A failure on this node prevented the capture.
    Unknown,
}

impl EntryEvents {
    /// The events of an entry that changes nothing.
    pub const NONE: Self = Self::Known(UnixMillis(0), Vec::new());

    const fn is_empty(&self) -> bool {
        matches!(self, Self::Known(_, items) if items.is_empty())
    }

    fn bytes(&self) -> usize {
        let bytes = |item: &Item| match item {
            Item::Transaction(bytes) => bytes.len(),
            Item::Replaced | Item::Gap(_) => 0,
        };
        match self {
            Self::Known(_, items) => items.iter().map(bytes).sum(),
            Self::Unknown => 0,
        }
    }
}

/// Splits the mode's metadata of an applied state into the index of the entry that turned the
/// change feed on, if the feed is on, and the part that the mode itself encodes.
#[must_use]
pub fn split_mode_metadata(metadata: &[u8]) -> (Option<u64>, &[u8]) {
    match metadata.split_first_chunk::<9>() {
        Some(([PREFIX, since @ ..], rest)) => (Some(u64::from_le_bytes(*since)), rest),
        _ => (None, metadata),
    }
}

/// The inverse of [`split_mode_metadata`].
pub(crate) fn join_mode_metadata(since: Option<u64>, mode: Bytes) -> Bytes {
    match since {
        Some(since) => [&[PREFIX][..], &since.to_le_bytes(), &mode].concat().into(),
        None => mode,
    }
}

/// The change feed's setting and sink on one replica.
#[derive(Default)]
pub(crate) struct Feed {
    pub(crate) sink: Option<Arc<dyn ChangeSink>>,
    /// The cluster setting. It differs from the applied state only while the entry that changes it
    /// is being applied.
    is_on: AtomicBool,
    deferred: Lock<Deferred>,
}

/// The events of finished entries that the sink can't receive before those of earlier entries.
#[derive(Default)]
struct Deferred {
    entries: BTreeMap<u64, (DatabaseId, EntryEvents)>,
    bytes: usize,
}

impl Feed {
    pub(crate) fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Acquire)
    }

    pub(crate) fn set_on(&self, is_on: bool) {
        self.is_on.store(is_on, Ordering::Release);
    }

    /// Adopts the setting of a state that this node didn't reach by applying entries.
    pub(crate) fn resume(&self, index: u64, since: Option<u64>) {
        self.set_on(since.is_some());
        *self.deferred.lock() = Deferred::default();
        self.notify(|sink| sink.resume(index, since));
    }

    /// Keeps the events of a database until their entry is reported.
    pub(crate) fn defer(&self, index: u64, database: DatabaseId, events: EntryEvents) {
        if self.is_on() && !events.is_empty() {
            let mut deferred = self.deferred.lock();
            deferred.bytes += events.bytes();
            let failed = deferred.entries.insert(index, (database, events));
            deferred.bytes -= failed.map_or(0, |(_, events)| events.bytes());
        }
    }

    pub(crate) fn has_room(&self) -> bool {
        self.deferred.lock().bytes < DEFERRED_BYTES_MAX
    }

    fn take_deferred(&self, index: u64) -> Option<(DatabaseId, EntryEvents)> {
        let mut deferred = self.deferred.lock();
        let (database, events) = deferred.entries.remove(&index)?;
        deferred.bytes -= events.bytes();
        Some((database, events))
    }

    /// Reports the entry at `index`, with its deferred events or else `events`. `since` describes
    /// the state before the entry, as in [`ChangeSink::resume`], and the result describes the state
    /// after it.
    pub(crate) fn report(
        &self,
        index: u64,
        since: Option<u64>,
        events: EntryEvents,
    ) -> Option<u64> {
        let is_on = self.is_on();
        let deferred = is_on.then(|| self.take_deferred(index)).flatten();
        let (database, events) = deferred.unwrap_or((DatabaseId::DEFAULT, events));
        self.notify(|sink| match (since.is_some(), is_on, events) {
            (false, false, _) => {}
            (false, true, _) => sink.turn_on(index),
            (true, false, _) => sink.turn_off(index),
            (true, true, EntryEvents::Unknown) => sink.skip(index),
            (true, true, EntryEvents::Known(time, items)) => {
                let changes = EntryChanges {
                    index,
                    timestamp_millis: time.0,
                    items,
                };
                sink.append_for(database, changes);
            }
        });
        is_on.then(|| since.unwrap_or(index))
    }

    pub(crate) fn notify(&self, call: impl FnOnce(&dyn ChangeSink)) {
        if let Some(sink) = &self.sink {
            call(&**sink);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks that the encoding is stable.
    #[test]
    fn metadata_has_a_prefix_only_while_the_feed_is_on() {
        let mode = Bytes::from_static(b"\x02mode metadata");
        let on = join_mode_metadata(Some(258), mode.clone());
        assert_eq!(on[..], *b"\xff\x02\x01\0\0\0\0\0\0\x02mode metadata");
        assert_eq!(split_mode_metadata(&on), (Some(258), &mode[..]));
        assert_eq!(join_mode_metadata(None, mode.clone()), mode);
        assert_eq!(split_mode_metadata(&mode), (None, &mode[..]));
    }
}
