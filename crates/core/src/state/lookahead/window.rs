//! The committed entries after the applied position, sorted by the database that they concern.

use crate::state::keys::Forecast;
use crate::state::{Catalog, Content, Envelope, Item, Key, Origin};
use crate::{DatabaseId, Entry, EntryId, LogIndex, Payload};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Maximum number of entries. It is half the default capacity of openraft's queue of commits.
const ENTRIES_MAX: u64 = 1 << 15;

/// Maximum size in bytes of the commands that wait to be executed.
const BYTES_MAX: usize = 32 << 20;

/// Maximum number of databases that are left with an open connection, which only a cut closes.
const UNSETTLED_MAX: usize = 256;

/// The requests of one entry.
pub(in crate::state) struct Job {
    pub database: DatabaseId,
    pub id: EntryId,
    pub origin: Origin,
    pub sequence: u64,
    pub items: Vec<Item>,
    pub body: Bytes,
    /// Whether a cut lies between the database's previous entry in the window and this one.
    pub follows_cut: bool,
}

/// An entry that its database hasn't finished.
struct Pending {
    index: LogIndex,
    /// `None` if the entry is running, or if only the apply worker may apply it.
    job: Option<Job>,
}

pub(super) struct Window {
    /// The last entry that was added, or else the applied position.
    pub(super) end: EntryId,
    /// Whether the next entry must be applied before any later one.
    is_closed: bool,
    stops_at_cut: bool,
    keys: Forecast,
    last_cut: LogIndex,
    /// The databases that have unfinished entries, with those entries in log order.
    pending: BTreeMap<DatabaseId, VecDeque<Pending>>,
    /// The last entry with requests of each database.
    last_requests: BTreeMap<DatabaseId, LogIndex>,
    bytes: usize,
    unsettled: BTreeSet<DatabaseId>,
}

impl Window {
    pub(super) const fn new(applied: EntryId, keys: Forecast, stops_at_cut: bool) -> Self {
        Self {
            end: applied,
            is_closed: false,
            stops_at_cut,
            keys,
            last_cut: LogIndex(0),
            pending: BTreeMap::new(),
            last_requests: BTreeMap::new(),
            bytes: 0,
            unsettled: BTreeSet::new(),
        }
    }

    pub(super) const fn has_room(&self, applied: LogIndex) -> bool {
        let entries = self.end.index.0.saturating_sub(applied.0);
        !self.is_closed && self.bytes < BYTES_MAX && entries < ENTRIES_MAX
    }

    /// Adds `entry` if it follows the last one and leaves other databases independent of it.
    pub(super) fn add(&mut self, entry: &Entry) {
        if self.is_closed || entry.id.index != self.end.index.next() {
            return;
        }
        match entry.id.term == self.end.term && self.sort(entry) {
            true => self.end = entry.id,
            false => self.is_closed = true,
        }
    }

    fn sort(&mut self, entry: &Entry) -> bool {
        let (id, Payload::Command(command)) = (entry.id, &entry.payload) else {
            return false;
        };
        // The apply worker reports a malformed entry.
        let Ok((envelope, body)) = Envelope::open(command) else {
            return false;
        };
        let database = envelope.content.database();
        match envelope.content {
            Content::Requests { items } | Content::DatabaseRequests { items, .. } => {
                let previous = self.last_requests.insert(database, id.index);
                if !self.keys.admit(id, &items) {
                    self.push(database, id.index, None);
                    return true;
                }
                self.bytes += body.len();
                let job = Job {
                    database,
                    id,
                    origin: envelope.origin,
                    sequence: envelope.sequence,
                    items,
                    body,
                    follows_cut: self.last_cut > previous.unwrap_or(LogIndex(0)),
                };
                self.push(database, id.index, Some(job));
            }
            Content::Catalog { change, new, key } => {
                self.keys.admit(id, &[Item { key: Some(key) }]);
                let existing = change.existing().into_iter().map(|binding| binding.id);
                for database in existing.chain([new]) {
                    self.push(database, id.index, None);
                }
            }
            Content::ExpireKeys(expiry) => self.keys.admit_expiry(expiry),
            Content::Cut if !self.stops_at_cut => self.last_cut = id.index,
            Content::Barrier | Content::Load { .. } | Content::DatabaseLoad { .. } => {}
            Content::Cut
            | Content::Genesis { .. }
            | Content::Replace { .. }
            | Content::Settings { .. }
            | Content::Renamed { .. } => return false,
        }
        true
    }

    fn push(&mut self, database: DatabaseId, index: LogIndex, job: Option<Job>) {
        let queue = self.pending.entry(database).or_default();
        queue.push_back(Pending { index, job });
    }

    /// Takes the oldest job after `reserved` whose database has finished all earlier entries.
    pub(super) fn take_job(&mut self, reserved: LogIndex, catalog: &Catalog) -> Option<Job> {
        let has_room = self.unsettled.len() < UNSETTLED_MAX;
        let may_run = |id: &DatabaseId| {
            (*id == DatabaseId::DEFAULT || catalog.get(*id).is_some())
                && (has_room || self.unsettled.contains(id))
        };
        let queues = self.pending.iter_mut().filter(|(id, _)| may_run(id));
        let heads = queues.filter_map(|(_, queue)| queue.front_mut());
        let ready = heads.filter(|head| head.job.is_some() && head.index > reserved);
        let job = ready.min_by_key(|head| head.index)?.job.take()?;
        self.bytes -= job.body.len();
        Some(job)
    }

    /// Records that `database` has finished the entry of its job.
    pub(super) fn record_finished(&mut self, database: DatabaseId, is_settled: bool) {
        if let Some(queue) = self.pending.get_mut(&database) {
            queue.pop_front();
            if queue.is_empty() {
                self.pending.remove(&database);
            }
        }
        match is_settled {
            true => self.unsettled.remove(&database),
            false => self.unsettled.insert(database),
        };
    }

    /// Records that the apply worker has applied all entries up to `index`.
    pub(super) fn record_applied(&mut self, index: LogIndex) {
        self.pending.retain(|_, queue| {
            while let Some(done) = queue.pop_front_if(|head| head.index <= index) {
                self.bytes -= done.job.map_or(0, |job| job.body.len());
            }
            !queue.is_empty()
        });
    }

    /// Returns whether `database` and its binding reflect all entries up to `at`.
    pub(super) fn reflects(&self, database: DatabaseId, at: LogIndex) -> bool {
        let head = self.pending.get(&database).and_then(VecDeque::front);
        at <= self.end.index && head.is_none_or(|head| head.index > at)
    }

    pub(super) fn has_key(&self, key: &Key) -> bool {
        self.keys.may_have(key)
    }
}
