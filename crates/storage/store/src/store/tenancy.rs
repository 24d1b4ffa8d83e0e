//! The methods of the default database's [`Store`] that manage its tenants.

use super::Store;
use crate::install::unexpected;
use crate::tenants::{self, State, TenantLimits, TenantObserver, TenantPins, TenantState};
use crate::{Finish, InstallEnd, Installer, PageCount, Pin, PinKind, StoreError};
use sqlrep_env::{DatabaseId, Executor};
use std::sync::{Arc, RwLock, Weak};

impl Store {
    /// Returns the store of the database `id`, which is empty until it has finished an entry. A
    /// tenant's store becomes stale, and must not be changed, once the tenant is removed or a
    /// snapshot is installed.
    ///
    /// # Errors
    ///
    /// Fails if the tenant's files are damaged, missing or unreadable.
    pub fn database(self: &Arc<Self>, id: DatabaseId) -> Result<Arc<Self>, StoreError> {
        if id == self.id {
            return Ok(self.clone());
        }
        let tenants = &self.shared.tenants;
        let mut opened = None;
        loop {
            let mut state = tenants.state();
            if let Some(store) = state.stores.get(&id).and_then(Weak::upgrade) {
                return Ok(store);
            }
            let files = state.files_of(id);
            let name = files.as_ref().map(|files| files.name);
            if let Some((_, generation)) = opened.take().filter(|(of, _)| *of == name) {
                let store = Arc::new(Self {
                    shared: self.shared.clone(),
                    id,
                    live: RwLock::new(generation),
                });
                state.stores.insert(id, Arc::downgrade(&store));
                return Ok(store);
            }
            // Opening reads files, so other databases must not wait for it.
            drop(state);
            let files = files.unwrap_or_else(|| tenants.files.allocate(id));
            opened = Some((name, files.open()?));
        }
    }

    /// Returns the ID of this store's database.
    #[must_use]
    pub const fn id(&self) -> DatabaseId {
        self.id
    }

    /// Returns the ID if the database is in the list of tenants. The default database has other
    /// files, which also record the position of all databases.
    pub(super) fn tenant_id(&self) -> Option<DatabaseId> {
        (self.id != DatabaseId::DEFAULT).then_some(self.id)
    }

    /// Sets the observer of all tenants. Only the first call has an effect.
    pub fn observe_tenants(&self, observer: Arc<dyn TenantObserver>) {
        self.shared.tenants.observer.get_or_init(|| observer);
    }

    /// Replaces the size limits of all tenants.
    pub fn limit_tenants(&self, limits: TenantLimits) {
        *self.shared.tenants.limits.lock() = Some(limits);
    }

    /// Returns this database's size limit in bytes if a change from `before` to `after` pages
    /// violates it. A database above its limit can still change as long as it doesn't grow.
    #[must_use]
    pub fn exceeded_limit(&self, before: PageCount, after: PageCount) -> Option<u64> {
        let id = self.tenant_id().filter(|_| after.0 > before.0)?;
        let bytes_max = self.shared.tenants.limits.lock().as_ref()?(id);
        let bytes = u64::from(after.0) * u64::from(self.page_size().bytes());
        (bytes_max > 0 && bytes > bytes_max).then_some(bytes_max)
    }

    /// Returns false for the stale store of a tenant.
    #[must_use]
    pub fn is_current(&self) -> bool {
        self.is_current_in(&self.shared.tenants.state())
    }

    fn is_current_in(&self, state: &State) -> bool {
        let current = |id| state.stores.get(&id).map(Weak::as_ptr);
        self.tenant_id().is_none_or(|id| current(id) == Some(self))
    }

    pub(super) fn assert_current(&self, state: &State, id: DatabaseId) {
        assert!(
            self.is_current_in(state),
            "the store of tenant {id} is stale"
        );
    }

    /// Removes the tenant `id` with the entry that is finished next. Its files are deleted once
    /// that entry is durable and they have no readers.
    pub fn remove_tenant(&self, id: DatabaseId) {
        let mut state = self.shared.tenants.state();
        state.stores.remove(&id);
        state.record(id, None);
    }

