//! Keeps the stored manifest up to date.
//!
//! Unlike a database's pages, the manifest's pages don't follow from the log. Its transactions are
//! therefore numbered one by one, so that the second of two leaders that write fails. Numbers
//! are skipped only where files may be lost, and every writer skips the same ones.

use super::manifest::{Listed, Manifest};
use super::manifest_file::{ManifestFile, PAGE_BYTES, download, invalid};
use super::paths::below;
use super::{Requirement, resume};
use crate::error::BackupError;
use crate::origin::Origin;
use crate::plan::{Goal, Plan};
use crate::stamp::Stamp;
use crate::store::{MANIFEST_PATH, Store};
use crate::writer::{PageSource, Writer};
use futures_util::TryFutureExt;
use sqlrep_env::{Clock, DatabaseId, Lock};
use sqlrep_ltx::{PageSize, Txid};
use std::collections::BTreeSet;
use std::error::Error;
use std::sync::Arc;

/// Any number of lost files may have followed the required one. If they reappear, the snapshot that
/// has replaced them must still be the newest file.
const SKIPPED_AFTER_LOSS: u64 = 1 << 32;

/// Returns the transaction with which a new manifest continues. If the destination was emptied, it
/// is above the numbers of the previous manifest, whose files may be copied back.
fn first_revision(unix_ms: u64) -> Txid {
    Txid(unix_ms.clamp(1, 1 << 42) << 20)
}

/// The manifest, with the changes that haven't been stored yet.
pub struct ManifestWriter {
    store: Arc<dyn Store>,
    writer: Writer,
    manifest: Manifest,
    /// A connection can't be shared, and the lock lets a future borrow this struct.
    file: Lock<ManifestFile>,
    /// The newest stored file, or `None` if there is no usable one.
    stored: Option<Arc<[u8]>>,
    required: Requirement,
    /// It is chosen before the files are listed, so that a paused leader can't overtake the next.
    first_revision: Txid,
    /// Whether a restore from the stored transaction would lack a name, a limit, a setting or a
    /// database's first data.
    is_revised: bool,
    changed: BTreeSet<DatabaseId>,
    digest: u64,
    /// The times of outstanding maintenance, with the IDs of the databases.
    due: BTreeSet<(i64, DatabaseId)>,
}

impl ManifestWriter {
    /// Reads the manifest at the destination `root`. A damaged one is replaced by an empty one.
    ///
    /// # Errors
    ///
    /// Fails if a request to the destination fails, or if a newer release wrote the manifest.
    pub async fn open(root: &dyn Store, clock: Arc<dyn Clock>) -> Result<Self, BackupError> {
        let store = below(root, MANIFEST_PATH)?;
        let first_revision = first_revision(clock.wall().0);
        let required = Requirement::read(root).await?.unwrap_or_default();
        let writer = resume(store.clone()).await?;
        let (mut stored, mut damage) = (None, writer.damage().map(ToString::to_string));
        if damage.is_none() && writer.last().is_some() {
            let plan = Plan::find(&store, Goal::Txid(writer.newest())).await?;
            match download(&store, plan, clock).await {
                Ok(image) => stored = Some(Arc::<[u8]>::from(image)),
                Err(why) if why.is_damage() => damage = Some(why.to_string()),
                Err(why) => return Err(why.error),
            }
        }
        let (file, manifest) = match &stored {
            Some(image) => ManifestFile::open(&*store, image)?,
            None => {
                let file = ManifestFile::new().map_err(|error| invalid(&*store, error))?;
                (file, Manifest::default())
            }
        };
        let rows = || manifest.databases.values();
        let opened = Self {
            digest: rows().fold(0, |all, row| all ^ row.digest()),
            due: rows()
                .filter_map(|row| Some((row.due_ms?, row.id)))
                .collect(),
            file: Lock::new(file),
            changed: BTreeSet::new(),
            is_revised: manifest.revision().is_none(),
            first_revision,
            required,
            store,
            writer,
            manifest,
            stored,
        };
        let loss = (opened.has_lost_files()).then_some("its newest files are missing");
        if let Some(error) = damage.as_deref().or(loss) {
            tracing::error!(%error, "the backup's list of databases is damaged; storing a new one");
        }
        Ok(opened)
    }

