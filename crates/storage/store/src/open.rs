//! Opens a data directory: finds the live generation, replays or discards its journal, and verifies
//! its page hashes.
//!
//! Every step is safe to repeat, so a crash during recovery simply restarts it.

use crate::checkpoint::{CheckpointStatus, journal_path};
use crate::current::{Current, generation_dir};
use crate::generation::{Directory, Files, Generation, Home};
use crate::journal::{JournalReader, JournalStatus};
use crate::memory::Memory;
use crate::position::{Record, SLOTS};
use crate::slots::Slots;
use crate::table::{self, KEYS, MANIFEST, TAIL};
use crate::tenants::{self, manifest};
use crate::{Checksum, Metadata, Options, PageCount, PageSize, StoreError, page_hash};
use sqlrep_disk::{Disk, DiskError, File, OpenMode, free_space_of};
use sqlrep_env::Lock;
use std::ops::Range;
use std::sync::Arc;

/// Opens `db/current` and the live generation.
pub(crate) fn open(options: &Options) -> Result<(Current, Arc<Generation>), StoreError> {
    let disk = &*options.disk;
    for name in ["db", "tmp"] {
        disk.create_dir(name)?;
    }
    disk.sync_dir("")?;
    for name in disk.list("tmp")? {
        disk.remove(&format!("tmp/{name}"))?;
    }
    let (mut current, live) = Current::open(disk)?;
    let number = match live {
        Some(number) => number,
        None => create_first(options, &mut current)?,
    };
    remove_others(disk, number)?;
    let generation = open_generation(options, number, None)?;
    Ok((current, generation))
}

/// Creates the first generation, an empty database.
///
/// A crash before `db/current` is written leaves a directory without an applied entry, which is
/// recreated. If `db/current` is empty but a directory has an applied entry, the data is corrupt.
fn create_first(options: &Options, current: &mut Current) -> Result<u64, StoreError> {
    const FIRST: u64 = 1;
    let disk = &*options.disk;
    if !tenants::file_names(disk)?.is_empty() {
        return Err(StoreError::Corrupt {
            file: "db/current".to_owned(),
            offset: 0,
            what: format!(
                "the file is empty, but {} contains databases",
                tenants::DIRECTORY
            ),
        });
    }
    for number in generations(disk)? {
        let at = generation_dir(number);
        if read_position(disk, &at)
            .is_ok_and(|(_, record)| record.is_some_and(|one| one.position.is_some()))
        {
            let what = format!("the file is empty, but {at} contains a database");
            return Err(StoreError::Corrupt {
                file: "db/current".to_owned(),
                offset: 0,
                what,
            });
        }
        disk.remove_dir(&at)?;
    }
    let record = Record {
        generation: FIRST,
        position: None,
        page_size: options.page_size.unwrap_or(PageSize::DEFAULT),
        pages: PageCount(0),
        checksum: Checksum(0),
        side: Metadata::default(),
        table: None,
        manifest: None,
        tail: None,
    };
    create_files(disk, &record)?;
    current.switch(FIRST)?;
    Ok(FIRST)
}

/// Durably creates a generation's directory with an empty base file, empty sums and a position
/// record.
fn create_files(disk: &dyn Disk, record: &Record) -> Result<(), StoreError> {
    let at = generation_dir(record.generation);
    disk.create_dir(&at)?;
    disk.sync_dir("db")?;
    for name in ["main.db", "main.sums"] {
        disk.open(&format!("{at}/{name}"), OpenMode::New)?.sync()?;
    }
    let path = format!("{at}/main.position");
    let mut slots = Slots::create(SLOTS, disk.open(&path, OpenMode::New)?, path)?;
    slots.record(&record.encode())?;
    disk.sync_dir(&at)?;
    Ok(())
}

/// Returns the numbers of all generation directories in ascending order.
pub(crate) fn generations(disk: &dyn Disk) -> Result<Vec<u64>, StoreError> {
    let mut numbers: Vec<u64> = disk
        .list("db")?
        .iter()
        .filter_map(|name| name.parse().ok())
        .collect();
    numbers.sort_unstable();
    Ok(numbers)
}

fn remove_others(disk: &dyn Disk, live: u64) -> Result<(), StoreError> {
    for number in generations(disk)? {
        if number != live {
            let directory = generation_dir(number);
            free_space_of(disk, &format!("{directory}/main.db"))?;
            disk.remove_dir(&directory)?;
        }
    }
    disk.sync_dir("db")?;
    Ok(())
}

