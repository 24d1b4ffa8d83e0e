//! Creates databases from a continuous backup: all of them for a new cluster, or one as a fork of
//! an earlier state.

use super::creation::NewRow;
use super::named_services::NamedServices;
use super::rewind::backup_error;
use crate::WRITE_WAIT_MAX;
use crate::files::{Prepared, failed};
use crate::initial_data::NamedData;
use futures_util::{StreamExt, TryStreamExt, stream};
use sqlrep_async_impl::async_impl;
use sqlrep_backup::databases::{Listed, Manifest, database_store, find_database};
use sqlrep_backup::salvage::{ADVICE, is_loss, restore_last_intact};
use sqlrep_backup::{BackupError, Goal, Plan, Store, restore_goal};
use sqlrep_core::{Binding, CatalogChange, CatalogError, Contents, DatabaseId, DatabaseRow, Retry};
use sqlrep_engine::settings::{ClusterSettings, DATABASES, DEFAULT_ALIASES};
use sqlrep_service::catalog::{Allowance, DEFAULT_DATABASE, DatabaseError};
use sqlrep_service::{FileError, NO_BACKUP};
use std::sync::Arc;

/// Number of databases that are restored at once.
const RESTORES_MAX: usize = 8;

/// Number of databases between two log messages about the progress.
const PROGRESS_EVERY: usize = 1000;

fn file_error(error: DatabaseError) -> FileError {
    match error {
        DatabaseError::Copy(error) => error,
        error => failed(error),
    }
}

impl NamedServices {
    /// Downloads and validates the state that a plan was made for.
    async fn fetch(
        &self,
        (store, plan): (Arc<dyn Store>, Plan),
        goal: Goal,
    ) -> Result<Prepared, FileError> {
        let loads = &self.default.loads;
        let restored = restore_goal(store, plan, goal, loads.scratch_path()?).await;
        let restored = restored.map_err(permanent_or_not)?;
        loads.validate(restored.open().map_err(failed)?).await
    }

    /// Creates `name` with the last state that the backup has of a database before a time.
    pub(super) async fn fork_backup(
        &self,
        (source, before_ms): (&str, i64),
        name: &str,
        bytes_max: Option<u64>,
    ) -> Result<Binding, DatabaseError> {
        if self.look_up(name).await.is_ok() {
            return Err(CatalogError::Exists.into());
        }
        let goal = Goal::Before(before_ms);
        let fetched = async {
            let no_backup = || FileError::Input(NO_BACKUP.to_owned());
            let root = self.backups.destination.as_ref().ok_or_else(no_backup)?;
            self.wait_for_state_at(before_ms).await?;
            let (plan, bytes_max) = if source == DEFAULT_DATABASE {
                let plan = Plan::find(root, goal).await.map_err(backup_error)?;
                (Some((root.clone(), plan)), 0)
            } else {
                let clock = self.default.storage.env().clock.clone();
                let row = find_database(&**root, source, Some(before_ms), clock).await;
                let row = row.map_err(backup_error)?;
                (
                    row.plan(&**root, goal).await.map_err(backup_error)?,
                    row.bytes_max,
                )
            };
            match plan {
                Some(plan) => Ok((Some(self.fetch(plan, goal).await?), bytes_max)),
                None => Ok((None, bytes_max)),
            }
        };
        let (file, inherited) = fetched.await.map_err(DatabaseError::Copy)?;
        if Allowance::decode(inherited) == Allowance::Reservation {
            let why = "at that time, the name was only reserved for an import".to_owned();
            return Err(DatabaseError::Copy(FileError::Input(why)));
        }
        let row = NewRow::named(name, bytes_max.unwrap_or(inherited));
        match file {
            Some(file) => self.create_from_file(row, file).await,
            None => self.create(row, Contents::Empty).await,
        }
    }

