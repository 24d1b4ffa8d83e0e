//! Keeps the manifest's rows in line with the catalog and with the uploads.

use crate::backup::manager::BackupManager;
use crate::settings::{DATABASES, DEFAULT_ALIASES};
use sqlrep_backup::databases::{Listed, Manifest, ManifestWriter, Upload, require_manifest};
use sqlrep_backup::{BackupError, losses};
use sqlrep_core::{Catalog, ClusterId, DatabaseId, DatabaseRow};
use std::sync::Arc;

/// The manifest's setting with the last entry that its names and limits reflect.
const CATALOG_INDEX: &str = "catalog_index";

/// Maximum time for which a change of the maintenance schedule alone isn't stored. Losing it only
/// makes the next leader repeat a visit.
const SCHEDULE_DELAY_MS: u64 = 60_000;

pub(super) struct Rows {
    manager: Arc<BackupManager>,
    pub(super) writer: ManifestWriter,
    /// The catalog that the rows follow, and an entry up to which it has all changes.
    catalog: Option<(Catalog, u64)>,
    /// The last entry of that catalog that gave or took a name.
    last_named: u64,
    /// The last applied entry when the manifest was read.
    opened: u64,
    /// Whether a restore would notice the changes that aren't stored yet.
    is_outdated: bool,
    pub(super) stored_ms: Option<i64>,
}

impl Rows {
    pub(super) fn new(
        manager: Arc<BackupManager>,
        mut writer: ManifestWriter,
        cluster: ClusterId,
    ) -> Self {
        let is_own = writer.stamp().is_some_and(|it| it.cluster == cluster.0);
        let catalog = manager.member.catalog().borrow().clone();
        // A restored cluster continues the rows of its predecessor.
        let is_known = |id: &u64| catalog.get(DatabaseId(*id)).is_some();
        if !is_own && !writer.manifest().databases.keys().any(is_known) {
            writer.set_setting(Manifest::PARTIAL, true.to_string());
        }
        Self {
            is_outdated: !is_own,
            opened: manager.applied_index(),
            manager,
            writer,
            catalog: None,
            last_named: 0,
            stored_ms: None,
        }
    }

    pub(super) fn get(&self, id: u64) -> Option<&Listed> {
        self.writer.manifest().databases.get(&id)
    }

    /// Returns whether the catalog that the rows follow has this database.
    pub(super) fn knows(&self, id: u64) -> bool {
        (self.catalog.as_ref()).is_some_and(|it| it.0.get(DatabaseId(id)).is_some())
    }

    /// Returns the entry that gave a database its name, if the manifest doesn't list it yet.
    pub(super) fn unlisted_since(&self, id: u64) -> Option<u64> {
        let row = self.catalog.as_ref()?.0.get(DatabaseId(id))?;
        self.get(id).is_none().then_some(row.binding.since.0)
    }

    /// Returns the last entry that the stored names and limits reflect.
    pub(super) fn stored_catalog_index(&self) -> Option<u64> {
        self.writer
            .manifest()
            .settings
            .get(CATALOG_INDEX)?
            .parse()
            .ok()
    }

    /// Records a loss if the stored manifest lacks a name or a database's first data, although they
    /// were `reported` as backed up before it was read. Other lost changes don't mislead a restore.
    pub(super) async fn record_loss(
        &mut self,
        cluster: ClusterId,
        reported: u64,
    ) -> Result<(), BackupError> {
        let stamp = self.writer.stamp();
        let is_foreign = stamp.is_some_and(|it| it.cluster != cluster.0);
        let Some(named) = self.stored_catalog_index().filter(|_| !is_foreign) else {
            return Ok(());
        };
        let complete = stamp.map_or(0, |it| it.index);
        let is_lost = |row: &DatabaseRow| {
            let (id, since) = (row.binding.id.0, row.binding.since.0);
            let had_data = || {
                let state = self.manager.tenants.state_up_to(id, reported);
                state.is_some_and(|(index, checksum)| index > complete && checksum != 0)
            };
            let is_empty = self.get(id).is_none_or(|row| row.upload.is_none());
            (named < since && since <= reported) || (is_empty && had_data())
        };
        let catalog = self.manager.member.catalog().borrow().clone();
        if !catalog.live().chain(catalog.deleted()).any(is_lost) {
            return Ok(());
        }
        self.writer.set_setting(Manifest::PARTIAL, true.to_string());
        losses::record(&**self.writer.destination(), self.writer.newest()).await
    }

