//! Offline inspection of a database. Unlike opening the store, inspection reports every problem
//! instead of stopping at the first.
//!
//! It performs the same steps as opening, including journal recovery, so it writes to the disk. To
//! leave a data directory unchanged, pass a [`sqlrep_disk::OverlayDisk`]. After an error, it
//! continues with all checks that don't depend on the failed one.

use crate::checkpoint::journal_path;
use crate::current::{self, Current, generation_dir};
use crate::open::{check_sums, generations, live_position, read_position, recover};
use crate::position::{self, Record};
use crate::slots::{SlotKind, Slots};
use crate::tenants::manifest;
use crate::{
    Checksum, Options, PageCount, PageNumber, PageSize, Position, StoreError, page_hash,
    quarantine, table,
};
use sqlrep_disk::{Disk, DiskError, File, OpenMode};
use std::sync::Arc;

/// The result of inspecting a database.
#[derive(Debug, Default)]
pub struct Inspection {
    /// The live generation, or `None` if no database was ever created.
    pub generation: Option<u64>,
    /// The durable position, or `None` if no entry was applied or the position can't be read.
    pub position: Option<Position>,
    /// The page size, or `None` if it can't be read.
    pub page_size: Option<PageSize>,
    /// Number of pages in the database.
    pub pages: PageCount,
    /// Checksum of the database, according to its position record.
    pub checksum: Checksum,
    /// Whether a checkpoint was in progress when the process stopped. Opening the store finishes or
    /// discards it.
    pub journal: bool,
    /// Whether the pages match the database's checksum. If so, no page is damaged, even if
    /// `main.sums` disagrees.
    pub whole: bool,
    /// Pages that are corrupt or unreadable, in ascending order.
    pub damaged: Vec<PageNumber>,
    /// Two-slot files whose copies differ, because of a crash or bit rot. The store can still be
    /// opened from the valid copy.
    pub single: Vec<String>,
    /// The reason why the database is quarantined although its pages are intact, or `None` if it
    /// isn't.
    pub distrusted: Option<String>,
    /// Problems other than damaged pages, in the order in which opening the store would encounter
    /// them.
    pub errors: Vec<StoreError>,
}

/// Inspects all database files in a data directory.
#[must_use]
pub fn inspect(options: &Options) -> Inspection {
    let mut found = Inspection::default();
    if let Err(error) = found.inspect_disk(&*options.disk) {
        found.errors.push(error);
    }
    found
}

impl Inspection {
    fn inspect_disk(&mut self, disk: &dyn Disk) -> Result<(), StoreError> {
        disk.create_dir("db")?;
        let Some(number) = self.live(disk)? else {
            return Ok(());
        };
        let at = generation_dir(number);
        self.generation = Some(number);
        self.distrusted = quarantine::reason(disk, &at)?;
        self.check_copies(disk, position::SLOTS, format!("{at}/main.position"))?;
        let (mut slots, mut record) = live_position(disk, number)?;
        self.note(&record);
        let base = self.open(disk, format!("{at}/main.db"));
        let sums = self.open(disk, format!("{at}/main.sums"));
        self.journal = match disk.open(&journal_path(&at), OpenMode::Existing) {
            Err(DiskError::NotFound { .. }) => false,
            opened => opened.map(|_| true)?,
        };
        let hashes = match (&base, &sums) {
            (Some(base), Some(sums)) => {
                let files = (&**base, &**sums);
                if let Err(error) = recover(disk, &at, &mut record, &mut slots, files) {
                    self.errors.push(error);
                }
                self.note(&record);
                match check_sums(&format!("{at}/main"), &record, &**base, &**sums) {
                    Ok(hashes) => hashes,
                    Err(error) => {
                        self.errors.push(error);
                        raw_sums(&record, &**sums)?
                    }
                }
            }
            _ => Vec::new(),
        };
        for (kind, file) in [(table::KEYS, record.table), (table::TAIL, record.tail)] {
            self.errors.extend(table::read(disk, &at, kind, file).err());
        }
        if let Some(base) = base {
            self.compare(&record, &*base, &hashes)?;
        }
        for row in manifest::read(disk, &at, record.manifest)? {
            if let Err(error) = check_tenant(disk, &row, record.page_size) {
                self.errors.push(error);
            }
        }
        Ok(())
    }

