//! Keeps the manifest's rows in line with the catalog and with the uploads.

use crate::manager::BackupManager;
use sqlrep_backup::databases::{Listed, Manifest, ManifestWriter, Upload};
use sqlrep_backup::{BackupError, Owner};
use sqlrep_core::{Catalog, ClusterId, DatabaseId, DatabaseRow};
use sqlrep_engine::settings::{DATABASES, DEFAULT_ALIASES};
use std::sync::Arc;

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
        let is_known = |id: &DatabaseId| catalog.get(*id).is_some();
        let is_related = writer
            .required()
            .owners
            .contains(&Owner::Cluster(cluster.0))
            && writer.manifest().databases.keys().any(is_known);
        if writer.has_lost_files() || !(is_own || is_related) {
            writer.set_setting(Manifest::PARTIAL, true.to_string());
        }
        Self {
            is_outdated: !is_own || writer.has_lost_files(),
            opened: manager.applied_index(),
            manager,
            writer,
            catalog: None,
            last_named: 0,
            stored_ms: None,
        }
    }

    pub(super) fn get(&self, id: DatabaseId) -> Option<&Listed> {
        self.writer.manifest().databases.get(&id)
    }

    /// Returns whether the catalog that the rows follow has this database.
    pub(super) fn knows(&self, id: DatabaseId) -> bool {
        (self.catalog.as_ref()).is_some_and(|it| it.0.get(id).is_some())
    }

    /// Returns the entry that gave a database its name, if the manifest doesn't list it yet.
    pub(super) fn unlisted_since(&self, id: DatabaseId) -> Option<u64> {
        let row = self.catalog.as_ref()?.0.get(id)?;
        self.get(id).is_none().then_some(row.binding.since.0)
    }

    /// Returns the last entry that the stored names and limits reflect.
    pub(super) fn stored_catalog_index(&self) -> Option<u64> {
        self.writer
            .manifest()
            .settings
            .get(Manifest::CATALOG_INDEX)?
            .parse()
            .ok()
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
        let purged = listed.filter(|id| catalog.get(*id).is_none());
        let ids: Vec<DatabaseId> = rows().map(|row| row.binding.id).chain(purged).collect();
        for id in ids {
            self.update(id, self.get(id).and_then(|row| row.upload));
        }
    }

    /// Records the newest file of a database, whose backup then needs a visit.
    pub(super) fn record(&mut self, id: DatabaseId, upload: Option<Upload>) {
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

    fn update(&mut self, id: DatabaseId, upload: Option<Upload>) {
        let (old, now_ms) = (self.get(id).cloned(), self.manager.now_ms());
        let current = self.catalog.as_ref().and_then(|it| it.0.get(id));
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
                    && self.manager.named_tracker.state(id).pages.0 > 0 =>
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

    /// Makes the next call of [`store`](Self::store) add a transaction, even without a change.
    pub(super) fn mark_outdated(&mut self) {
        self.is_outdated = true;
    }

    /// Sets the time of a database's next visit.
    pub(super) fn schedule(&mut self, id: DatabaseId, due_ms: Option<i64>) {
        if let Some(row) = self.get(id).cloned() {
            self.writer.set(id, Some(Listed { due_ms, ..row }));
        }
    }

    fn lists_all(&self, cluster: ClusterId) -> bool {
        let is_current = |row: &Listed| {
            row.upload.is_some_and(|it| it.stamp.cluster == cluster.0)
                || row.checksum() == self.manager.named_tracker.state(row.id).checksum.0
        };
        let is_listed = |row: &DatabaseRow| {
            let listed = self.get(row.binding.id);
            listed.is_some_and(|row| row.is_live() && is_current(row))
        };
        (self.catalog.as_ref()).is_some_and(|it| it.0.live().all(is_listed))
    }

    /// Stores the manifest if that is needed. All changes up to `complete` must be in its rows.
    pub(super) async fn store(
        &mut self,
        cluster: ClusterId,
        complete: u64,
    ) -> Result<(), BackupError> {
        if self.writer.manifest().is_partial()
            && (complete >= self.opened || self.lists_all(cluster))
        {
            self.is_outdated |= self
                .writer
                .set_setting(Manifest::PARTIAL, false.to_string());
        }
        let now_ms = self.manager.now_ms();
        let is_recent = |then: i64| then.abs_diff(now_ms) < SCHEDULE_DELAY_MS;
        let is_due = self.writer.has_changed_rows() && !self.stored_ms.is_some_and(is_recent);
        let applied = self.catalog.as_ref().map_or(0, |it| it.1);
        // If renamings cancel each other, only this index stops a node that has applied just one.
        let is_renamed = self.stored_catalog_index() < Some(self.last_named.min(applied));
        if self.is_outdated || is_due || is_renamed {
            self.writer
                .set_setting(Manifest::CATALOG_INDEX, applied.to_string());
            self.writer.store((cluster.0, complete), now_ms).await?;
            (self.is_outdated, self.stored_ms) = (false, Some(now_ms));
        }
        let newest = (cluster.0, self.manager.applied_index());
        self.writer
            .require(&*self.manager.backup.store, newest)
            .await
    }
}
