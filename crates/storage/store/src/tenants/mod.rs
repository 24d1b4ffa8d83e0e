//! *Tenants*: named databases that share the position, the checkpoints and the memory of the
//! default database. A tenant that isn't in use is only a row of the manifest and two files.
//!
//! ```text
//!   tenant finishes an entry ─► changed ─► default database finishes an anchor ─► dirty
//!                                                        checkpoint ─► durable, may be closed
//! ```
//!
//! The default database *closes* every log entry in log order, after the tenant that the entry
//! concerns has finished it. A tenant's own position is that of its last entry. Any database may
//! finish entries before earlier ones are closed, and there is no new anchor while one has.
//!
//! **Invariants.**
//!
//! 1. All databases have one anchor. It advances, under the lock of [`State`], only to an entry
//!    after which every database has marked its own state as an anchor.
//! 2. All databases have one durable position, because one journal and one position record cover
//!    them.
//! 3. A generation stays open while its files lack one of its applied states. Whether any other
//!    generation is open has no effect on its contents.
//! 4. A tenant that has never finished an entry is empty, and has neither a row nor files. Any
//!    other missing file is damage.

mod descriptors;
mod files;
pub(crate) mod manifest;
mod observer;
mod pins;

pub(crate) use files::{DIRECTORY, FileSpace, TenantFiles, create_directory, file_names};
pub use observer::{TenantLimits, TenantObserver};
pub use pins::TenantPins;

use crate::generation::Generation;
use crate::history::STATES_MAX;
use crate::position::Record;
use crate::{
    Checksum, EntryEnd, Finish, Metadata, PageCount, PageSize, PinKind, Position, Store, StoreError,
};
use bytes::Bytes;
use files::FileName;
use pins::Pinned;
use rpds::RedBlackTreeMapSync;
use sqlrep_disk::Disk;
use sqlrep_env::{DatabaseId, Lock};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, MutexGuard, OnceLock, Weak};
use xxhash_rust::xxh3::xxh3_64;

/// An applied state of a tenant.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TenantState {
    /// The tenant's last entry, or `None` if it has had none.
    pub position: Option<Position>,
    /// Size of the database.
    pub pages: PageCount,
    /// Checksum of the database.
    pub checksum: Checksum,
    /// The mode's metadata.
    pub mode: Bytes,
}

impl TenantState {
    pub(crate) fn of(end: &EntryEnd) -> Self {
        Self {
            position: end.position,
            pages: end.pages,
            checksum: end.checksum,
            mode: end.side.mode.clone(),
        }
    }

    pub(crate) fn record(&self, generation: u64, page_size: PageSize) -> Record {
        Record {
            generation,
            position: self.position,
            page_size,
            pages: self.pages,
            checksum: self.checksum,
            side: Metadata {
                mode: self.mode.clone(),
                ..Metadata::default()
            },
            table: None,
            manifest: None,
            tail: None,
        }
    }

    /// Returns this tenant's share of the checksum of all tenants. It includes the ID, because the
    /// checksums of a fork and its source would cancel each other.
    fn digest(&self, id: DatabaseId) -> u64 {
        let fields = [id.0, self.pages.0.into(), self.checksum.0].map(u64::to_le_bytes);
        match self.pages.0 {
            0 => 0,
            _ => xxh3_64(fields.as_flattened()),
        }
    }
}

/// A tenant's state, and the files on which that state is based.
#[derive(Clone)]
pub(crate) struct Row {
    pub(crate) files: Arc<TenantFiles>,
    pub(crate) state: TenantState,
}

impl Row {
    fn pages(&self) -> u64 {
        self.state.pages.0.into()
    }

    fn committed(generation: &Generation) -> Self {
        let files = generation.tenant().expect("the generation is a tenant's");
        Self {
            files: files.clone(),
            state: TenantState::of(&generation.state().committed),
        }
    }
}

/// All tenants at one position, by ID. A clone takes constant time.
pub(crate) type Rows = RedBlackTreeMapSync<DatabaseId, Row>;

/// What a checkpoint has to write for the tenants.
pub(crate) struct Due {
    pub(crate) rows: Rows,
    /// The generations whose files are outdated, in the order of their IDs, with their new states.
    pub(crate) changed: Vec<(Arc<Generation>, Arc<EntryEnd>)>,
}

#[derive(Default)]
pub(crate) struct State {
    /// The tenants after the last applied entry, at the anchor, and at the durable position.
    committed: Rows,
    anchored: Rows,
    durable: Rows,
    /// Number of pages in `committed`.
    pub(crate) pages: u64,
    /// The tenants that have changed since the anchor. `None` marks a removed tenant.
    changed: BTreeMap<DatabaseId, Option<Arc<Generation>>>,
    /// The changed tenants whose committed state isn't marked as an anchor.
    unsettled: BTreeSet<DatabaseId>,
    /// The tenants that have changed between the durable position and the anchor.
    dirty: BTreeMap<DatabaseId, Arc<Generation>>,
    /// The checksum of the tenants after the last closed entry, and its recent values with the
    /// indexes at which they began.
    digest: u64,
    digests: VecDeque<(u64, u64)>,
    /// The entries that are finished by a tenant but not closed, with their effect on `digest`.
    unclosed: BTreeMap<u64, u64>,
    /// The last closed entry, unless that is the position of the default database.
    closed: Option<u64>,
    pub(crate) stores: BTreeMap<DatabaseId, Weak<Store>>,
    pins: Vec<Weak<Pinned>>,
}

