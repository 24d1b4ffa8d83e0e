//! Checks the files that nodes leave after a graceful shutdown. They must pass the integrity checks
//! of both the store and plain SQLite.

use crate::machine::{Machine, name};
use crate::world::World;
use sqlrep_core::DatabaseId;
use sqlrep_disk::{Disk, SimulatedDisk};
use sqlrep_store::{Options, PageNumber, PinKind, Store};
use sqlrep_vfs::rusqlite::{self, Connection};
use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Arc;

/// Name of the counter for nodes that have installed a snapshot or a loaded database.
pub(super) const FROM_SNAPSHOT: &str = "databases from a snapshot";

/// Checks the files of every node, and that files at the same log position are identical.
pub(crate) fn check(world: &World, machines: &[Machine]) {
    let mut found: Vec<(u64, Base)> = Vec::new();
    for machine in machines {
        match base(&machine.disk()) {
            Ok(base) => found.push((machine.number, base)),
            // A flipped bit remains in the file if the node never read the page.
            Err(Corruption { generation, what })
                if machine.corrupt_generation() == Some(generation)
                    || machine.has_corrupt_named_file() =>
            {
                world.note(format_args!("{}'s files: {what}", name(machine.number)));
            }
            Err(Corruption { what, .. }) => {
                world.problem(format_args!("{}'s files: {what}", name(machine.number)))
            }
        }
    }
    for (node, base) in &found {
        world.note(format_args!(
            "{} left {} bytes of generation {}, {}, {:016x}",
            name(*node),
            base.bytes.len(),
            base.generation,
            base.position,
            xxhash_rust::xxh3::xxh3_64(&base.bytes)
        ));
        if base.generation > 1 {
            world.count(FROM_SNAPSHOT);
        }
        let (other, first) = &found[0];
        if base.position == first.position
            && (&base.bytes, &base.named) != (&first.bytes, &first.named)
        {
            world.problem(format_args!("the files of nodes {node} and {other} differ"));
        }
    }
}

struct Base {
    /// A generation above 1 was installed from a leader's snapshot.
    generation: u64,
    position: String,
    index: u64,
    bytes: Vec<u8>,
    /// The named databases that have pages, by their IDs.
    named: BTreeMap<DatabaseId, Vec<u8>>,
}

/// A description of corrupt files. The generation is 0 if the store could not be opened.
struct Corruption {
    generation: u64,
    what: String,
}

/// Returns the log index and the database of a running node's last checkpoint.
pub(crate) fn read_checkpoint(
    machine: &Machine,
    id: DatabaseId,
) -> Result<(u64, Connection), String> {
    // Opening a store modifies its files, and calls on the node's disk would use up its faults.
    let (disk, copy) = (machine.disk(), SimulatedDisk::new(0));
    for path in disk
        .list_all()
        .iter()
        .filter(|path| path.starts_with("db/"))
    {
        for (end, _) in path.match_indices('/') {
            let created = copy.create_dir(&path[..end]);
            created.map_err(|error| error.to_string())?;
        }
        copy.write_file(path, &disk.read_file(path).unwrap_or_default());
    }
    let base = base(&copy).map_err(|corruption| corruption.what)?;
    let bytes = match id {
        DatabaseId::DEFAULT => &base.bytes,
        _ => base.named.get(&id).ok_or("the database is empty")?,
    };
    let sqlite = open_checked(bytes).map_err(|error| error.to_string())?;
    Ok((base.index, sqlite))
}

fn base(disk: &SimulatedDisk) -> Result<Base, Corruption> {
    let options = Options::new(Arc::new(disk.clone()) as Arc<dyn Disk>);
    let opened = Store::open(options).map_err(|error| Corruption {
        generation: 0,
        what: error.to_string(),
    })?;
    let generation = opened.generation();
    of_store(disk, &opened).map_err(|what| Corruption { generation, what })
}

fn of_store(disk: &SimulatedDisk, store: &Store) -> Result<Base, String> {
    let wrong = store.verify_pages().map_err(|error| error.to_string())?;
    if !wrong.is_empty() {
        return Err(format!("pages {wrong:?} do not match their checksums"));
    }
    let position = format!("{:?}", store.durable().position);
    let bytes = main_file(disk, store.generation())?;
    open_checked(&bytes).map_err(|error| error.to_string())?;
    Ok(Base {
        generation: store.generation(),
        position,
        index: store
            .durable()
            .position
            .map_or(0, |position| position.index),
        bytes,
        named: named_files(store).map_err(|error| error.to_string())?,
    })
}

fn named_files(store: &Store) -> Result<BTreeMap<DatabaseId, Vec<u8>>, Box<dyn Error>> {
    let (pins, mut files) = (store.pin_all(PinKind::Backup).1, BTreeMap::new());
    let page_bytes = store.page_size().bytes() as usize;
    for (id, state) in pins.after(None).filter(|(_, state)| state.pages.0 > 0) {
        let (pin, mut bytes) = (pins.pin(id)?, vec![0; state.pages.0 as usize * page_bytes]);
        for (page, image) in (1..)
            .map_while(PageNumber::new)
            .zip(bytes.chunks_mut(page_bytes))
        {
            pin.read(page, 0, image)?;
        }
        open_checked(&bytes)?;
        files.insert(id, bytes);
    }
    Ok(files)
}

fn main_file(disk: &SimulatedDisk, generation: u64) -> Result<Vec<u8>, String> {
    let suffix = format!("{generation}/main.db");
    let path = disk
        .list_all()
        .into_iter()
        .find(|path| path.ends_with(&suffix));
    path.and_then(|path| disk.read_file(&path))
        .ok_or_else(|| format!("{suffix} not found among {:?}", disk.list_all()))
}

/// Opens a database in memory and runs SQLite's integrity check.
pub(super) fn open_checked(bytes: &[u8]) -> rusqlite::Result<Connection> {
    let mut sqlite = Connection::open_in_memory()?;
    sqlite.deserialize_read_exact("main", bytes, bytes.len(), false)?;
    let output: String = sqlite.query_row("PRAGMA integrity_check", [], |row| row.get(0))?;
    if output == "ok" {
        Ok(sqlite)
    } else {
        Err(rusqlite::Error::ToSqlConversionFailure(output.into()))
    }
}