    /// Returns the live generation. If `db/current` can't be read, returns the newest generation
    /// that contains a database.
    fn live(&mut self, disk: &dyn Disk) -> Result<Option<u64>, StoreError> {
        match Current::open(disk) {
            Ok((_, Some(live))) => {
                self.check_copies(disk, current::SLOTS, current::PATH.to_owned())?;
                return Ok(Some(live));
            }
            Ok((_, None)) => {}
            Err(error) => self.errors.push(error),
        }
        let has_entries = |number: &u64| {
            let record = read_position(disk, &generation_dir(*number));
            record.is_ok_and(|(_, record)| record.is_some_and(|one| one.position.is_some()))
        };
        let newest = generations(disk)?.into_iter().rfind(has_entries);
        if let (Some(number), true) = (newest, self.errors.is_empty()) {
            self.errors.push(StoreError::Corrupt {
                file: current::PATH.to_owned(),
                offset: 0,
                what: format!(
                    "the file is empty, but {} contains a database",
                    generation_dir(number)
                ),
            });
        }
        Ok(newest)
    }

    fn note(&mut self, record: &Record) {
        self.position = record.position;
        self.page_size = Some(record.page_size);
        self.pages = record.pages;
        self.checksum = record.checksum;
    }

    fn check_copies(
        &mut self,
        disk: &dyn Disk,
        kind: SlotKind,
        path: String,
    ) -> Result<(), StoreError> {
        let file = disk.open(&path, OpenMode::Existing)?;
        if !Slots::copies_match(kind, &*file)? {
            self.single.push(path);
        }
        Ok(())
    }

    fn open(&mut self, disk: &dyn Disk, path: String) -> Option<Arc<dyn File>> {
        let opened = disk.open(&path, OpenMode::Existing);
        opened.map_err(|error| self.errors.push(error.into())).ok()
    }

    /// Reads every page and compares it with its hash. Also verifies the database checksum, which
    /// works even if the stored hashes are missing.
    fn compare(
        &mut self,
        record: &Record,
        base: &dyn File,
        hashes: &[u64],
    ) -> Result<(), StoreError> {
        let mut image = vec![0; record.page_size.bytes() as usize];
        let mut checksum = Checksum(0);
        for page in crate::generation::numbers(1, record.pages.0) {
            if page == record.page_size.lock_page() {
                continue;
            }
            let hash = match base.read_exact_at(page.offset(record.page_size), &mut image) {
                Ok(()) => Some(page_hash(page, &image)),
                // A truncated file was already reported. A bad sector counts as damage to this
                // page.
                Err(DiskError::Short { .. } | DiskError::Io { .. }) => None,
                Err(error) => return Err(error.into()),
            };
            checksum.toggle(hash.unwrap_or_default());
            let wanted = hashes.get(page.index());
            if hash.is_none() || wanted.is_some_and(|wanted| hash != Some(*wanted)) {
                self.damaged.push(page);
            }
        }
        self.whole = checksum == record.checksum;
        if self.whole {
            self.damaged.clear();
        }
        Ok(())
    }
}

/// Verifies all pages of a tenant, and reports the first problem.
fn check_tenant(disk: &dyn Disk, row: &manifest::Row, size: PageSize) -> Result<(), StoreError> {
    let record = row.state.record(row.name.generation, size);
    if record.pages.0 == 0 {
        return Ok(());
    }
    let open = |extension| disk.open(&row.name.path(extension), OpenMode::Existing);
    let (base, mut found) = (open("db")?, Inspection::default());
    let hashes = check_sums(&row.name.stem(), &record, &*base, &*open("sums")?)?;
    found.compare(&record, &*base, &hashes)?;
    found.damaged.first().map_or(Ok(()), |&page| {
        let file = row.name.path("db");
        Err(StoreError::DamagedPage { file, page })
    })
}