pub(crate) struct Tenants {
    pub(crate) files: Arc<FileSpace>,
    state: Lock<State>,
    pub(crate) observer: OnceLock<Arc<dyn TenantObserver>>,
    pub(crate) limits: Lock<Option<TenantLimits>>,
}

impl Tenants {
    /// Reads the manifest of `root`, and removes the files that it doesn't list. No tenant is
    /// opened.
    pub(crate) fn open(disk: &Arc<dyn Disk>, root: &Generation) -> Result<Arc<Self>, StoreError> {
        let listed = manifest::read(&**disk, &root.directory().path, root.state().manifest)?;
        let names: BTreeSet<_> = listed.iter().map(|row| row.name).collect();
        let mut newest = names.iter().map(|name| name.generation).max().unwrap_or(0);
        for file in file_names(&**disk)? {
            if let Some(name) = FileName::parse(&file).filter(|name| !names.contains(name)) {
                newest = newest.max(name.generation);
                let path = format!("{DIRECTORY}/{file}");
                sqlrep_disk::free_space_of(&**disk, &path)?;
                disk.remove(&path)?;
            }
        }
        let files = FileSpace::new(disk.clone(), root, newest.saturating_add(1));
        let row = |manifest::Row { name, state, .. }| {
            let files = files.existing(name, state.clone());
            (name.id, Row { files, state })
        };
        let state = Lock::new(State::at(listed.into_iter().map(row).collect()));
        Ok(Arc::new(Self {
            files,
            state,
            observer: OnceLock::new(),
            limits: Lock::default(),
        }))
    }

    pub(crate) fn disk(&self) -> &dyn Disk {
        self.files.disk()
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Records that a checkpoint has made `rows` durable, and has written these states.
    pub(crate) fn record_durable<'a>(
        &self,
        rows: Rows,
        written: impl Iterator<Item = (&'a Generation, &'a Arc<EntryEnd>)>,
    ) {
        let mut state = self.state();
        for (generation, end) in written {
            let files = generation.tenant().expect("the generation is a tenant's");
            files.set_stored(TenantState::of(end));
            generation.state().durable = end.clone();
            let is_written = |dirty: &Arc<Generation>| Arc::ptr_eq(&dirty.state().anchor, end);
            if state.dirty.get(&files.name.id).is_some_and(is_written) {
                state.dirty.remove(&files.name.id);
            }
        }
        state.durable = rows;
    }
}

impl State {
    /// Returns the state of a data directory whose files contain exactly `rows`.
    pub(crate) fn at(rows: Rows) -> Self {
        let digest = (rows.iter()).fold(0, |all, (id, row)| all ^ row.state.digest(*id));
        Self {
            pages: rows.values().map(Row::pages).sum(),
            committed: rows.clone(),
            anchored: rows.clone(),
            durable: rows,
            digest,
            digests: VecDeque::from([(0, digest)]),
            ..Self::default()
        }
    }

    /// Replaces all tenants with those of a snapshot. The open stores become stale.
    pub(crate) fn replace(&mut self, rows: Rows) {
        for pinned in self.pins.iter().filter_map(Weak::upgrade) {
            self.dirty.keys().for_each(|id| pinned.hold(*id));
        }
        let pins = std::mem::take(&mut self.pins);
        // A kept generation may have versions of an entry that was never finished.
        let open = rows.values().filter_map(|row| row.files.if_open());
        open.for_each(|generation| generation.abort_above(crate::Version(0)));
        *self = Self {
            pins,
            ..Self::at(rows)
        };
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.committed.is_empty() && self.anchored.is_empty() && self.durable.is_empty()
    }

    pub(crate) fn files_of(&self, id: DatabaseId) -> Option<Arc<TenantFiles>> {
        self.committed.get(&id).map(|row| row.files.clone())
    }

    pub(crate) fn state_of(&self, id: DatabaseId) -> TenantState {
        let row = self.committed.get(&id);
        row.map(|row| row.state.clone()).unwrap_or_default()
    }

    pub(crate) fn states(&self) -> Vec<TenantState> {
        Vec::from_iter(self.committed.values().map(|row| row.state.clone()))
    }

    /// Returns the row of a tenant whose files contain its committed state.
    pub(crate) fn clean(&self, id: DatabaseId) -> Option<&Row> {
        let is_clean = !self.changed.contains_key(&id) && !self.dirty.contains_key(&id);
        self.committed.get(&id).filter(|_| is_clean)
    }