    /// Returns the manifest's own backup.
    #[must_use]
    pub const fn destination(&self) -> &Arc<dyn Store> {
        &self.store
    }

    /// Returns the manifest as it will be stored next.
    #[must_use]
    pub const fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    /// Returns the newest stored transaction.
    #[must_use]
    pub fn newest(&self) -> Txid {
        self.writer.newest()
    }

    /// Returns what the destination requires of the manifest.
    #[must_use]
    pub const fn required(&self) -> &Requirement {
        &self.required
    }

    /// Returns whether the stored manifest lacks the required transaction.
    #[must_use]
    pub fn has_lost_files(&self) -> bool {
        self.manifest.meets_up_to(self.newest()) < self.required.txid
    }

    /// Returns the stamp of the stored manifest, or `None` if there is no usable one.
    #[must_use]
    pub fn stamp(&self) -> Option<Stamp> {
        self.stored.as_ref().and(self.newest_stamp())
    }

    /// Returns the stamp of the newest file, if its header is intact.
    #[must_use]
    pub fn newest_stamp(&self) -> Option<Stamp> {
        let last = self.writer.last().filter(|last| last.max == self.newest());
        last.and_then(Stamp::of)
    }

    /// Returns whether a row differs from the stored manifest.
    #[must_use]
    pub fn has_changed_rows(&self) -> bool {
        !self.changed.is_empty()
    }

    /// Returns the databases whose maintenance is due, beginning with the most overdue one.
    pub fn due(&self, now_ms: i64) -> impl Iterator<Item = &Listed> {
        let due = self.due.range(..=(now_ms, DatabaseId(u64::MAX)));
        due.map(|(_, id)| &self.manifest.databases[id])
    }

    /// Sets a setting, and returns whether it has changed.
    pub fn set_setting(&mut self, name: &str, value: String) -> bool {
        let old = self
            .manifest
            .settings
            .insert(name.to_owned(), value.clone());
        let has_changed = old != Some(value);
        self.is_revised |= has_changed && name != Manifest::CATALOG_INDEX;
        has_changed
    }

    /// Replaces or removes the row of a database, and returns whether it has changed.
    pub fn set(&mut self, id: DatabaseId, row: Option<Listed>) -> bool {
        let (old, new) = (self.manifest.databases.get(&id), row.as_ref());
        if old == new {
            return false;
        }
        self.is_revised |= old.map(Listed::description) != new.map(Listed::description);
        if let Some(old) = self.manifest.databases.remove(&id) {
            self.digest ^= old.digest();
            old.due_ms.map(|time| self.due.remove(&(time, id)));
        }
        if let Some(new) = row {
            self.digest ^= new.digest();
            self.due.extend(new.due_ms.map(|time| (time, id)));
            self.manifest.databases.insert(id, new);
        }
        self.changed.insert(id);
        true
    }

    /// Stores the manifest. All changes up to the log entry `index` must be in the backup.
    ///
    /// # Errors
    ///
    /// Fails if the upload fails or another writer came first. Open the manifest again then.
    pub async fn store(
        &mut self,
        (cluster, index): (u64, u64),
        unix_ms: i64,
    ) -> Result<(), BackupError> {
        let txid = if self.has_lost_files() {
            self.stored = None;
            Txid(self.required.txid.0 + SKIPPED_AFTER_LOSS).max(self.newest().next())
        } else {
            self.skip_to_revision().await?;
            self.newest().next()
        };
        if std::mem::take(&mut self.is_revised) || self.stored.is_none() {
            let revision = match self.newest() {
                Txid(0) => txid.max(self.first_revision),
                _ => txid,
            };
            (self.manifest.settings).insert(Manifest::REVISION.to_owned(), revision.0.to_string());
        }
        let file = self.file.get_mut();
        let image = file.update(
            &self.manifest,
            std::mem::take(&mut self.changed).into_iter(),
        );
        let image: Arc<[u8]> = image.map_err(|error| invalid(&*self.store, error))?.into();
        let stamp = Stamp {
            cluster,
            index,
            checksum: self.digest,
        };
        let origin = stamp.origin();
        let pages = Pages::changed(self.stored.clone(), image.clone());
        match self.stored {
            Some(_) => self.writer.put_to(txid, pages, unix_ms, origin).await?,
            None => self.writer.put_whole(txid, pages, unix_ms, origin).await?,
        }
        self.stored = Some(image);
        Ok(())
    }

