//! The files that placeholders have replaced, which are kept until their databases are purged.
//!
//! Such a file is named `.NAME.INODE.ID.STAMP.sqlrep-original`, after the database's name, the
//! file's inode number, the database's ID, and the file's [`stamp`] at the import.

use sqlrep_core::DatabaseId;
use sqlrep_user_file::may_have_writer;
use sqlrep_user_file::paths::{
    IMPORTED, SIDE_FILES, at, if_exists, open_for_reading, remove_if_exists, with_suffix,
};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fs::{self, Metadata};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use xxhash_rust::xxh3::Xxh3;

/// Maximum length of the part of an original's name that shows its database's name.
const LABEL_BYTES_MAX: usize = 128;

/// Takes the place of the [`stamp`] for a file without data, which is empty or a placeholder.
pub(super) const EMPTY: i128 = 0;

/// The size of the smallest database that has a table. Every placeholder is smaller.
const DATABASE_BYTES_MIN: u64 = 1024;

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
    format!(".{label}.{inode}.{id}.{stamp}{IMPORTED}")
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
    let mut parts = name.strip_prefix('.')?.strip_suffix(IMPORTED)?.rsplit('.');
    let stamp = parts.next()?.parse().ok()?;
    let id = u64::from_str_radix(parts.next()?, 16).ok()?;
    Some((DatabaseId(id), stamp))
}

pub(super) struct Kept {
    pub(super) name: String,
    pub(super) id: DatabaseId,
    pub(super) is_changed: bool,
    pub(super) is_empty: bool,
    /// This is looked up only if the database has several imported files.
    pub(super) may_have_writer: bool,
    /// When the file was renamed, unless it has changed.
    renamed: (i64, i64),
}

/// Returns the originals in a directory, the newest first.
pub(super) fn list(directory: &Path) -> io::Result<Vec<Kept>> {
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

pub(super) fn remove(path: &Path) -> io::Result<()> {
    (SIDE_FILES.iter()).try_for_each(|suffix| remove_if_exists(&with_suffix(path, suffix)))?;
    remove_if_exists(path)
}

/// Returns whether two originals, and their logs, have the same contents.
pub(super) fn are_equal(paths: [&Path; 2]) -> io::Result<bool> {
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
