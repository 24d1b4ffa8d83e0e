//! Keeps the stored manifest up to date.
//!
//! Unlike a database's pages, the manifest's pages don't follow from the log. Its transactions are
//! therefore numbered one by one, so that the second of two leaders that write fails.

use super::manifest::{Listed, Manifest};
use super::manifest_file::{ManifestFile, PAGE_BYTES, download, invalid};
use super::{MANIFEST_PATH, Requirement, below, resume};
use crate::error::BackupError;
use crate::losses;
use crate::plan::{Goal, Plan};
use crate::stamp::Stamp;
use crate::store::Store;
use crate::writer::{Origin, PageSource, Writer};
use sqlrep_env::Clock;
use sqlrep_ltx::{PageSize, Txid};
use std::collections::BTreeSet;
use std::error::Error;
use std::sync::{Arc, Mutex, PoisonError};

/// Any number of lost files may have followed the required one. If they reappear, the snapshot that
/// has replaced them must still be the newest file.
const SKIPPED_AFTER_LOSS: u64 = 1 << 32;

/// The manifest, with the changes that haven't been stored yet.
pub struct ManifestWriter {
    store: Arc<dyn Store>,
    writer: Writer,
    manifest: Manifest,
    /// A connection can't be shared, and the lock lets a future borrow this struct.
    file: Mutex<ManifestFile>,
    /// The newest stored file, or `None` if there is no usable one.
    stored: Option<Arc<[u8]>>,
    required: Requirement,
    /// Whether a restore from the required transaction would lack a name, a limit, a setting or a
    /// database's first data.
    must_require: bool,
    changed: BTreeSet<u64>,
    digest: u64,
    /// The times of outstanding maintenance, with the IDs of the databases.
    due: BTreeSet<(i64, u64)>,
}

impl ManifestWriter {
    /// Reads the manifest at the destination `root`. A damaged one is replaced by an empty one.
    ///
    /// # Errors
    ///
    /// Fails if a request to the destination fails, or if a newer release wrote the manifest.
    pub async fn open(root: &dyn Store, clock: Arc<dyn Clock>) -> Result<Self, BackupError> {
        let store = below(root, MANIFEST_PATH)?;
        let required = Requirement::read(root).await?.unwrap_or_default();
        let writer = resume(store.clone()).await?;
        let is_lost = writer.newest() < required.txid;
        let (mut stored, mut damage) = (None, writer.damage().map(ToString::to_string));
        if damage.is_none() && writer.last().is_some() {
            let plan = Plan::find(&store, Goal::Txid(writer.newest())).await?;
            match download(&store, plan, clock).await {
                Ok(image) => stored = Some(Arc::<[u8]>::from(image)),
                Err(why) if why.is_damage() => damage = Some(why.to_string()),
                Err(why) => return Err(why.error),
            }
        }
        let loss = || is_lost.then(|| "its newest files are missing".to_owned());
        if let Some(error) = damage.or_else(loss) {
            tracing::error!(%error, "the backup's list of databases is damaged; storing a new one");
        }
        let (file, manifest) = match &stored {
            Some(image) => ManifestFile::open(&*store, image)?,
            None => {
                let file = ManifestFile::new().map_err(|error| invalid(&*store, error))?;
                (file, Manifest::default())
            }
        };
        let rows = || manifest.databases.values();
        Ok(Self {
            digest: rows().fold(0, |all, row| all ^ row.digest()),
            due: rows()
                .filter_map(|row| Some((row.due_ms?, row.id)))
                .collect(),
            file: Mutex::new(file),
            changed: BTreeSet::new(),
            // The previous writer may have failed between the two uploads.
            must_require: required.txid != writer.newest() || !required.owners.is_empty(),
            required,
            store,
            writer,
            manifest,
            stored,
        })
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

    /// Returns whether the stored manifest ends before the required transaction.
    #[must_use]
    pub fn has_lost_files(&self) -> bool {
        self.newest() < self.required.txid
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
        let due = self.due.range(..=(now_ms, u64::MAX));
        due.map(|(_, id)| &self.manifest.databases[id])
    }

    /// Sets a setting, and returns whether it has changed.
    pub fn set_setting(&mut self, name: &str, value: String) -> bool {
        let old = self
            .manifest
            .settings
            .insert(name.to_owned(), value.clone());
        let has_changed = old != Some(value);
        self.must_require |= has_changed && name != Manifest::CATALOG_INDEX;
        has_changed
    }

    /// Replaces or removes the row of a database, and returns whether it has changed.
    pub fn set(&mut self, id: u64, row: Option<Listed>) -> bool {
        let (old, new) = (self.manifest.databases.get(&id), row.as_ref());
        if old == new {
            return false;
        }
        self.must_require |= old.map(Listed::description) != new.map(Listed::description);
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
        let file = self.file.get_mut().unwrap_or_else(PoisonError::into_inner);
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
        let (mut txid, origin) = (self.newest().next(), stamp.origin());
        if self.has_lost_files() {
            losses::record(&*self.store, self.newest(), self.required.txid).await?;
            (txid, self.stored) = (Txid(self.required.txid.0 + SKIPPED_AFTER_LOSS), None);
        }
        let pages = Pages::changed(self.stored.clone(), image.clone());
        match self.stored {
            Some(_) => self.writer.put_to(txid, pages, unix_ms, origin).await?,
            None => self.writer.put_whole(txid, pages, unix_ms, origin).await?,
        }
        self.stored = Some(image);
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
        if self.must_require {
            self.required = Requirement {
                txid: self.newest(),
                cluster,
                index,
                owners: Vec::new(),
            };
            self.required.write(root).await?;
            self.must_require = false;
        }
        Ok(())
    }

    /// Returns a job that uploads a snapshot of the stored manifest.
    pub fn snapshot(&self) -> impl Future<Output = Result<(), BackupError>> + use<> {
        let (mut writer, image) = (self.writer.clone(), self.stored.clone());
        let origin = self.stamp().map_or_else(Origin::default, Stamp::origin);
        async move {
            let (Some(image), Some(last)) = (image, writer.last().copied()) else {
                return Ok(());
            };
            losses::record_if_lost(writer.destination(), last.max).await?;
            let pages = Pages::changed(None, image);
            writer
                .put_whole(last.max, pages, last.unix_ms, origin)
                .await
        }
    }
}

/// The first page of `new`, and those that differ from `old`. A file without pages is invalid.
struct Pages {
    old: Option<Arc<[u8]>>,
    new: Arc<[u8]>,
    /// The number of the last page that was considered.
    last: u32,
}

impl Pages {
    fn changed(old: Option<Arc<[u8]>>, new: Arc<[u8]>) -> Box<Self> {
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