pub(crate) fn read_position(
    disk: &dyn Disk,
    at: &str,
) -> Result<(Slots, Option<Record>), StoreError> {
    let path = format!("{at}/main.position");
    let file = disk.open(&path, OpenMode::Existing)?;
    let (slots, body) = Slots::open(SLOTS, file, path.clone())?;
    let record = body.map(|body| Record::decode(&body, &path)).transpose()?;
    Ok((slots, record))
}

/// Reads the position record of the live generation, which must exist and belong to that
/// generation.
pub(crate) fn live_position(disk: &dyn Disk, number: u64) -> Result<(Slots, Record), StoreError> {
    let at = generation_dir(number);
    let (slots, record) = read_position(disk, &at)?;
    let corrupt = |what| StoreError::Corrupt {
        file: format!("{at}/main.position"),
        offset: 0,
        what,
    };
    let record = record.ok_or_else(|| corrupt("the file is empty".to_owned()))?;
    if record.generation != number {
        let what = format!(
            "the record belongs to a different generation ({})",
            record.generation
        );
        return Err(corrupt(what));
    }
    Ok((slots, record))
}

/// Opens a generation of the default database. The first one to be opened creates the `memory`.
pub(crate) fn open_generation(
    options: &Options,
    number: u64,
    memory: Option<Arc<Memory>>,
) -> Result<Arc<Generation>, StoreError> {
    let disk = &*options.disk;
    let at = generation_dir(number);
    let (mut slots, mut record) = live_position(disk, number)?;
    if let Some(wanted) = options
        .page_size
        .filter(|wanted| *wanted != record.page_size)
    {
        return Err(StoreError::PageSize {
            found: record.page_size,
            wanted,
        });
    }
    let base = disk.open(&format!("{at}/main.db"), OpenMode::Existing)?;
    let sums_file = disk.open(&format!("{at}/main.sums"), OpenMode::Existing)?;
    recover(disk, &at, &mut record, &mut slots, (&*base, &*sums_file))?;
    let tail = table::read(disk, &at, TAIL, record.tail)?;
    record.side.table = table::read(disk, &at, KEYS, record.table)?.with_tail(tail.encoder());
    table::remove_others(disk, &at, TAIL, record.tail)?;
    table::remove_others(disk, &at, KEYS, record.table)?;
    table::remove_others(disk, &at, MANIFEST, record.manifest)?;
    let sums = check_sums(&format!("{at}/main"), &record, &*base, &*sums_file)?;
    let memory = memory.map_or_else(|| Memory::new(options, record.page_size), Ok)?;
    let home = Home::Directory(Directory {
        path: at,
        slots: Lock::new(slots),
        checkpoint: Lock::new(CheckpointStatus::Free),
    });
    let files = Files {
        base,
        sums_file,
        home,
    };
    Ok(Generation::new(&memory, &record, files, sums))
}

/// Replays a complete journal and discards any other (safety rules 1 (checkpoint journal) and 2
/// (stale journals)).
pub(crate) fn recover(
    disk: &dyn Disk,
    at: &str,
    record: &mut Record,
    slots: &mut Slots,
    files: (&dyn File, &dyn File),
) -> Result<(), StoreError> {
    let path = journal_path(at);
    let file = match disk.open(&path, OpenMode::Existing) {
        Err(DiskError::NotFound { .. }) => return Ok(()),
        other => other?,
    };
    if let JournalStatus::Complete(journal) =
        JournalReader::find(file, record.generation, record.page_size, &path)?
    {
        let new = journal.header.record.clone();
        let is_next = journal.header.from == record.position && new.position != record.position;
        // A load records its position before it writes the tenants' pages.
        if is_next || (new.position == record.position && journal.header.tenant_pages > 0) {
            let own = journal.header.pages - journal.header.tenant_pages;
            replay(&journal, 0..own, new.pages, files)?;
            replay_tenants(disk, at, &journal, own)?;
            slots.record(&new.encode())?;
            *record = new;
        } else if new.position != record.position {
            let shown = |position: Option<crate::Position>| {
                position.map_or("the beginning".to_owned(), |position| position.to_string())
            };
            let what = format!(
                "the journal covers {} to {}, but the database is at {}",
                shown(journal.header.from),
                shown(new.position),
                shown(record.position)
            );
            return Err(StoreError::Corrupt {
                file: path,
                offset: 0,
                what,
            });
        }
    }
    disk.remove(&path)?;
    disk.sync_dir(at)?;
    Ok(())
}

