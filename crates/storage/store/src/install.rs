//! Receives a complete database into a new generation (safety rule 3: atomic installs).
//!
//! The live generation is not touched. An installer that is dropped removes its directory, and
//! after a crash the directory is removed when the store is next opened. Pages must arrive in
//! ascending order, which rules out missing and duplicate pages. The pages of an interrupted
//! install can be read back and reused by the next attempt.

use crate::background_sync::BackgroundSync;
use crate::current::generation_dir;
use crate::generation::numbers;
use crate::position::{METADATA_BYTES_MAX, Record, SLOTS};
use crate::slots::Slots;
use crate::table::{self, KEYS, MANIFEST, TAIL};
use crate::tenants::{self, Row, Rows, TenantFiles, TenantState, manifest};
use crate::{Checksum, Metadata, PageCount, PageNumber, PageSize, Position, StoreError, page_hash};
use sqlrep_disk::{Disk, File, OpenMode};
use sqlrep_env::{Executor, InlineExecutor};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Number of bytes that are buffered before they are written.
const BUFFER_BYTES: usize = 1 << 20;

/// The expected state of a database that is being received.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InstallEnd {
    /// The log position that the database corresponds to.
    pub position: Position,
    /// Number of pages in the database.
    pub pages: PageCount,
    /// Checksum of the database.
    pub checksum: Checksum,
    /// Replicated state other than the pages.
    pub side: Metadata,
}

/// A database that is being received. Dropping the installer deletes the received data.
pub struct Installer {
    disk: Arc<dyn Disk>,
    record: Record,
    target: Target,
    base: Arc<dyn File>,
    sums: Vec<u64>,
    /// Number of the next expected page.
    next: u32,
    /// Buffered pages, and their offset in the base file.
    buffer: Vec<u8>,
    buffer_at: u64,
    syncs: BackgroundSync,
    complete: bool,
    /// Whether the generation may be live, in which case it must not be deleted on drop.
    is_kept: bool,
}

enum Target {
    /// A generation of the default database. `tenants` is `None` for a load, which leaves the
    /// tenants as they are.
    Directory {
        path: String,
        tenants: Option<Rows>,
    },
    Tenant(Arc<TenantFiles>),
}

/// A completely received database.
pub(crate) enum Received {
    Default {
        generation: u64,
        tenants: Option<Rows>,
    },
    Tenant(Row),
}

fn check_metadata(side: &Metadata) -> Result<(), StoreError> {
    let (bytes, limit_bytes) = (side.bytes(), METADATA_BYTES_MAX);
    if bytes > limit_bytes {
        return Err(StoreError::SideTooLarge { bytes, limit_bytes });
    }
    Ok(())
}

impl Installer {
    pub(crate) fn begin(
        disk: Arc<dyn Disk>,
        generation: u64,
        page_size: PageSize,
        end: InstallEnd,
        executor: &dyn Executor,
    ) -> Result<Self, StoreError> {
        check_metadata(&end.side)?;
        let directory = generation_dir(generation);
        disk.remove_dir(&directory)?;
        disk.create_dir(&directory)?;
        disk.sync_dir("db")?;
        let base = disk.open(&format!("{directory}/main.db"), OpenMode::New)?;
        let target = Target::Directory {
            path: directory,
            tenants: Some(Rows::default()),
        };
        Ok(Self::new(
            disk,
            (target, generation, base),
            page_size,
            end,
            executor,
        ))
    }

    /// Starts receiving a new generation of a tenant, whose directory must exist.
    pub(crate) fn begin_tenant(
        disk: Arc<dyn Disk>,
        files: Arc<TenantFiles>,
        page_size: PageSize,
        end: InstallEnd,
        executor: &dyn Executor,
    ) -> Result<Self, StoreError> {
        check_metadata(&end.side)?;
        let (base, generation) = (files.create("db")?, files.name.generation);
        // A thread for background syncs would cost more than a small database.
        let is_small = end.pages.file_bytes(page_size) <= BUFFER_BYTES as u64;
        let executor = if is_small { &InlineExecutor } else { executor };
        Ok(Self::new(
            disk,
            (Target::Tenant(files), generation, base),
            page_size,
            end,
            executor,
        ))
    }

    fn new(
        disk: Arc<dyn Disk>,
        (target, generation, base): (Target, u64, Arc<dyn File>),
        page_size: PageSize,
        end: InstallEnd,
        executor: &dyn Executor,
    ) -> Self {
        let record = Record {
            generation,
            position: Some(end.position),
            page_size,
            pages: end.pages,
            checksum: end.checksum,
            side: end.side,
            table: None,
            manifest: None,
            tail: None,
        };
        Self {
            disk,
            record,
            target,
            syncs: BackgroundSync::new(base.clone(), executor),
            base,
            sums: Vec::new(),
            next: 1,
            buffer: Vec::new(),
            buffer_at: 0,
            complete: false,
            is_kept: false,
        }
    }

