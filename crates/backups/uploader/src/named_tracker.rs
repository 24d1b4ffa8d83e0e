//! Tracks the changes of the named databases on this node until they are backed up. A database
//! whose changes are all stored has no record, and nothing here keeps a database open.

use super::changes::Changes;
use super::history::{Ancestry, History, State};
use roaring::RoaringBitmap;
use sqlrep_backup::databases::{Buffers, digest};
use sqlrep_backup::{BackupError, Stamp};
use sqlrep_core::{Catalog, DatabaseId, DatabaseRow};
use sqlrep_env::Lock;
use sqlrep_store::{EntryEnd, PageNumber, PinKind, Store, TenantObserver, TenantState};
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, MutexGuard};

/// Number of checksums of all databases from which only the oldest and the newest are kept. During
/// an outage, the destination has one of the oldest states.
const CHECKSUMS_MAX: usize = 1 << 16;

fn index_and_checksum(end: &EntryEnd) -> (u64, u64) {
    (end.position.map_or(0, |at| at.index), end.checksum.0)
}

/// The recent past of one database.
struct Record {
    /// The log index and checksum of its states, oldest first.
    states: VecDeque<(u64, u64)>,
    changes: Changes,
    /// The first change that [`NamedTracker::take_changed`] hasn't returned.
    untaken: Option<u64>,
}

impl Record {
    fn starting_at(end: &EntryEnd) -> Self {
        let state = index_and_checksum(end);
        Self {
            states: VecDeque::from([state]),
            changes: Changes::after(state.0),
            untaken: None,
        }
    }
}

#[derive(Default)]
struct Records {
    by_id: BTreeMap<DatabaseId, Record>,
    /// Total length of the lists of states. It is exact after each `forget_up_to`.
    checksums: usize,
    /// Whether a snapshot has changed databases that have no record.
    is_incomplete: bool,
}

/// The part of the tracker that the store refers to.
#[derive(Default)]
struct Observer(Lock<Records>);

impl Observer {
    fn lock(&self) -> MutexGuard<'_, Records> {
        // Nothing that runs under this lock can panic.
        self.0.lock()
    }
}

impl TenantObserver for Observer {
    fn changed(&self, id: DatabaseId, before: &EntryEnd, after: &EntryEnd, pages: &[PageNumber]) {
        let (records, state) = (&mut *self.lock(), index_and_checksum(after));
        let record = (records.by_id.entry(id)).or_insert_with(|| Record::starting_at(before));
        if records.checksums < CHECKSUMS_MAX || record.states.len() == 1 {
            records.checksums += 1;
        } else {
            record.states.pop_back();
        }
        record.states.push_back(state);
        let pages = pages.iter().copied().map(PageNumber::get);
        record.changes.add(state.0, pages.collect());
        record.untaken.get_or_insert(state.0);
    }

    fn loaded(&self, id: DatabaseId, after: &EntryEnd) {
        let (mut records, mut record) = (self.lock(), Record::starting_at(after));
        let earlier = records.by_id.get(&id).and_then(|old| old.untaken);
        record.untaken = earlier.or(after.position.map(|at| at.index));
        records.by_id.insert(id, record);
    }

    fn replaced_all(&self) {
        *self.lock() = Records {
            is_incomplete: true,
            ..Records::default()
        };
    }
}

pub struct NamedTracker {
    store: Arc<Store>,
    observer: Arc<Observer>,
}

impl NamedTracker {
    /// Starts tracking the named databases of `store` from their current states.
    pub fn start(store: &Arc<Store>) -> Arc<Self> {
        let (store, observer) = (store.clone(), Arc::new(Observer::default()));
        store.observe_tenants(observer.clone());
        Arc::new(Self { store, observer })
    }

    /// Returns the databases that have changed since the last call, each with the index of its
    /// first such change. Returns `None` if they are unknown.
    pub(super) fn take_changed(&self) -> Option<Vec<(DatabaseId, u64)>> {
        let mut records = self.observer.lock();
        let take = |(id, record): (&DatabaseId, &mut Record)| Some((*id, record.untaken.take()?));
        let changed = records.by_id.iter_mut().filter_map(take).collect();
        (!std::mem::take(&mut records.is_incomplete)).then_some(changed)
    }

    /// Drops what is no longer needed once all changes up to `index` are backed up.
    pub(super) fn forget_up_to(&self, index: u64) {
        let records = &mut *self.observer.lock();
        records.by_id.retain(|_, record| {
            let stored = record.states.partition_point(|state| state.0 <= index);
            let has_later = stored < record.states.len();
            record.states.drain(..stored.saturating_sub(1));
            has_later
        });
        records.checksums = records.by_id.values().map(|it| it.states.len()).sum();
    }

    /// Describes a database without opening it.
    pub(super) fn state(&self, id: DatabaseId) -> TenantState {
        self.store.state_of(id)
    }