    /// A time in the future would select whatever happens to be uploaded.
    async fn wait_for_state_at(&self, time_ms: i64) -> Result<(), FileError> {
        let applied = self.peers.member.applied().borrow().map(|last| last.index);
        match applied.filter(|_| time_ms > self.now_ms().cast_signed()) {
            Some(index) => {
                let stored = self.backups.wait_until_stored(index, WRITE_WAIT_MAX);
                stored.await.map_err(failed)
            }
            None => Ok(()),
        }
    }

    /// Fails unless this node is still the one that loads the initial data. Otherwise clients may
    /// have begun to write.
    async fn check_loader(&self) -> Result<(), FileError> {
        self.refresh().await.map_err(failed)?;
        let settings = self.default.storage.settings.get();
        let record = settings.initial_data.as_ref();
        let is_loader = record.is_some_and(|record| record.is_pending_on(self.peers.node));
        is_loader.then_some(()).ok_or(FileError::Conflict)
    }

    async fn enable_as_in(&self, manifest: &Manifest) -> Result<(), FileError> {
        let from = self.peers.member.status().settings;
        let mut settings = ClusterSettings::decode(&from).map_err(failed)?;
        if !settings.databases {
            let checked = self
                .peers
                .check_members_support_switch(DATABASES, WRITE_WAIT_MAX);
            checked.await.map_err(failed)?;
        }
        settings.databases = true;
        let aliases = manifest.settings.get(DEFAULT_ALIASES);
        if let Some(aliases) = aliases.filter(|_| settings.default_aliases.is_empty()) {
            settings.default_aliases.clone_from(aliases);
        }
        let exists = |name: &str| manifest.live().any(|listed| listed.name == name);
        (settings.check_aliases_against(exists)).map_err(FileError::Input)?;
        let to = settings.encode().into();
        let changed = self.peers.member.change_settings(from, to, WRITE_WAIT_MAX);
        changed.await.map_err(failed)
    }

    fn row(&self, id: DatabaseId) -> Option<DatabaseRow> {
        self.peers.member.catalog().borrow().get(id).cloned()
    }

    pub(super) fn checksum(&self, id: DatabaseId) -> u64 {
        self.default.storage.store().state_of(id).checksum.0
    }

    /// Restores one database, or completes what an earlier attempt has left. Returns the cause if
    /// its backup is incomplete and that isn't accepted.
    async fn restore_one(
        &self,
        root: &dyn Store,
        listed: &Listed,
        accepts_loss: bool,
    ) -> Result<Option<BackupError>, FileError> {
        let (loads, to) = (&self.default.loads, self.default.loads.scratch_path()?);
        let newest = async {
            if self.has_state_of(listed) {
                return Ok(None);
            }
            let Some((store, plan)) = listed.plan(root, Goal::Newest).await? else {
                return Ok(None);
            };
            restore_goal(store, plan, Goal::Newest, to.clone())
                .await
                .map(Some)
        };
        let restored = match newest.await {
            Err(cause) if is_loss(&cause) && accepts_loss => {
                let store = database_store(root, listed.id).map_err(permanent_or_not)?;
                let last = restore_last_intact(&store, &to, &listed.name, &cause).await;
                match last.map_err(permanent_or_not)? {
                    // An empty database would pass for the lost one.
                    None => return Ok(None),
                    last => last,
                }
            }
            Err(cause) if is_loss(&cause) => return Ok(Some(cause)),
            newest => newest.map_err(permanent_or_not)?,
        };
        let file = match restored {
            Some(restored) => Some(loads.validate(restored.open().map_err(failed)?).await?),
            None => None,
        };
        self.install(listed, file).await.map(|()| None)
    }

    fn has_state_of(&self, listed: &Listed) -> bool {
        self.row(listed.id).is_some() && self.checksum(listed.id) == listed.checksum()
    }