    /// Writes the next page. The caller must skip the lock page.
    ///
    /// # Errors
    ///
    /// Returns [`StoreError::Received`] if the page is out of order or has the wrong size, or a
    /// disk error.
    pub fn write(&mut self, page: PageNumber, image: &[u8]) -> Result<(), StoreError> {
        let size = self.record.page_size;
        if self.next == size.lock_page().get() && page.get() == self.next + 1 {
            self.sums.push(0);
            self.flush()?;
            self.next += 1;
        }
        if page.get() != self.next || !self.record.pages.contains(page) {
            let what = format!(
                "received page {page}, but expected page {} of {}",
                self.next, self.record.pages.0
            );
            return Err(StoreError::Received { what });
        }
        if image.len() != size.bytes() as usize {
            return Err(StoreError::Received {
                what: format!("page {page} has an invalid size of {} bytes", image.len()),
            });
        }
        if self.buffer.is_empty() {
            self.buffer_at = page.offset(size);
        }
        self.buffer.extend(image);
        self.sums.push(page_hash(page, image));
        self.next += 1;
        if self.buffer.len() >= BUFFER_BYTES {
            self.flush()
        } else {
            Ok(())
        }
    }

    /// Reads back all pages written so far and verifies them against the received data.
    ///
    /// # Errors
    ///
    /// Returns [`StoreError::Received`] on a mismatch, or a disk error.
    pub fn verify(&mut self) -> Result<(), StoreError> {
        let mut image = vec![0; self.record.page_size.bytes() as usize];
        for page in numbers(1, self.received_pages().0) {
            self.read_back(page, &mut image)?;
        }
        Ok(())
    }

    /// Returns the number of pages received. The lock page is counted once the page after it has
    /// arrived.
    #[must_use]
    pub fn received_pages(&self) -> PageCount {
        PageCount(self.next - 1)
    }

    /// Reads a received page into `into`, which must be one page long. Returns false, without
    /// reading, for the lock page and for pages that haven't been received.
    ///
    /// # Errors
    ///
    /// Returns [`StoreError::Received`] if the page differs from the received data, or a disk
    /// error.
    pub fn read_back(&mut self, page: PageNumber, into: &mut [u8]) -> Result<bool, StoreError> {
        let size = self.record.page_size;
        if page == size.lock_page() || !self.received_pages().contains(page) {
            return Ok(false);
        }
        self.flush()?;
        self.base.read_exact_at(page.offset(size), into)?;
        if page_hash(page, into) != self.sums[page.index()] {
            let what = format!("page {page} on disk differs from the data that was written");
            return Err(StoreError::Received { what });
        }
        Ok(true)
    }

    fn flush(&mut self) -> Result<(), StoreError> {
        if !self.buffer.is_empty() {
            self.base.write_at(self.buffer_at, &self.buffer)?;
            let bytes = self.buffer.len() as u64;
            self.base.write_back(self.buffer_at..self.buffer_at + bytes);
            self.buffer.clear();
            self.syncs.record_write(bytes)?;
        }
        Ok(())
    }

    /// Verifies that all pages were received, and assigns the database a different log position and
    /// metadata. Installing it then replaces only this database, and no tenant.
    ///
    /// # Errors
    ///
    /// Fails for the same reasons as [`complete`](Self::complete).
    pub fn set_position(&mut self, position: Position, side: Metadata) -> Result<(), StoreError> {
        self.check_complete()?;
        check_metadata(&side)?;
        (self.record.position, self.record.side) = (Some(position), side);
        if let Target::Directory { tenants, .. } = &mut self.target {
            *tenants = None;
        }
        Ok(())
    }

    /// Completes `tenant`, and makes it a part of the snapshot that this installer receives.
    ///
    /// # Errors
    ///
    /// Fails for the same reasons as [`complete`](Self::complete).
    pub fn add_tenant(&mut self, mut tenant: Self) -> Result<(), StoreError> {
        tenant.write_files()?;
        tenant.complete = true;
        match tenant.received()? {
            Received::Tenant(row) => self.add_row(row),
            Received::Default { .. } => Err(unexpected("a second default database")),
        }
    }

    pub(crate) fn has_tenants(&self) -> bool {
        matches!(&self.target, Target::Directory { tenants: Some(rows), .. } if !rows.is_empty())
    }

