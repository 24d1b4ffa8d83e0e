//! Opens a data directory: finds the live generation, replays or discards its journal, and verifies
//! its page hashes.
//!
//! Every step is safe to repeat, so a crash during recovery simply restarts it.

use crate::checkpoint::journal_path;
use crate::current::{Current, generation_dir};
use crate::generation::{Files, Generation};
use crate::journal::{JournalReader, JournalStatus};
use crate::position::{Record, SLOTS};
use crate::slots::Slots;
use crate::spill::{Spill, spill_path};
use crate::table;
use crate::{Checksum, Metadata, Options, PageCount, PageSize, StoreError, page_hash};
use sqlrep_disk::{Disk, DiskError, File, OpenMode};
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
    let generation = open_generation(options, number)?;
    Ok((current, generation))
}

/// Creates the first generation, an empty database.
///
/// A crash before `db/current` is written leaves a directory without an applied entry, which is
/// recreated. If `db/current` is empty but a directory has an applied entry, the data is corrupt.
fn create_first(options: &Options, current: &mut Current) -> Result<u64, StoreError> {
    const FIRST: u64 = 1;
    let disk = &*options.disk;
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
            disk.remove_dir(&generation_dir(number))?;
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

pub(crate) fn open_generation(
    options: &Options,
    number: u64,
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
    record.side.table = table::read(disk, &at, record.table)?;
    table::remove_others(disk, &at, record.table)?;
    let sums = check_sums(&at, &record, &*base, &*sums_file)?;
    let spill = spill_path(number);
    let spill = Spill::create(disk, spill, record.page_size, options.spill_bytes_max)?;
    Ok(Generation::new(
        at,
        &record,
        Files {
            base,
            sums_file,
            slots,
            spill,
        },
        sums,
    ))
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
        if journal.header.from == record.position && new.position != record.position {
            replay(&journal, files)?;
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
fn replay(journal: &JournalReader, (base, sums): (&dyn File, &dyn File)) -> Result<(), StoreError> {
    let record = &journal.header.record;
    base.preallocate(record.pages.file_bytes(record.page_size))?;
    sums.preallocate(u64::from(record.pages.0) * 8)?;
    for index in 0..journal.header.pages {
        let (page, image) = journal.page(index)?;
        base.write_at(page.offset(record.page_size), &image)?;
        sums.write_at(
            page.index() as u64 * 8,
            &page_hash(page, &image).to_le_bytes(),
        )?;
    }
    base.set_len(record.pages.file_bytes(record.page_size))?;
    base.sync()?;
    sums.set_len(u64::from(record.pages.0) * 8)?;
    sums.sync()?;
    Ok(())
}

/// Reads the page hashes and compares them with the checksum. This detects a mismatch between the
/// position record, the base file and the hashes before any data is served (safety rule 6: two
/// slots).
pub(crate) fn check_sums(
    at: &str,
    record: &Record,
    base: &dyn File,
    sums_file: &dyn File,
) -> Result<Vec<u64>, StoreError> {
    let corrupt = |name: &str, offset: u64, what: String| StoreError::Corrupt {
        file: format!("{at}/{name}"),
        offset,
        what,
    };
    let pages = record.pages.0 as usize;
    let length = record.pages.file_bytes(record.page_size);
    let found = base.size()?;
    if found < length {
        let what = format!("the file is truncated: expected {length} bytes");
        return Err(corrupt("main.db", found, what));
    }
    if found > length {
        base.set_len(length)?;
        base.sync()?;
    }
    let found = sums_file.size()?;
    if found < pages as u64 * 8 {
        return Err(corrupt(
            "main.sums",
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
        return Err(corrupt("main.sums", 0, what));
    }
    Ok(sums)
}