/// Applies a complete journal to the base file and the sums. The caller then records the new
/// position.
fn replay(
    journal: &JournalReader,
    indexes: Range<u32>,
    size: PageCount,
    (base, sums): (&dyn File, &dyn File),
) -> Result<(), StoreError> {
    let page_size = journal.header.record.page_size;
    base.preallocate(size.file_bytes(page_size))?;
    sums.preallocate(u64::from(size.0) * 8)?;
    for index in indexes {
        let (page, image) = journal.page(index, size)?;
        base.write_at(page.offset(page_size), &image)?;
        sums.write_at(
            page.index() as u64 * 8,
            &page_hash(page, &image).to_le_bytes(),
        )?;
    }
    base.set_len(size.file_bytes(page_size))?;
    base.sync()?;
    sums.set_len(u64::from(size.0) * 8)?;
    sums.sync()?;
    Ok(())
}

/// Applies the journal's pages from index `next` on to the tenants' files, which a crash may have
/// kept from being created.
fn replay_tenants(
    disk: &dyn Disk,
    at: &str,
    journal: &JournalReader,
    mut next: u32,
) -> Result<(), StoreError> {
    if journal.header.tenant_pages == 0 {
        return Ok(());
    }
    let rows = manifest::read(disk, at, journal.header.record.manifest)?;
    let listed: u64 = rows.iter().map(|row| u64::from(row.journaled)).sum();
    if listed != u64::from(journal.header.tenant_pages) {
        return Err(StoreError::Corrupt {
            file: journal_path(at),
            offset: 0,
            what: format!("the list of tenants expects {listed} of their pages"),
        });
    }
    for row in rows.iter().filter(|row| row.journaled > 0) {
        let base = disk.open(&row.name.path("db"), OpenMode::Create)?;
        let sums = disk.open(&row.name.path("sums"), OpenMode::Create)?;
        let indexes = next..next + row.journaled;
        next = indexes.end;
        replay(journal, indexes, row.state.pages, (&*base, &*sums))?;
    }
    Ok(disk.sync_dir(tenants::DIRECTORY)?)
}

/// Reads the page hashes and compares them with the checksum. This detects a mismatch between the
/// position record, the base file and the hashes before any data is served (safety rule 6: two
/// slots). `stem` is the path of both files without their extensions.
pub(crate) fn check_sums(
    stem: &str,
    record: &Record,
    base: &dyn File,
    sums_file: &dyn File,
) -> Result<Vec<u64>, StoreError> {
    let corrupt = |extension: &str, offset: u64, what: String| StoreError::Corrupt {
        file: format!("{stem}.{extension}"),
        offset,
        what,
    };
    let pages = record.pages.0 as usize;
    let length = record.pages.file_bytes(record.page_size);
    let found = base.size()?;
    if found < length {
        let what = format!("the file is truncated: expected {length} bytes");
        return Err(corrupt("db", found, what));
    }
    if found > length {
        base.set_len(length)?;
        base.sync()?;
    }
    let found = sums_file.size()?;
    if found < pages as u64 * 8 {
        return Err(corrupt(
            "sums",
            found,
            format!("the file is truncated: expected hashes for {pages} pages"),
        ));
    }
    let mut bytes = vec![0; pages * 8];
    sums_file.read_exact_at(0, &mut bytes)?;
    let sums: Vec<u64> = bytes
        .as_chunks::<8>()
        .0
        .iter()
        .map(|word| u64::from_le_bytes(*word))
        .collect();
    let mut checksum = Checksum(0);
    let lock_page = record.page_size.lock_page().index();
    let summed = sums
        .iter()
        .enumerate()
        .filter(|(index, _)| *index != lock_page);
    summed.for_each(|(_, hash)| checksum.toggle(*hash));
    if checksum != record.checksum {
        let what = format!(
            "the page hashes yield checksum {checksum}, but the position record has {}",
            record.checksum
        );
        return Err(corrupt("sums", 0, what));
    }
    Ok(sums)
}