    /// Like [`finish`](Self::finish), for the default database while tenants still have to finish
    /// earlier entries. Call [`pass`](Self::pass) for those entries, and then for this one.
    ///
    /// # Errors
    ///
    /// As [`finish`](Self::finish).
    pub fn finish_early(&self, finish: Finish) -> Result<(), StoreError> {
        (self.shared.tenants.state()).finish_early(&self.live(), finish)
    }

    /// Records that all databases have finished the entries up to `index`.
    pub fn pass(&self, index: u64) {
        self.shared.tenants.state().pass(index);
    }

    /// Returns the committed state of the database `id`, without opening it.
    #[must_use]
    pub fn state_of(&self, id: DatabaseId) -> TenantState {
        match id == self.id {
            true => TenantState::of(&self.committed()),
            false => self.shared.tenants.state().state_of(id),
        }
    }

    /// Returns the committed states of all tenants, without opening them.
    #[must_use]
    pub fn tenant_states(&self) -> Vec<TenantState> {
        self.shared.tenants.state().states()
    }

    /// Returns the number of pages in all tenants.
    #[must_use]
    pub fn tenant_pages(&self) -> u64 {
        self.shared.tenants.state().pages
    }

    /// Returns the number of pins on all tenants.
    #[must_use]
    pub fn tenant_pins(&self) -> usize {
        let open = self.shared.memory.users().into_iter();
        open.filter(|it| it.tenant().is_some())
            .map(|it| it.pins.count())
            .sum()
    }

    /// Like [`checksum_at`](Self::checksum_at), for all databases together. Without tenants, both
    /// are equal.
    #[must_use]
    pub fn total_checksum_at(&self, index: u64) -> Option<u64> {
        let state = self.shared.tenants.state();
        Some(self.checksum_at(index)?.0 ^ state.digest_at(index)?)
    }

    /// Pins the anchor of the default database and of all tenants.
    #[must_use]
    pub fn pin_all(&self, kind: PinKind) -> (Pin, TenantPins) {
        let mut state = self.shared.tenants.state();
        (self.pin_anchor(kind), state.pin(&self.shared.tenants, kind))
    }

    /// Returns whether the files of the tenant `id` contain its committed state.
    #[must_use]
    pub fn is_tenant_clean(&self, id: DatabaseId) -> bool {
        self.shared.tenants.state().clean(id).is_some()
    }

    /// Starts receiving a tenant of the snapshot that `snapshot` receives. Pass the result to
    /// [`Installer::add_tenant`].
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn receive_tenant(
        &self,
        executor: &dyn Executor,
        snapshot: &Installer,
        id: DatabaseId,
        end: InstallEnd,
    ) -> Result<Installer, StoreError> {
        if !snapshot.has_tenants() {
            tenants::create_directory(&*self.shared.options.disk)?;
        }
        self.begin_tenant_install(executor, id, end)
    }

    pub(super) fn begin_tenant_install(
        &self,
        executor: &dyn Executor,
        id: DatabaseId,
        end: InstallEnd,
    ) -> Result<Installer, StoreError> {
        let (disk, files) = (self.shared.options.disk.clone(), &self.shared.tenants.files);
        Installer::begin_tenant(disk, files.allocate(id), self.page_size(), end, executor)
    }

    /// Makes the existing files of the tenant `id` a part of the snapshot that `snapshot` receives.
    ///
    /// # Errors
    ///
    /// Returns [`StoreError::Received`] unless those files contain `state`.
    pub fn keep_tenant(
        &self,
        snapshot: &mut Installer,
        id: DatabaseId,
        state: &TenantState,
    ) -> Result<(), StoreError> {
        let own = self.shared.tenants.state().clean(id).cloned();
        let own = own.filter(|own| own.state == *state);
        snapshot.add_row(own.ok_or_else(|| unexpected("a tenant that this node doesn't have"))?)
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        if let Some(id) = self.tenant_id() {
            let stores = &mut self.shared.tenants.state().stores;
            if stores.get(&id).is_some_and(|it| it.strong_count() == 0) {
                stores.remove(&id);
            }
        }
    }
}