    /// Copies the catalog as of the entry `applied`, or of a later one.
    pub(super) fn follow_catalog(&mut self, applied: u64) {
        let catalog = self.manager.member.catalog().borrow().clone();
        let old = self.catalog.replace((catalog.clone(), applied));
        let settings = self.manager.settings.get();
        self.is_outdated |= self
            .writer
            .set_setting(DATABASES, settings.databases.to_string());
        self.is_outdated |=
            (self.writer).set_setting(DEFAULT_ALIASES, settings.default_aliases.clone());
        if old.is_some_and(|(old, _)| old.is_same(&catalog)) {
            return;
        }
        let rows = || catalog.live().chain(catalog.deleted());
        self.last_named = rows().map(|row| row.binding.since.0).max().unwrap_or(0);
        let listed = self.writer.manifest().databases.keys().copied();
        let purged = listed.filter(|id| catalog.get(DatabaseId(*id)).is_none());
        let ids: Vec<u64> = rows().map(|row| row.binding.id.0).chain(purged).collect();
        for id in ids {
            self.update(id, self.get(id).and_then(|row| row.upload));
        }
    }

    /// Records the newest file of a database, whose backup then needs a visit.
    pub(super) fn record(&mut self, id: u64, upload: Option<Upload>) {
        let before = self.get(id).and_then(|row| row.upload);
        self.update(id, upload);
        if upload.is_some() && upload != before {
            let next = self
                .manager
                .backup
                .levels
                .next_visit_ms(self.manager.now_ms());
            let due = self.get(id).and_then(|row| row.due_ms);
            self.schedule(id, Some(due.map_or(next, |due| due.min(next))));
        }
    }

    fn update(&mut self, id: u64, upload: Option<Upload>) {
        let (old, now_ms) = (self.get(id).cloned(), self.manager.now_ms());
        let current = self
            .catalog
            .as_ref()
            .and_then(|it| it.0.get(DatabaseId(id)));
        let new = match (current, old) {
            (None, None) => return,
            (None, Some(old)) => {
                let purged_ms = old.purged_ms.unwrap_or(now_ms);
                Listed {
                    due_ms: old
                        .due_ms
                        .filter(|_| old.purged_ms.is_some())
                        .or(Some(now_ms)),
                    purged_ms: Some(purged_ms),
                    upload,
                    ..old
                }
            }
            // A fork must not be restored as an empty database.
            (Some(_), old)
                if upload.is_none()
                    && !old.as_ref().is_some_and(Listed::is_live)
                    && self.manager.tenants.state(id).pages.0 > 0 =>
            {
                return;
            }
            (Some(row), old) => Listed {
                id,
                name: row.name.clone(),
                bytes_max: row.bytes_max,
                deleted_ms: row.deleted_ms.map(u64::cast_signed),
                purged_ms: None,
                upload,
                due_ms: old.and_then(|old| old.due_ms),
            },
        };
        self.is_outdated |= self.writer.set(id, Some(new));
    }

    /// Sets the time of a database's next visit.
    pub(super) fn schedule(&mut self, id: u64, due_ms: Option<i64>) {
        if let Some(row) = self.get(id).cloned() {
            self.writer.set(id, Some(Listed { due_ms, ..row }));
        }
    }

    fn lists_all(&self) -> bool {
        let is_listed = |row: &DatabaseRow| self.get(row.binding.id.0).is_some();
        (self.catalog.as_ref()).is_some_and(|it| it.0.live().all(is_listed))
    }

    /// Stores the manifest if that is needed. All changes up to `complete` must be in its rows.
    pub(super) async fn store(
        &mut self,
        cluster: ClusterId,
        complete: u64,
    ) -> Result<(), BackupError> {
        if self.writer.manifest().is_partial() && (complete >= self.opened || self.lists_all()) {
            self.is_outdated |= self
                .writer
                .set_setting(Manifest::PARTIAL, false.to_string());
        }
        let now_ms = self.manager.now_ms();
        let is_recent = |then: i64| then.abs_diff(now_ms) < SCHEDULE_DELAY_MS;
        let is_due = self.writer.has_changed_rows() && !self.stored_ms.is_some_and(is_recent);
        let applied = self.catalog.as_ref().map_or(0, |it| it.1);
        // Even if renamings cancel each other, `record_loss` expects the stored index to pass them.
        let is_renamed = self.stored_catalog_index() < Some(self.last_named.min(applied));
        if self.is_outdated || is_due || is_renamed {
            self.writer.set_setting(CATALOG_INDEX, applied.to_string());
            self.writer.store((cluster.0, complete), now_ms).await?;
            if self.stored_ms.is_none() {
                require_manifest(&*self.manager.backup.store).await?;
            }
            (self.is_outdated, self.stored_ms) = (false, Some(now_ms));
        }
        Ok(())
    }
}
