//! Turns a program's deletion or renaming of a placeholder into that of its database, and rejects
//! the operations on a placeholder that would seem to save or restore its data. It also
//! keeps the program from copying or destroying the marker of a mount.

use std::fs;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::os::fd::RawFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use sqlrep_pages_wire::directory::{MARKER, Request, placeholder};
use sqlrep_pages_wire::{MARKER_BYTES_MAX, Marker};

use crate::client::{Client, PROGRAM};
use crate::error::{Error, Result};
use crate::ffi::descriptors;
use crate::{directory, markers, warnings};

const NOT_COPIED: &str = "a mounted database can't be read or linked as an ordinary file; copy it \
                          with `sqlrep backup` (with --database for a named database), VACUUM INTO \
                          or SQLite's backup API, or run the program with `sqlrep mount`";

/// Programs that take a failed read for the end of the file, and report success. They open a file
/// only to read it.
const IGNORE_READ_ERRORS: [&str; 3] = ["curl", "openssl", "zip"];

/// The hash of the path that the program has just failed to overwrite. `cp -f` and Node's
/// `copyFile` delete it next.
static NOT_OVERWRITTEN: AtomicU64 = AtomicU64::new(0);

fn hash(path: &Path) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(path)
}

/// Returns the marker for `path` if the file is the placeholder of its name, and not a copy.
fn database_at(path: &Path) -> Result<Option<Marker>> {
    let Some(name) = path.file_name().and_then(|name| name.to_str()) else {
        return Ok(None);
    };
    // Closing any other file would drop the process's locks on it.
    let expected = placeholder(name);
    let fits = |file: fs::Metadata| file.is_file() && file.len() == expected.len() as u64;
    match fs::symlink_metadata(path).is_ok_and(fits)
        && markers::read(path).is_ok_and(|contents| contents == expected.as_bytes())
    {
        true => directory::marker_of(path),
        false => Ok(None),
    }
}

fn rejected<T>(why: &str) -> Result<T> {
    Err(Error::Rejected(why.into()))
}

/// Returns whether `path` is the marker of a mount. Any other file there may be moved away.
fn is_marker(path: &Path) -> bool {
    let target = markers::follow_listed(path);
    let path = target.as_deref().unwrap_or(path);
    let fits = |file: fs::Metadata| file.is_file() && file.len() < MARKER_BYTES_MAX as u64;
    Marker::guard_path(path).exists()
        && fs::symlink_metadata(path).is_ok_and(fits)
        && markers::read(path).is_ok_and(|contents| Marker::is_marker(&contents))
}

/// Fails if `path` is a marker or the guard of one. The program would expect other contents
/// afterwards than the database has.
pub(crate) fn protect_marker(path: &Path) -> Result<()> {
    let name = path.file_name().and_then(|name| name.to_str());
    let guarded = name.and_then(|name| name.strip_prefix('.')?.strip_suffix("-sqlrep"));
    match is_marker(&guarded.map_or_else(|| path.to_owned(), |name| path.with_file_name(name))) {
        true => rejected(
            "a mounted database can't be deleted, renamed or overwritten as a file; drop its \
             tables, or replace it with `sqlrep load`",
        ),
        false => Ok(()),
    }
}

/// Without the node's own files, later databases would silently be local ones.
fn protect_mount(path: &Path) -> Result<()> {
    let name = path.file_name().and_then(|name| name.to_str());
    let is_own = name.is_some_and(|name| name.starts_with('.') && name.contains(MARKER));
    let found = fs::symlink_metadata(path);
    match found.is_ok_and(|found| is_own || (found.is_dir() && path.join(MARKER).exists())) {
        true => {
            rejected("the node's --mount-dir needs it; to unmount, remove it without libsqlrep")
        }
        false => protect_marker(path),
    }
}

/// Fails if `path` is a database.
pub(crate) fn require_ordinary(path: &Path) -> Result<()> {
    match database_at(path)? {
        None => Ok(()),
        Some(Marker { database, .. }) => rejected(&format!(
            "{database} stands for a replicated database, and can't be copied, linked or \
             overwritten; use VACUUM INTO, `sqlrep backup --database` or `sqlrep load --database`"
        )),
    }
}

