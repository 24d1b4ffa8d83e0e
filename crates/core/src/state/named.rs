//! The apply worker's handling of the named databases: their catalog, and *cuts*.
//!
//! A checkpoint needs an entry after which every database is settled. With many busy databases,
//! such an entry may never occur by itself, so the leader proposes a cut, which settles them all.
//!
//! Invariant: the apply worker keeps the machine of every unsettled database. Which other machines
//! are open therefore has no effect on any entry.

use crate::state::keys::Plan;
use crate::state::{Applier, Catalog, Item, Key, Keys, LoadEnd};
use crate::{
    AppliedState, Binding, CatalogChange, CatalogError, Contents, DatabaseId, EntryId,
    MachineError, StateMachine, codec,
};
use sqlrep_env::{Capacity, Executor, UnixMillis};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Whether the leader has to propose a cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CutNeed {
    None,
    Soon,
    Now,
}

/// The named databases that keep the applied state from being checkpointed.
pub(super) struct Unsettled<M> {
    machines: BTreeMap<DatabaseId, Arc<M>>,
    /// Whether a named database has changed since the last entry that left all of them settled.
    has_changed: bool,
}

impl<M> Default for Unsettled<M> {
    fn default() -> Self {
        Self {
            machines: BTreeMap::new(),
            has_changed: false,
        }
    }
}

/// Returns the state of a named database after the entry `at`. Only the default database stores
/// this crate's metadata.
pub(super) fn end_at(at: EntryId) -> AppliedState {
    AppliedState {
        id: Some(at),
        ..AppliedState::default()
    }
}

impl<M: StateMachine> Unsettled<M> {
    /// Records that a named database has finished an entry.
    pub(super) fn record(&mut self, id: DatabaseId, machine: &Arc<M>) {
        self.set(id, (!machine.is_settled()).then(|| machine.clone()));
    }

    /// Like [`record`](Self::record), with the machine only if the entry left it unsettled.
    pub(super) fn set(&mut self, id: DatabaseId, unsettled: Option<Arc<M>>) {
        self.has_changed = true;
        match unsettled {
            None => self.machines.remove(&id),
            Some(machine) => self.machines.insert(id, machine),
        };
    }

    /// Keeps a machine whose entry has failed, so that the retry sees what it remembers of that.
    pub(super) fn keep(&mut self, id: DatabaseId, machine: &Arc<M>) {
        self.machines.insert(id, machine.clone());
    }

    /// Settles the named databases with the entry `at`.
    pub(super) fn cut(&mut self, at: EntryId) -> Result<(), MachineError> {
        while let Some(first) = self.machines.first_entry() {
            first.get().cut();
            first.get().finish(end_at(at))?;
            first.remove();
        }
        self.has_changed = false;
        Ok(())
    }

    /// Returns the need for a cut, once the `default` database has finished an entry.
    pub(super) fn need(&mut self, default: &M, executor: &dyn Executor) -> CutNeed {
        self.has_changed = self.has_changed && !(self.machines.is_empty() && default.is_settled());
        match self.machines.len() {
            _ if !self.has_changed => CutNeed::None,
            count if executor.exceeds(Capacity::UnsettledDatabases, count + 1) => CutNeed::Now,
            1.. if default.databases().is_some_and(|it| it.is_crowded()) => CutNeed::Now,
            _ => CutNeed::Soon,
        }
    }
}

impl<M: StateMachine> Applier<M> {
    /// Settles all databases, except those that the lookahead has already taken past the cut.
    pub(super) fn cut(&mut self, at: EntryId) -> Result<(), MachineError> {
        let lookahead = &self.state.lookahead;
        let is_due = |id| !lookahead.is_ahead(id, at.index);
        self.unsettled.machines.retain(|id, _| is_due(*id));
        self.unsettled.cut(at)?;
        if is_due(DatabaseId::DEFAULT) {
            self.state.machine.cut();
        }
        lookahead.record_cut(at.index);
        Ok(())
    }

    /// Applies a change of the catalog, unless its key is known. Returns the keys with its outcome,
    /// and the new catalog.
    pub(super) fn change_catalog(
        &mut self,
        (at, body): (EntryId, &[u8]),
        (change, new): (&CatalogChange, DatabaseId),
        key: Key,
    ) -> Result<(Keys, Catalog), MachineError> {
        let (mut keys, mut catalog) = (self.keys.clone(), self.catalog.clone());
        let (items, limits) = ([Item { key: Some(key) }], self.state.key_limits);
        let plan = Plan::of(&keys, limits, at, &items);
        if plan.skip().contains(&true) {
            return Ok((keys, catalog));
        }
        let state = self.state.clone();
        let databases = state.databases()?;
        let time = UnixMillis(body.first_chunk().map_or(0, |it| u64::from_le_bytes(*it)));
        let outcome: Result<Binding, CatalogError> =
            catalog.apply(change, (at.index, new), |id| databases.summary(id).bytes);
        match (change, &outcome) {
            (CatalogChange::Create { contents, .. }, Ok(_)) => match contents {
                Contents::Empty => {}
                Contents::CopyOf(source) => databases.fork(source.id, new, (at, time))?,
                Contents::File(file) => databases.fill(file, new, (at, time))?,
            },
            (CatalogChange::Purge { database }, Ok(_)) => {
                if self
                    .staged
                    .as_ref()
                    .is_some_and(|it| it.database == database.id)
                {
                    self.drop_load(LoadEnd::Dropped);
                }
                self.unsettled.machines.remove(&database.id);
                databases.remove(database.id);
            }
            _ => {}
        }
        self.unsettled.has_changed = true;
        plan.record(&mut keys, &items, |_, _| Some(codec::encode(&outcome)));
        keys.expire(at.index, limits);
        Ok((keys, catalog))
    }
}