/// Reads the hashes in `main.sums` without validating them.
fn raw_sums(record: &Record, file: &dyn File) -> Result<Vec<u64>, StoreError> {
    let wanted = u64::from(record.pages.0) * 8;
    let bytes = usize::try_from(file.size()?.min(wanted)).expect("the page count fits in 32 bits");
    let mut bytes = vec![0; bytes];
    file.read_exact_at(0, &mut bytes)?;
    let words = bytes.as_chunks::<8>().0.iter();
    Ok(words.map(|word| u64::from_le_bytes(*word)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Change, Finish, Image, Metadata, Store, Table};
    use bytes::Bytes;
    use sqlrep_disk::{OverlayDisk, SimulatedDisk};

    /// Creates a store with five pages and a key table, checkpointed at entry 1.
    fn populated_disk() -> SimulatedDisk {
        let disk = SimulatedDisk::new(1);
        let store = Store::open(Options::new(Arc::new(disk.clone()))).unwrap();
        let image = |page: u32| Image::from(vec![u8::try_from(page).unwrap(); 4096]);
        let pages = crate::generation::numbers(1, 5).map(|page| (page, image(page.get())));
        let (pages, count) = (pages.collect(), PageCount(5));
        let version = store.publish(Change { pages, count }).unwrap();
        let position = Position { term: 1, index: 1 };
        let side = Metadata {
            table: Table::of(Bytes::from_static(b"keys")),
            ..Metadata::default()
        };
        let anchor = true;
        store
            .finish(Finish {
                position,
                version,
                side,
                anchor,
            })
            .unwrap();
        let mut checkpoint = store.begin_checkpoint(None).unwrap();
        while let crate::Progress::More = checkpoint.step().unwrap() {}
        disk
    }

    fn inspect_disk(disk: &SimulatedDisk) -> Inspection {
        let over = OverlayDisk::new(Arc::new(disk.clone()), 1 << 20);
        inspect(&Options::new(Arc::new(over)))
    }

    fn messages(found: &Inspection) -> Vec<String> {
        found.errors.iter().map(ToString::to_string).collect()
    }

    /// Rule 7: every page is compared with its hash, and all mismatches are reported.
    #[test]
    fn every_damaged_page_is_reported() {
        let disk = populated_disk();
        let found = inspect_disk(&disk);
        assert!(found.whole && found.errors.is_empty() && found.damaged.is_empty());
        assert_eq!(found.position, Some(Position { term: 1, index: 1 }));
        disk.flip("db/1/main.db", 4096 + 7, 1);
        disk.flip("db/1/main.db", 4 * 4096, 1);
        let found = inspect_disk(&disk);
        let damaged: Vec<u32> = found.damaged.iter().map(|page| page.get()).collect();
        assert_eq!((damaged, found.whole), (vec![2, 5], false));
        assert!(found.errors.is_empty(), "{:?}", found.errors);
    }

    #[test]
    fn intact_pages_are_not_reported_when_the_sums_are_damaged_or_missing() {
        let disk = populated_disk();
        disk.flip("db/1/main.sums", 9, 1);
        let found = inspect_disk(&disk);
        assert!(found.whole && found.damaged.is_empty());
        assert!(messages(&found)[0].contains("main.sums"), "{found:?}");
        disk.remove("db/1/main.sums").unwrap();
        let found = inspect_disk(&disk);
        assert!(found.whole);
        assert_eq!(messages(&found), ["db/1/main.sums doesn't exist"]);
    }

    /// A damaged key table prevents a node from starting, so inspection must report it rather than
    /// fail.
    #[test]
    fn damaged_key_table_is_reported_although_the_pages_are_intact() {
        let disk = populated_disk();
        disk.flip("db/1/main.keys.1", 17, 1);
        let found = inspect_disk(&disk);
        assert!(found.whole && found.damaged.is_empty());
        assert!(messages(&found)[0].contains("main.keys.1"), "{found:?}");
        disk.remove("db/1/main.keys.1").unwrap();
        assert_eq!(
            messages(&inspect_disk(&disk)),
            ["db/1/main.keys.1 doesn't exist"]
        );
    }

    #[test]
    fn inspection_continues_after_errors_that_prevent_opening() {
        let disk = populated_disk();
        for (slot, bytes) in [(0, 4096), (1, 4096)] {
            disk.flip("db/current", slot * bytes + 25, 1);
        }
        disk.flip("db/1/main.position", 30, 1);
        disk.flip("db/1/main.db", 3 * 4096, 1);
        let found = inspect_disk(&disk);
        assert!(messages(&found)[0].starts_with("db/current is damaged"));
        assert_eq!(found.single, ["db/1/main.position"]);
        assert_eq!(found.generation, Some(1));
        assert_eq!(found.damaged, [PageNumber::new(4).unwrap()]);
    }

    #[test]
    fn missing_database_is_not_an_error() {
        let found = inspect_disk(&SimulatedDisk::new(1));
        assert_eq!((found.generation, found.errors.len()), (None, 0));
    }
}
