//! The files that placeholders have replaced, which are kept until their databases are purged.
//!
//! Invariant: an original that has been written to is reported, and never deleted. A program that
//! the node didn't notice may still have it open, even if it was empty. An imported file is also
//! reported if its database is missing, empty or only reserved, as after a restore to an earlier
//! time, and stays until the node sees a purge. The file's name has all that this check needs.
//!
//! An original is removed within a minute after the purge, even if it is open, so later writes to
//! it are lost as after `rm`. Of repeated imports into one database, an older original is deleted
//! earlier only if it is known to be unused, and equals the newest unused one.

use super::contents::Contents;
use super::inspect::{at, if_exists, remove_if_exists, with_suffix};
use super::original::{SIDE_FILES, open_for_reading};
use sqlrep_core::{Catalog, DatabaseId, DatabaseRow};
use sqlrep_service::catalog::is_reservation;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, Metadata};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};
use xxhash_rust::xxh3::Xxh3;

const SUFFIX: &str = ".sqlrep-original";

/// Maximum length of the part of an original's name that shows its database's name.
const LABEL_BYTES_MAX: usize = 128;

/// The pause after a check, as a multiple of its duration, which grows with the directory.
const PAUSE_FACTOR: u32 = 200;

const PAUSE_MIN: Duration = Duration::from_secs(1);

const PAUSE_MAX: Duration = Duration::from_secs(30);

/// Takes the place of the [`stamp`] for a file without data, which is empty or a placeholder.
pub(super) const EMPTY: i128 = 0;

/// The size of the smallest database that has a table. Every placeholder is smaller.
const DATABASE_BYTES_MIN: u64 = 1024;

const NOT_IN_CLUSTER: &str = "the file was imported, but the cluster has been restored to an \
                              earlier time, or has purged the database; delete the file, or import \
                              it again by renaming it and any -wal or -journal file";

/// Returns whether a program has the file open for writing, or the node isn't allowed to know.
pub(super) fn may_have_writer(path: &Path) -> io::Result<bool> {
    let found = open_for_reading(path).and_then(|file| sqlrep_vfs::has_writer(&file));
    match if_exists(path, found) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(true),
        found => Ok(found? == Some(true)),
    }
}

/// Returns a number that changes with each write to the database at `path`, or `None` if there is
/// no such file. It adds up its size, the times of the file and its WAL, and possibly a hash.
pub(super) fn stamp(path: &Path) -> io::Result<Option<i128>> {
    let find = |path: &Path| {
        let found = if_exists(path, fs::symlink_metadata(path))?;
        io::Result::Ok(found.filter(|file| file.is_file() && file.len() > 0))
    };
    let time = |it: Metadata| i128::from(it.mtime()) * 1_000_000_000 + i128::from(it.mtime_nsec());
    let wal = find(&with_suffix(path, "-wal"))?.map_or(0, time);
    let Some(file) = find(path)? else {
        return Ok(None);
    };
    let hash = match hash_on_tmpfs(path) {
        // A file that has become unreadable counts as changed, so that it is reported.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Some(0),
        hash => if_exists(path, hash)?,
    };
    Ok(hash.map(|hash| i128::from(file.len()) + time(file) + wal + i128::from(hash)))
}

/// Returns a hash of a file on tmpfs, where writes through a mapping keep its times, or else 0.
fn hash_on_tmpfs(path: &Path) -> io::Result<u64> {
    const TMPFS: i128 = 0x0102_1994;
    if i128::from(rustix::fs::statfs(path)?.f_type) != TMPFS {
        return Ok(0);
    }
    let (mut file, mut hasher) = (open_for_reading(path)?, Xxh3::new());
    let mut buffer = vec![0; 1 << 16];
    while let count @ 1.. = file.read(&mut buffer)? {
        hasher.update(&buffer[..count]);
    }
    Ok(hasher.digest())
}

/// Returns the name for an original of a database, which can have several with one stamp.
fn name(database: &str, inode: u64, id: DatabaseId, stamp: i128) -> String {
    let label = &database[..database.floor_char_boundary(LABEL_BYTES_MAX)];
    format!(".{label}.{inode}.{id}.{stamp}{SUFFIX}")
}

/// Frees `path`, and keeps the file as an original of a database.
pub(super) fn set_aside(
    path: &Path,
    (database, id): (&str, DatabaseId),
    expected: i128,
) -> io::Result<()> {
    let inode = fs::symlink_metadata(path).map_err(at(path))?.ino();
    let kept = path.with_file_name(name(database, inode, id, expected));
    let has_data = expected != EMPTY;
    if has_data && stamp(&kept)?.is_some_and(|earlier| earlier != expected) {
        let why = "a changed file from an earlier import is in the way; move it away";
        return Err(at(&kept)(io::Error::other(why)));
    }
    for suffix in [""].iter().chain(SIDE_FILES.iter().filter(|_| has_data)) {
        let (from, to) = (with_suffix(path, suffix), with_suffix(&kept, suffix));
        // A renaming does nothing if both names are links to one file.
        remove_if_exists(&to)?;
        if_exists(&from, fs::rename(&from, &to))?;
    }
    Ok(())
}

