//! The methods of [`Store`] that change or verify its files: checkpoints, installs and quarantine.

use super::{CheckpointBacklog, Store};
use crate::checkpoint::CheckpointState;
use crate::current::generation_dir;
use crate::generation::Generation;
use crate::install::{Received, unexpected};
use crate::open::{generations, open_generation};
use crate::retired::Retired;
use crate::tenants::{self, Rows};
use crate::{
    Checkpoint, InstallEnd, Installer, PageNumber, PinKind, Position, Progress, StoreError,
    quarantine,
};
use sqlrep_env::{Executor, InlineExecutor};
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};

impl Store {
    /// Returns the work that has accumulated since the last checkpoint.
    #[must_use]
    pub fn checkpoint_due(&self) -> CheckpointBacklog {
        let live = self.live();
        let entries = live.state().entries;
        CheckpointBacklog {
            image_bytes: live.memory.dirty_bytes.load(Ordering::Relaxed),
            entries,
        }
    }

    /// Starts a checkpoint of the [anchor](Self::anchor) state, provided that this state is at or
    /// before `log_durable`. `None` means no limit.
    ///
    /// Returns `None` if there is nothing to checkpoint or a checkpoint is already in progress. The
    /// checkpoints of the default database include the tenants, which have none of their own.
    #[must_use]
    pub fn begin_checkpoint(&self, log_durable: Option<Position>) -> Option<Checkpoint> {
        if self.tenant_id().is_some() {
            return None;
        }
        let live = self.live();
        self.resume_or(&live, || {
            // The anchor must not advance before its images are protected from pruning.
            let tenants = self.shared.tenants.state();
            let end = {
                let state = live.state();
                let newer = state.anchor.position > state.durable.position;
                let logged = log_durable.is_none_or(|limit| state.anchor.position <= Some(limit));
                (newer && logged).then(|| state.anchor.clone())
            };
            Some(CheckpointState::new(&live, end?, tenants.due_at_anchor()))
        })
    }

    fn resume_or(
        &self,
        root: &Arc<Generation>,
        new: impl FnOnce() -> Option<CheckpointState>,
    ) -> Option<Checkpoint> {
        let slice_bytes = self.shared.options.checkpoint_slice_bytes;
        Checkpoint::begin(root.clone(), self.shared.tenants.clone(), slice_bytes, new)
    }

