//! The names that belong to a database, and the file operations on them.

use rustix::fs::OFlags;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// The suffix under which a move keeps the application's file.
pub const MOVED: &str = ".before-sqlrep";

/// The suffix under which an import keeps the application's file.
pub const IMPORTED: &str = ".sqlrep-original";

/// The suffix under which an export keeps the file that it replaces.
pub const REPLACED: &str = ".before-export";

/// The suffixes of the files that SQLite keeps next to a database.
pub const SIDE_FILES: [&str; 3] = ["-journal", "-wal", "-shm"];

/// Returns the name of the database that a file belongs to.
pub fn database_of(file: &str) -> &str {
    let name = SIDE_FILES.iter().find_map(|it| file.strip_suffix(it));
    name.unwrap_or(file)
}

/// A symbolic link would let an application import any database that the node can read.
pub fn open_for_reading(path: &Path) -> io::Result<File> {
    let flags = (OFlags::NOFOLLOW | OFlags::NONBLOCK).bits().cast_signed();
    File::options().read(true).custom_flags(flags).open(path)
}

/// Adds the path to an error.
pub fn at(path: &Path) -> impl Fn(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

pub fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut path = path.as_os_str().to_owned();
    path.push(suffix);
    path.into()
}

/// Returns `None` if there is no such file. The name of a side file can be too long to exist.
pub fn if_exists<T>(path: &Path, result: io::Result<T>) -> io::Result<Option<T>> {
    match result.as_ref().map_err(io::Error::kind) {
        Err(ErrorKind::NotFound | ErrorKind::InvalidFilename) => Ok(None),
        _ => result.map(Some).map_err(at(path)),
    }
}

pub fn remove_if_exists(path: &Path) -> io::Result<()> {
    if_exists(path, fs::remove_file(path)).map(drop)
}

/// Syncs the directory that contains `path`.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    File::open(std::path::absolute(path)?.with_file_name("."))?.sync_all()
}

/// Fails if a file other than an `own` one is in the way of a database at `path`. SQLite would
/// apply the log of an earlier database to it.
pub fn check_free(path: &Path, own: impl Fn(&Path) -> bool) -> io::Result<()> {
    for file in ["", "-wal", "-journal"].map(|suffix| with_suffix(path, suffix)) {
        if file.symlink_metadata().is_ok() && !own(&file) {
            let why = format!("{} exists already; move it away", file.display());
            return Err(io::Error::other(why));
        }
    }
    Ok(())
}

/// Returns `path` with a canonical directory, or `None` if that directory doesn't exist.
pub fn locate(path: &Path) -> Option<PathBuf> {
    let path = std::path::absolute(path).ok()?;
    Some(path.parent()?.canonicalize().ok()?.join(path.file_name()?))
}