    /// Records a new committed state of a tenant, or its removal.
    pub(crate) fn record(&mut self, id: DatabaseId, generation: Option<Arc<Generation>>) {
        let row = generation.as_deref().map(Row::committed);
        let position = row.as_ref().and_then(|row| row.state.position);
        let effect = self.unclosed.entry(position.map_or(0, |at| at.index));
        let effect = effect.or_default();
        for row in self.committed.get(&id).into_iter().chain(&row) {
            *effect ^= row.state.digest(id);
        }
        self.pages += row.as_ref().map_or(0, Row::pages);
        self.pages -= self.committed.get(&id).map_or(0, Row::pages);
        match row {
            Some(row) => self.committed.insert_mut(id, row),
            None if self.committed.remove_mut(&id) => {}
            None => return,
        }
        match generation
            .as_ref()
            .is_none_or(|it| it.state().committed.anchor)
        {
            true => self.unsettled.remove(&id),
            false => self.unsettled.insert(id),
        };
        self.changed.insert(id, generation);
    }

    /// Finishes an entry of the default database, and advances the anchor if possible.
    pub(crate) fn finish(
        &mut self,
        root: &Generation,
        finish: Finish,
    ) -> Result<Arc<EntryEnd>, StoreError> {
        let index = finish.position.index;
        let is_last = self.unclosed.range(index + 1..).next().is_none();
        let is_anchor = finish.anchor && self.is_settled() && is_last;
        let end = root.finish(finish, is_anchor, None)?;
        self.close_entry(index, is_anchor);
        Ok(end)
    }

    /// Finishes an entry of the default database without closing it.
    pub(crate) fn finish_early(
        &mut self,
        root: &Generation,
        finish: Finish,
    ) -> Result<(), StoreError> {
        let last = root.state().committed.position.map_or(0, |at| at.index);
        let anchor = false;
        root.finish(Finish { anchor, ..finish }, false, None)?;
        self.closed.get_or_insert(last);
        Ok(())
    }

    /// Closes an entry that the default database doesn't finish, or has finished early.
    pub(crate) fn pass(&mut self, index: u64) {
        self.close_entry(index, false);
        self.closed = Some(index);
    }

    pub(crate) fn is_settled(&self) -> bool {
        self.unsettled.is_empty()
    }

    /// Records that the default database has reached the entry at `index`.
    pub(crate) fn close_entry(&mut self, index: u64, is_anchor: bool) {
        self.closed = None;
        for (_, effect) in self.unclosed.extract_if(..=index, |_, _| true) {
            self.digest ^= effect;
        }
        if self.digests.back().map(|last| last.1) != Some(self.digest) {
            self.digests.push_back((index, self.digest));
            if self.digests.len() > STATES_MAX {
                self.digests.pop_front();
            }
        }
        if !is_anchor || self.changed.is_empty() {
            return;
        }
        self.pins.retain(|pinned| pinned.strong_count() > 0);
        for (id, generation) in std::mem::take(&mut self.changed) {
            (self.pins.iter().filter_map(Weak::upgrade)).for_each(|pinned| pinned.hold(id));
            self.dirty.remove(&id);
            if let Some(generation) = generation {
                let mut state = generation.state();
                state.anchor = state.committed.clone();
                drop(state);
                self.dirty.insert(id, generation);
            }
        }
        self.anchored = self.committed.clone();
    }

    /// Returns the checksum of all tenants after a recent entry. It is 0 without tenants.
    pub(crate) fn digest_at(&self, index: u64) -> Option<u64> {
        if self.closed.is_some_and(|closed| closed < index) {
            return None;
        }
        let later = self.digests.partition_point(|(since, _)| *since <= index);
        Some(self.digests[later.checked_sub(1)?].1)
    }

    /// Returns what a checkpoint of the anchor has to write, or `None` if no tenant has changed.
    pub(crate) fn due_at_anchor(&self) -> Option<Due> {
        let anchor = |it: &Arc<Generation>| (it.clone(), it.state().anchor.clone());
        (!self.anchored.ptr_eq(&self.durable)).then(|| Due {
            rows: self.anchored.clone(),
            changed: self.dirty.values().map(anchor).collect(),
        })
    }

    /// Returns what a checkpoint of the committed states has to write.
    pub(crate) fn due_now(&self) -> Due {
        let dirty = self.dirty.iter().map(|(id, it)| (id, Some(it)));
        let changed = self.changed.iter().map(|(id, it)| (id, it.as_ref()));
        let newest: BTreeMap<_, _> = dirty.chain(changed).collect();
        let committed = |it: &Arc<Generation>| (it.clone(), it.state().committed.clone());
        Due {
            rows: self.committed.clone(),
            changed: newest.into_values().flatten().map(committed).collect(),
        }
    }

    /// Pins all tenants at the anchor.
    pub(crate) fn pin(&mut self, tenants: &Arc<Tenants>, kind: PinKind) -> TenantPins {
        let pinned = Arc::new(Pinned {
            rows: self.anchored.clone(),
            kind,
            held: Lock::default(),
        });
        self.pins.retain(|pinned| pinned.strong_count() > 0);
        self.pins.push(Arc::downgrade(&pinned));
        let tenants = tenants.clone();
        TenantPins { tenants, pinned }
    }
}