    /// Returns the log index and checksum of a database's newest known state up to the entry
    /// `index`.
    pub(super) fn state_up_to(&self, id: DatabaseId, index: u64) -> Option<(u64, u64)> {
        let current = self.state(id);
        let current = current.position.map(|at| (at.index, current.checksum.0));
        let records = self.observer.lock();
        let earlier = records.by_id.get(&id).into_iter().flat_map(|it| &it.states);
        earlier
            .copied()
            .chain(current)
            .filter(|state| state.0 <= index)
            .max()
    }

    /// Returns the checksum that a manifest of the current states would have.
    pub(super) fn digest(&self, catalog: &Catalog) -> u64 {
        let share = |row: &DatabaseRow| {
            let id = row.binding.id;
            digest(id, &row.name, row.bytes_max, self.state(id).checksum.0)
        };
        catalog.live().map(share).fold(0, |all, one| all ^ one)
    }

    /// Creates a budget for files in flight, which follows the memory for changed pages.
    pub(super) fn new_buffers(&self) -> Arc<Buffers> {
        Arc::new(Buffers::new(self.store.version_bytes_max()))
    }

    /// Opens and pins a database. The entry `applied` must have been applied before this call.
    pub(super) fn view(&self, id: DatabaseId, applied: u64) -> Result<NamedView, BackupError> {
        let store = self
            .store
            .database(id)
            .map_err(|error| BackupError::Source {
                source: error.into(),
            })?;
        let mut state = State::of(Arc::new(store.pin(PinKind::Backup)));
        let last_entry = state.index;
        // Like the default database, it then has a new TXID after any entry, such as a barrier.
        state.index = last_entry.max(applied);
        Ok(NamedView {
            observer: self.observer.clone(),
            id,
            state,
            last_entry,
        })
    }
}

/// The history of one named database up to a pinned state.
pub(super) struct NamedView {
    observer: Arc<Observer>,
    id: DatabaseId,
    state: State,
    /// The last entry that concerned the database.
    last_entry: u64,
}

impl NamedView {
    /// Returns the size of the pages that a file needs to follow the entry `from`.
    pub(super) fn bytes_since(&self, from: Option<u64>) -> u64 {
        let (state, changed) = self.since(from);
        let pages = changed.map_or(state.pages().into(), |pages| pages.len());
        pages * u64::from(state.pin.page_size().bytes())
    }
}

impl History for NamedView {
    fn since(&self, from: Option<u64>) -> (State, Option<RoaringBitmap>) {
        let changed = from.and_then(|from| match from >= self.last_entry {
            true => Some(RoaringBitmap::new()),
            false => self
                .observer
                .lock()
                .by_id
                .get(&self.id)?
                .changes
                .since(from),
        });
        let within = |mut pages: RoaringBitmap| {
            pages.remove_range(self.state.pages().saturating_add(1)..);
            pages.remove(self.state.pin.page_size().lock_page().get());
            pages
        };
        (self.state.clone(), changed.map(within))
    }

    fn ancestry(&self, stamp: Stamp) -> Ancestry {
        let is_current = stamp.checksum == self.state.checksum();
        if stamp.index > self.state.index || (stamp.index == self.state.index && !is_current) {
            return Ancestry::Diverged;
        }
        if is_current {
            return Ancestry::Equal(self.state.index);
        }
        let records = self.observer.lock();
        let states = records
            .by_id
            .get(&self.id)
            .into_iter()
            .flat_map(|it| &it.states);
        let equal = states.filter(|state| state.0 < self.last_entry && state.1 == stamp.checksum);
        let newest = equal.map(|state| state.0).max();
        newest.map_or(Ancestry::Unknown, Ancestry::Equal)
    }

    fn remember(&self, state: &State) {
        if let Some(record) = self.observer.lock().by_id.get_mut(&self.id) {
            let at = record
                .states
                .partition_point(|known| known.0 <= self.last_entry);
            if at > 0 && record.states[at - 1].1 != state.checksum() {
                record
                    .states
                    .insert(at, (self.last_entry, state.checksum()));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sqlrep_store::{Checksum, Metadata, PageCount, Position, Version};

    fn end(index: u64) -> EntryEnd {
        EntryEnd {
            position: Some(Position { term: 1, index }),
            version: Version(index),
            pages: PageCount(1),
            checksum: Checksum(index),
            side: Metadata::default(),
            anchor: true,
        }
    }

    #[test]
    fn a_long_outage_keeps_the_oldest_states_and_the_newest() {
        let observer = Observer::default();
        let id = DatabaseId(1);
        let last = CHECKSUMS_MAX as u64 + 1000;
        let pages = [PageNumber::new(1).unwrap()];
        for index in 1..=last {
            observer.changed(id, &end(index - 1), &end(index), &pages);
        }
        let records = observer.lock();
        let record = &records.by_id[&id];
        assert_eq!(record.states.len(), CHECKSUMS_MAX + 1);
        assert_eq!(record.states.front(), Some(&(0, 0)));
        assert_eq!(record.states.back(), Some(&(last, last)));
        assert_eq!(record.changes.since(0), Some([1].into()));
    }
}