    /// Starts receiving a complete database.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn begin_install(&self, end: InstallEnd) -> Result<Installer, StoreError> {
        self.begin_install_on(&InlineExecutor, end)
    }

    /// Like [`begin_install`](Self::begin_install), but a worker of `executor` syncs the received
    /// pages in the background.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn begin_install_on(
        &self,
        executor: &dyn Executor,
        end: InstallEnd,
    ) -> Result<Installer, StoreError> {
        if let Some(id) = self.tenant_id() {
            tenants::create_directory(&*self.shared.options.disk)?;
            return self.begin_tenant_install(executor, id, end);
        }
        let newest = generations(&*self.shared.options.disk)?
            .last()
            .copied()
            .unwrap_or(0);
        let number = newest.max(self.live().number) + 1;
        let disk = self.shared.options.disk.clone();
        Installer::begin(disk, number, self.page_size(), end, executor)
    }

    /// Atomically and durably makes a completely received database the live one. Existing pins
    /// continue to read the old database. No checkpoint may be in progress, and no writer may be
    /// open. A tenant's new database is durable only after the next checkpoint.
    ///
    /// # Errors
    ///
    /// Returns [`StoreError::Received`] if the install is incomplete, or a disk error. The old
    /// database then stays live, unless the error requires the process to stop.
    pub fn install(&self, installer: Installer) -> Result<(), StoreError> {
        let (number, rows) = match (installer.received()?, self.tenant_id()) {
            (
                Received::Default {
                    generation,
                    tenants,
                },
                None,
            ) => (generation, tenants),
            (Received::Tenant(row), Some(id)) if row.files.name.id == id => {
                let generation = row.files.open()?;
                let mut tenants = self.shared.tenants.state();
                self.assert_current(&tenants, id);
                tenants.record(id, Some(generation.clone()));
                if let Some(observer) = self.shared.tenants.observer.get() {
                    observer.loaded(id, &generation.state().committed);
                }
                self.set_live(generation);
                return Ok(());
            }
            _ => return Err(unexpected("another database")),
        };
        let shared = &*self.shared;
        let generation = open_generation(&shared.options, number, Some(shared.memory.clone()))?;
        let checkpoint = match &rows {
            Some(rows) => self.check_kept_tenants(rows).map(|()| None)?,
            None => self.carry_tenants_to(&generation)?,
        };
        // From this point `db/current` may refer to the new generation, even if the switch reports
        // an error. Keep its files; the next open removes whichever generation isn't live.
        installer.keep_on_disk();
        if let Err(error) = shared.current.lock().switch(number) {
            std::mem::forget((rows, checkpoint));
            return Err(error);
        }
        shared.retired.lock().push(Retired::of(&self.live()));
        let index = generation.state().durable.position.map_or(0, |at| at.index);
        let mut tenants = shared.tenants.state();
        match rows {
            Some(rows) => {
                tenants.replace(rows);
                (shared.tenants.observer.get()).inspect(|observer| observer.replaced_all());
            }
            None => tenants.close_entry(index, true),
        }
        // Dropping the checkpoint stores it in the generation, where the next one resumes it.
        drop(checkpoint);
        self.set_live(generation);
        shared.generation.store(number, Ordering::Release);
        shared.memory.dirty_bytes.store(0, Ordering::Relaxed);
        Ok(())
    }

    fn set_live(&self, generation: Arc<Generation>) {
        *self.live.write().unwrap_or_else(PoisonError::into_inner) = generation;
    }

    /// Fails if a tenant that a snapshot has left out has changed since then.
    fn check_kept_tenants(&self, rows: &Rows) -> Result<(), StoreError> {
        let tenants = self.shared.tenants.state();
        for (id, row) in rows {
            let is_kept = (tenants.files_of(*id)).is_some_and(|own| Arc::ptr_eq(&own, &row.files));
            if is_kept && tenants.clean(*id).is_none_or(|own| own.state != row.state) {
                return Err(unexpected("a tenant that has changed during the transfer"));
            }
        }
        Ok(())
    }

    /// Prepares a checkpoint of the tenants in `loaded`, which is about to become the default
    /// database. Its position is durable from then on, so the tenants must have reached it too.
    fn carry_tenants_to(&self, loaded: &Arc<Generation>) -> Result<Option<Checkpoint>, StoreError> {
        let tenants = &self.shared.tenants;
        if tenants.state().is_empty() {
            return Ok(None);
        }
        assert!(
            tenants.state().is_settled(),
            "a load must be an anchor of every tenant"
        );
        // Only the journal in the old directory can complete the files that it has begun to change.
        if let Some(mut unfinished) = self.resume_or(&self.live(), || None) {
            while matches!(unfinished.step()?, Progress::More) {}
        }
        let (end, due) = (loaded.state().durable.clone(), tenants.state().due_now());
        let new = || Some(CheckpointState::new(loaded, end, Some(due)));
        let checkpoint = self.resume_or(loaded, new);
        let mut checkpoint = checkpoint.expect("a new generation has no checkpoint");
        checkpoint.prepare_for_switch()?;
        Ok(Some(checkpoint))
    }

    /// Performs one step of deleting a replaced database that no longer has readers. Returns
    /// `false` if there is no such database.
    ///
    /// # Errors
    ///
    /// Fails on a disk error. The rest of that database then remains until the next open.
    pub fn reclaim_step(&self) -> Result<bool, StoreError> {
        let unread = self
            .shared
            .retired
            .lock()
            .extract_if(.., |one| one.has_no_readers())
            .next();
        let Some(unread) = unread else {
            return self.shared.tenants.files.reclaim_step();
        };
        let left = unread.shrink(&*self.shared.options.disk)?;
        self.shared.retired.lock().extend(left);
        Ok(true)
    }

    /// Reads every page of the base file and returns the pages that don't match their hash.
    /// Divergence checks and offline checks use this (safety rules 7 (page hashes) and 31
    /// (divergence)).
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn verify_pages(&self) -> Result<Vec<PageNumber>, StoreError> {
        let pin = self.pin_anchor(PinKind::Backup);
        pin.generation.damaged_pages(&pin.end)
    }

    /// Durably quarantines this database until another one is installed (safety rule 31:
    /// divergence).
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn distrust(&self, why: &str) -> Result<(), StoreError> {
        quarantine::mark(&*self.shared.options.disk, &self.directory(), why)
    }

    /// Returns the reason why this database is quarantined, or `None` if it isn't.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn distrusted(&self) -> Result<Option<String>, StoreError> {
        quarantine::reason(&*self.shared.options.disk, &self.directory())
    }

    /// Returns the directory of the default database, whose marker quarantines the tenants too.
    fn directory(&self) -> String {
        generation_dir(self.shared.generation.load(Ordering::Acquire))
    }
}