fn parse(name: &str) -> Option<(DatabaseId, i128)> {
    let mut parts = name.strip_prefix('.')?.strip_suffix(SUFFIX)?.rsplit('.');
    let stamp = parts.next()?.parse().ok()?;
    let id = u64::from_str_radix(parts.next()?, 16).ok()?;
    Some((DatabaseId(id), stamp))
}

struct Kept {
    name: String,
    id: DatabaseId,
    is_changed: bool,
    is_empty: bool,
    /// This is looked up only if the database has several imported files.
    may_have_writer: bool,
    /// When the file was renamed, unless it has changed.
    renamed: (i64, i64),
}

/// Returns the originals in a directory, the newest first.
fn list(directory: &Path) -> io::Result<Vec<Kept>> {
    let (mut found, mut imports) = (Vec::new(), BTreeMap::<DatabaseId, usize>::new());
    for entry in fs::read_dir(directory).map_err(at(directory))? {
        if let Ok(name) = entry?.file_name().into_string()
            && let Some((id, imported)) = parse(&name)
        {
            *imports.entry(id).or_default() += usize::from(imported != EMPTY);
            found.push((name, id, imported));
        }
    }
    let mut all = Vec::new();
    for (name, id, imported) in found {
        let (path, is_empty) = (directory.join(&name), imported == EMPTY);
        // This comes first, so that the stamp shows a write by a program that has just ended.
        let may_have_writer = !is_empty && imports[&id] > 1 && may_have_writer(&path)?;
        if let Some(file) = if_exists(&path, fs::symlink_metadata(&path))?
            && let Some(is_changed) = match is_empty {
                true => Some(file.len() >= DATABASE_BYTES_MIN),
                false => stamp(&path)?.map(|now| now != imported),
            }
        {
            all.push(Kept {
                name,
                id,
                is_changed,
                is_empty,
                may_have_writer,
                renamed: (file.ctime(), file.ctime_nsec()),
            });
        }
    }
    all.sort_by_key(|kept| Reverse(kept.renamed));
    Ok(all)
}

fn remove(path: &Path) -> io::Result<()> {
    (SIDE_FILES.iter()).try_for_each(|suffix| remove_if_exists(&with_suffix(path, suffix)))?;
    remove_if_exists(path)
}

/// Returns whether two originals, and their logs, have the same contents.
fn are_equal(paths: [&Path; 2]) -> io::Result<bool> {
    for suffix in ["", "-wal", "-journal"] {
        let paths = paths.map(|path| with_suffix(path, suffix));
        let [one, other] = paths.map(|path| if_exists(&path, open_for_reading(&path)));
        let files = [one?, other?];
        loop {
            let mut chunks = [Vec::new(), Vec::new()];
            for (file, chunk) in files.iter().flatten().zip(&mut chunks) {
                file.take(1 << 16).read_to_end(chunk)?;
            }
            if chunks[0] != chunks[1] {
                return Ok(false);
            } else if chunks[0].is_empty() {
                break;
            }
        }
    }
    Ok(true)
}

enum Fate {
    Keep,
    Delete,
    /// Delete it if it equals this newer original. Otherwise a restore may have undone its import.
    DeleteIfCopyOf(String),
    Report(String),
}

/// Decides the fate of each original, from the newest to the oldest.
struct Judge {
    catalog: Catalog,
    /// The databases that the cluster has had. Those that the catalog lacks have been purged.
    known: BTreeSet<DatabaseId>,
    /// The newest unused import of each database.
    newest: BTreeMap<DatabaseId, String>,
    /// The databases that the catalog has, among those of the originals.
    present: BTreeSet<DatabaseId>,
}

impl Judge {
    fn fate(&mut self, kept: &Kept, is_blank: impl Fn(&DatabaseRow) -> bool) -> Fate {
        let row = self.catalog.get(kept.id);
        if kept.is_changed {
            let database = row.map_or("its database".into(), |row| format!("{:?}", row.name));
            return Fate::Report(format!(
                "the file has been written to after its import, and {database} lacks those \
                 changes; stop the program that has it open, and move the file away"
            ));
        }
        let filled = row.filter(|row| !is_reservation(row));
        self.present.extend(filled.map(|_| kept.id));
        match filled {
            Some(row) if !kept.is_empty && is_blank(row) => Fate::Report(NOT_IN_CLUSTER.into()),
            Some(_) if kept.is_empty || kept.may_have_writer => Fate::Keep,
            // A program that copies a file over a placeholder at each start must not fill the disk.
            Some(_) => match self.newest.entry(kept.id).or_insert(kept.name.clone()) {
                newest if *newest == kept.name => Fate::Keep,
                newest => Fate::DeleteIfCopyOf(newest.clone()),
            },
            None if row.is_none() && self.known.contains(&kept.id) => Fate::Delete,
            None if kept.is_empty => Fate::Keep,
            None => Fate::Report(NOT_IN_CLUSTER.into()),
        }
    }
}