    pub(crate) fn add_row(&mut self, row: Row) -> Result<(), StoreError> {
        match &mut self.target {
            Target::Directory {
                tenants: Some(rows),
                ..
            } if !rows.contains_key(&row.files.name.id) => {
                rows.insert_mut(row.files.name.id, row);
                Ok(())
            }
            _ => Err(unexpected("an unexpected tenant")),
        }
    }

    /// Verifies that all pages were received, and makes them durable. The database is not live yet.
    ///
    /// # Errors
    ///
    /// Returns [`StoreError::Received`] if pages are missing or the checksum differs, or a disk
    /// error.
    pub fn complete(&mut self) -> Result<(), StoreError> {
        self.write_files()?;
        self.write_rest()?;
        self.complete = true;
        Ok(())
    }

    fn check_complete(&mut self) -> Result<(), StoreError> {
        self.flush()?;
        let pages = self.record.pages.0;
        if self.next == self.record.page_size.lock_page().get() && self.next == pages {
            self.sums.push(0);
            self.next += 1;
        }
        if self.next != pages + 1 {
            let what = format!("received only {} of {pages} pages", self.next - 1);
            return Err(StoreError::Received { what });
        }
        let mut checksum = Checksum(0);
        self.sums.iter().for_each(|hash| checksum.toggle(*hash));
        if checksum != self.record.checksum {
            let what = format!(
                "its checksum is {checksum}, but the sender announced {}",
                self.record.checksum
            );
            return Err(StoreError::Received { what });
        }
        Ok(())
    }

    /// Makes the contents of the base file and of the page hashes durable.
    fn write_files(&mut self) -> Result<(), StoreError> {
        self.check_complete()?;
        self.base
            .set_len(self.record.pages.file_bytes(self.record.page_size))?;
        self.syncs.finish()?;
        let sums = match &self.target {
            Target::Directory { path, .. } => {
                (self.disk).open(&format!("{path}/main.sums"), OpenMode::New)?
            }
            Target::Tenant(files) => files.create("sums")?,
        };
        let bytes: Vec<u8> = self
            .sums
            .iter()
            .flat_map(|hash| hash.to_le_bytes())
            .collect();
        sums.write_at(0, &bytes)?;
        Ok(sums.sync()?)
    }

    fn write_rest(&mut self) -> Result<(), StoreError> {
        let (disk, record) = (&*self.disk, &mut self.record);
        let Target::Directory {
            path: directory,
            tenants,
        } = &self.target
        else {
            return Ok(disk.sync_dir(tenants::DIRECTORY)?);
        };
        let index = record.position.map_or(0, |position| position.index);
        let [keys, tail] = record.side.table.parts();
        record.table = table::write(disk, directory, KEYS, index, &keys)?;
        record.tail = table::write(disk, directory, TAIL, index, &tail)?;
        if let Some(rows) = tenants.as_ref().filter(|rows| !rows.is_empty()) {
            disk.sync_dir(tenants::DIRECTORY)?;
            let rows = manifest::encode(rows, BTreeMap::new());
            record.manifest = table::write(disk, directory, MANIFEST, index, &rows)?;
        }
        let path = format!("{directory}/main.position");
        let file = disk.open(&path, OpenMode::New)?;
        Slots::create(SLOTS, file, path)?.record(&record.encode())?;
        disk.sync_dir(directory)?;
        disk.sync_dir("db")?;
        Ok(())
    }

    /// Returns what was received, if the install is complete and durable.
    pub(crate) fn received(&self) -> Result<Received, StoreError> {
        let record = &self.record;
        match &self.target {
            _ if !self.complete => Err(StoreError::Received {
                what: "the install was not completed".to_owned(),
            }),
            Target::Directory { tenants, .. } => Ok(Received::Default {
                generation: record.generation,
                tenants: tenants.clone(),
            }),
            Target::Tenant(files) => {
                let state = TenantState {
                    position: record.position,
                    pages: record.pages,
                    checksum: record.checksum,
                    mode: record.side.mode.clone(),
                };
                files.set_stored(state.clone());
                let files = files.clone();
                Ok(Received::Tenant(Row { files, state }))
            }
        }
    }

    /// Keeps the generation on disk, because it is or may be live.
    pub(crate) fn keep_on_disk(mut self) {
        self.is_kept = true;
    }
}

pub(crate) fn unexpected(what: &str) -> StoreError {
    let what = format!("it contains {what}");
    StoreError::Received { what }
}

impl Drop for Installer {
    fn drop(&mut self) {
        if let (Target::Directory { path, .. }, false) = (&self.target, self.is_kept) {
            // If the removal fails, the next open removes the directory.
            drop(self.disk.remove_dir(path));
        }
    }
}