    async fn install(&self, listed: &Listed, file: Option<Prepared>) -> Result<(), FileError> {
        let base = self.checksum(listed.id);
        self.check_loader().await?;
        let new = NewRow {
            id: Some(listed.id),
            ..NewRow::named(&listed.name, listed.bytes_max)
        };
        let (row, file) = match (self.row(listed.id), file) {
            (Some(row), file) => (row, file),
            (None, Some(file)) => {
                return self
                    .create_from_file(new, file)
                    .await
                    .map(drop)
                    .map_err(file_error);
            }
            (None, None) => {
                return self
                    .create(new, Contents::Empty)
                    .await
                    .map(drop)
                    .map_err(file_error);
            }
        };
        if let Some(file) = file {
            let target = self.service(row.binding).await.map_err(failed)?;
            target
                .loads
                .replicator
                .replicate(file.into_chunks(), Some(base))
                .await?;
            target.storage.note_load(listed.id);
        } else if !self.has_state_of(listed) {
            let what =
                "an earlier attempt restored a newer state; start with empty data directories";
            return Err(FileError::Input(what.to_owned()));
        }
        self.adjust(row, new).await.map_err(file_error)
    }

    async fn adjust(&self, row: DatabaseRow, wanted: NewRow<'_>) -> Result<(), DatabaseError> {
        let (database, bytes_max) = (row.binding, wanted.bytes_max);
        if row.bytes_max != bytes_max {
            self.change(CatalogChange::Limit {
                database,
                bytes_max,
            })
            .await?;
        }
        if row.deleted_ms.is_some() {
            let name = wanted.name.to_owned();
            self.change(CatalogChange::Name { database, name }).await?;
        }
        Ok(())
    }
}

/// Only a failed request is worth another attempt.
fn permanent_or_not(error: BackupError) -> FileError {
    match error.retry() {
        Retry::Safe => failed(error),
        _ => FileError::Input(error.to_string()),
    }
}

#[async_impl]
impl NamedData for NamedServices {
    async fn restore(
        &self,
        root: &dyn Store,
        manifest: &Manifest,
        accepts_loss: bool,
    ) -> Result<(), FileError> {
        // A cluster with one database may have taken over the destination of one with several.
        if manifest
            .settings
            .get(DATABASES)
            .is_some_and(|on| on == "false")
        {
            return Ok(());
        }
        self.check_loader().await?;
        self.enable_as_in(manifest).await?;
        // An earlier attempt may have read another state of the backup.
        let catalog = self.peers.member.catalog().borrow().clone();
        for row in catalog.live() {
            let listed = manifest.databases.get(&row.binding.id);
            if !listed.is_some_and(|listed| listed.is_live() && listed.name == row.name) {
                self.delete(row.binding).await.map_err(failed)?;
            }
        }
        let ids: Vec<DatabaseId> = manifest.live().map(|listed| listed.id).collect();
        let total = ids.len();
        let restore = |(done, id): (usize, DatabaseId)| async move {
            if done.is_multiple_of(PROGRESS_EVERY) {
                tracing::info!("restoring the named databases: {done} of {total}");
            }
            let listed = &manifest.databases[&id];
            let named = |what| format!("database {:?}: {what}", listed.name);
            Box::pin(self.restore_one(root, listed, accepts_loss))
                .await
                .map(|loss| loss.map(|cause| named(cause.to_string())))
                .map_err(|error| match error {
                    FileError::Input(what) => FileError::Input(named(what)),
                    FileError::Failed(what) => FileError::Failed(named(what)),
                    other => other,
                })
        };
        let restores = stream::iter(ids.into_iter().enumerate()).map(restore);
        let losses: Vec<_> = restores
            .buffer_unordered(RESTORES_MAX)
            .try_collect()
            .await?;
        let mut losses = Vec::from_iter(losses.into_iter().flatten());
        losses.sort_unstable();
        match losses.len() {
            0 => Ok(()),
            count => Err(FileError::Input(format!(
                "the backup is incomplete for {count} of {total} named databases:\n{}\n{ADVICE}",
                losses.join("\n")
            ))),
        }
    }
}