/// Like [`require_ordinary`], for a file that is about to be truncated.
pub(crate) fn require_overwritable(path: &Path) -> Result<()> {
    protect_marker(path)?;
    require_ordinary(path).inspect_err(|_| NOT_OVERWRITTEN.store(hash(path), Relaxed))
}

/// Keeps a program from using its new descriptor for `path` if that is a database. The open itself
/// succeeds, because many programs only ensure with it that their database exists.
pub(crate) fn disable_if_database(path: &Path, descriptor: RawFd) -> Result<()> {
    match database_at(path)?.map(|_| descriptors::disable(descriptor, || true)) {
        Some(Err(_)) => require_overwritable(path),
        _ => Ok(()),
    }
}

/// Keeps a program from reading and writing through its new descriptor for `path` if that is a
/// marker, and returns whether it is. A copy would have no data.
pub(crate) fn disable_if_marker(path: &Path, descriptor: RawFd) -> Result<bool> {
    if !is_marker(path) {
        return Ok(false);
    }
    descriptors::disable_new(descriptor).or_else(|_| rejected(NOT_COPIED))?;
    Ok(true)
}

/// Like [`disable_if_marker`], for a program that probably wants to read. The error of its read
/// names no remedy, so this prints one. It fails for a database in a mounted directory, and if
/// that error wouldn't stop the program.
pub(crate) fn prevent_copy(path: &Path, descriptor: RawFd) -> Result<()> {
    if IGNORE_READ_ERRORS.contains(&PROGRAM.as_str()) {
        return require_copyable(path);
    }
    require_ordinary(path)?;
    if disable_if_marker(path, descriptor)? {
        warnings::print_once(&format!("{}: {NOT_COPIED}", path.display()));
    }
    Ok(())
}

/// Fails if `path` is a database, because a copy or a hard link would seem to keep its data.
pub(crate) fn require_copyable(path: &Path) -> Result<()> {
    match is_marker(path) {
        true => rejected(NOT_COPIED),
        false => require_ordinary(path),
    }
}

/// Warns if a SQLite that bypasses the library may be creating an unreplicated database at `path`.
/// That can't be an error, because programs open their lock files with the same flags.
pub(crate) fn warn_of_bypass(path: &Path) {
    let is_lock = (path.extension()).is_some_and(|it| it == "lock" || it == "pid");
    let is_local = || matches!(database_at(path), Ok(None));
    if !is_lock && is_local() && matches!(directory::marker_of(path), Ok(Some(_))) {
        warnings::print_once(&format!(
            "{}: if this is a SQLite database, it isn't replicated; use the default VFS, and load \
             the library in $SQLREP_LIBRARY if the program has its own SQLite",
            path.display()
        ));
    }
}

/// Deletes the database at `path`. Returns false if there is none, and the file is ordinary.
pub(crate) fn delete(path: &Path) -> Result<bool> {
    protect_mount(path)?;
    let Some(marker) = database_at(path)? else {
        return Ok(false);
    };
    if fs::symlink_metadata(path).is_ok_and(|file| file.nlink() > 1) {
        return rejected("the database has a hard link, which wouldn't keep its data");
    }
    if NOT_OVERWRITTEN.swap(0, Relaxed) == hash(path) {
        return rejected("a database isn't deleted in order to overwrite it");
    }
    let name = marker.database.clone();
    Client::new(marker, 0).change_directory(&Request::Delete { name })?;
    Ok(true)
}

/// Renames the database at `from`. Returns false if the C library must handle the call.
pub(crate) fn rename(from: &Path, to: &Path, replaces: bool) -> Result<bool> {
    protect_mount(from)?;
    let is_blocked = || !replaces && to.exists();
    if is_blocked() {
        return Ok(false);
    }
    protect_marker(to)?;
    let Some(marker) = database_at(from)? else {
        return require_ordinary(to).map(|()| false);
    };
    let name = to.file_name().and_then(|name| name.to_str());
    let Some(name) = name.filter(|_| from.parent() == to.parent()) else {
        return rejected(
            "a database can't leave its mounted directory; use `sqlrep backup --database`",
        );
    };
    let (from, to) = (marker.database.clone(), name.to_owned());
    match Client::new(marker, 0).change_directory(&Request::Rename { from, to, replaces }) {
        // Another program has taken the name, which the C library reports.
        Err(Error::Rejected(_)) if is_blocked() => Ok(false),
        renamed => renamed.map(|()| true),
    }
}