/// Deletes the originals that are no longer needed, and returns the problems of the others.
async fn check(
    contents: &Arc<Contents>,
    directory: PathBuf,
    known: &mut BTreeSet<DatabaseId>,
) -> io::Result<BTreeMap<String, String>> {
    let listed = directory.clone();
    let mut all = spawn_blocking(move || list(&listed)).await??;
    // This catalog is newer than the import of each listed file.
    let current = contents.with_files(|files, catalog| {
        let is_current = files.has_scanned();
        Ok(is_current.then(|| (catalog.clone(), std::mem::take(&mut files.imported))))
    });
    let Some((catalog, imported)) = current.await? else {
        return Ok(BTreeMap::new());
    };
    // The listing may have come between the renamings of a file and of its WAL.
    all.retain(|kept| !imported.contains(&kept.id));
    let mut judge = Judge {
        catalog,
        known: std::mem::take(known),
        newest: BTreeMap::new(),
        present: BTreeSet::new(),
    };
    // An import leaves at least one page.
    let is_blank = |row: &DatabaseRow| {
        let database = contents.catalog().describe_here(&row.name);
        database.is_some_and(|it| it.id == row.binding.id && it.bytes == 0)
    };
    let fates = all
        .into_iter()
        .map(|kept| (judge.fate(&kept, is_blank), kept.name));
    let fates = Vec::from_iter(fates);
    *known = judge.present.union(&imported).copied().collect();
    let carry_out = move |(fate, name): (Fate, String)| {
        let path = directory.join(&name);
        let is_obsolete = match fate {
            Fate::Keep => return None,
            Fate::Report(problem) => return Some((name, problem)),
            Fate::Delete => Ok(true),
            Fate::DeleteIfCopyOf(newer) => are_equal([&path, &directory.join(newer)]),
        };
        let removed = is_obsolete.and_then(|it| if it { remove(&path) } else { Ok(()) });
        Some((name, format!("failed to delete it: {}", removed.err()?)))
    };
    Ok(spawn_blocking(|| fates.into_iter().filter_map(carry_out).collect()).await?)
}

/// Checks the originals in `directory` regularly. Never returns.
pub(super) async fn run(contents: Arc<Contents>, directory: PathBuf) {
    let (mut known, mut reported) = (BTreeSet::new(), BTreeMap::new());
    loop {
        let start = Instant::now();
        match check(&contents, directory.clone(), &mut known).await {
            Ok(problems) => {
                for name in reported.keys().chain(problems.keys()) {
                    contents.report(name, problems.get(name).cloned());
                }
                reported = problems;
            }
            Err(error) => tracing::warn!(%error, "failed to check the originals of imported files"),
        }
        sleep((start.elapsed() * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg(target_os = "linux")]
    fn on_tmpfs_the_stamp_shows_a_write_that_keeps_the_time() {
        let file = tempfile::NamedTempFile::new_in("/dev/shm").unwrap();
        let [first, same, other] = ["a", "a", "b"].map(|text| {
            fs::write(&file, text).unwrap();
            file.as_file().set_modified(std::time::UNIX_EPOCH).unwrap();
            stamp(file.path()).unwrap()
        });
        assert_eq!([first == same, first == other], [true, false]);
    }

    /// Reproducible images and packages give their files this time.
    #[test]
    fn a_file_from_1970_does_not_count_as_empty() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, "a").unwrap();
        file.as_file().set_modified(std::time::UNIX_EPOCH).unwrap();
        assert_ne!(stamp(file.path()).unwrap().unwrap(), EMPTY);
    }

    #[test]
    fn an_empty_original_of_an_unknown_database_is_kept_without_a_report() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("a");
        let longest = sqlrep_pages_wire::directory::placeholder(&"a".repeat(255));
        fs::write(&path, longest).unwrap();
        set_aside(&path, ("a", DatabaseId(7)), EMPTY).unwrap();
        let mut judge = Judge {
            catalog: Catalog::default(),
            known: BTreeSet::new(),
            newest: BTreeMap::new(),
            present: BTreeSet::new(),
        };
        let kept = list(directory.path()).unwrap().remove(0);
        assert!(matches!(judge.fate(&kept, |_| true), Fate::Keep));
    }

    #[test]
    fn the_name_of_an_original_has_room_for_its_side_files_and_can_be_parsed() {
        let (id, before_1970) = (DatabaseId(0xab), -1_500_000_000);
        assert_eq!(
            name("a.db", 5, id, 7),
            ".a.db.5.00000000000000ab.7.sqlrep-original"
        );
        let longest = name(&"€".repeat(85), u64::MAX, id, i128::MIN);
        assert!(longest.len() + SIDE_FILES[0].len() <= 255);
        assert_eq!(
            parse(&name("a.1.2", 5, id, before_1970)),
            Some((id, before_1970))
        );
        assert_eq!(parse(".a.db.sqlrep-original"), None);
    }
}