    /// Repeats the first transaction under the number that it names. Two leaders would choose
    /// different numbers, so the choice is left to the one that has stored that transaction.
    async fn skip_to_revision(&mut self) -> Result<(), BackupError> {
        if let Some(revision) = self.manifest.revision().filter(|it| *it > self.newest()) {
            self.writer = self.snapshot_as(revision).await?;
        }
        Ok(())
    }

    /// Makes a restore from `root` fail if the stored transactions are lost, unless that couldn't
    /// mislead it. They must have no changes after the log entry `index`.
    ///
    /// # Errors
    ///
    /// Fails if a request to the destination fails.
    pub async fn require(
        &mut self,
        root: &dyn Store,
        (cluster, index): (u64, u64),
    ) -> Result<(), BackupError> {
        self.skip_to_revision().await?;
        let txid = self.manifest.meets_up_to(self.newest());
        if txid > self.required.txid || !self.required.owners.is_empty() {
            self.required = Requirement {
                txid,
                cluster,
                index,
                owners: Vec::new(),
            };
            self.required.write(root).await?;
        }
        Ok(())
    }

    /// Returns a job that uploads a snapshot of the stored manifest.
    pub fn snapshot(&self) -> impl Future<Output = Result<(), BackupError>> + use<> {
        self.snapshot_as(self.newest()).map_ok(drop)
    }

    fn snapshot_as(&self, txid: Txid) -> impl Future<Output = Result<Writer, BackupError>> + use<> {
        let (mut writer, image) = (self.writer.clone(), self.stored.clone());
        let origin = self.stamp().map_or_else(Origin::default, Stamp::origin);
        async move {
            if let (Some(image), Some(last)) = (image, writer.last().copied()) {
                let pages = Pages::changed(None, image);
                writer.put_whole(txid, pages, last.unix_ms, origin).await?;
            }
            Ok(writer)
        }
    }
}

/// The first page of `new`, and those that differ from `old`. A file without pages is invalid.
pub(crate) struct Pages {
    old: Option<Arc<[u8]>>,
    new: Arc<[u8]>,
    /// The number of the last page that was considered.
    last: u32,
}

impl Pages {
    pub(crate) fn changed(old: Option<Arc<[u8]>>, new: Arc<[u8]>) -> Box<Self> {
        Box::new(Self { old, new, last: 0 })
    }
}

impl PageSource for Pages {
    fn page_size(&self) -> PageSize {
        PageSize::new(PAGE_BYTES).expect("4096 is a valid page size")
    }

    fn pages(&self) -> u32 {
        u32::try_from(self.new.len() / PAGE_BYTES as usize).expect("SQLite counts pages in 32 bits")
    }

    fn next(&mut self, page: &mut [u8]) -> Result<Option<u32>, Box<dyn Error + Send + Sync>> {
        while self.last < self.pages() {
            let start = self.last as usize * page.len();
            let range = start..start + page.len();
            self.last += 1;
            let old = self.old.as_ref().and_then(|old| old.get(range.clone()));
            if self.last == 1 || old != Some(&self.new[range.clone()]) {
                page.copy_from_slice(&self.new[range]);
                return Ok(Some(self.last));
            }
        }
        Ok(None)
    }
}
