//! Finds out what is at the paths of a mount.

use sqlrep_pages_wire::MARKER_BYTES_MAX;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};

/// Adds the path to an error.
pub(super) fn at(path: &Path) -> impl Fn(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

pub(super) fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut path = path.as_os_str().to_owned();
    path.push(suffix);
    path.into()
}

/// Returns `None` if there is no such file. The name of a side file can be too long to exist.
pub(super) fn if_exists<T>(path: &Path, result: io::Result<T>) -> io::Result<Option<T>> {
    match result.as_ref().map_err(io::Error::kind) {
        Err(ErrorKind::NotFound | ErrorKind::InvalidFilename) => Ok(None),
        _ => result.map(Some).map_err(at(path)),
    }
}

pub(super) fn remove_if_exists(path: &Path) -> io::Result<()> {
    if_exists(path, fs::remove_file(path)).map(drop)
}

pub(super) fn file_type(path: &Path) -> io::Result<Option<fs::FileType>> {
    match fs::symlink_metadata(path) {
        Ok(metadata) => Ok(Some(metadata.file_type())),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(at(path)(error)),
    }
}

/// Returns the start of the file at `path`, or `None` if there is nothing at that path. Anything
/// but a regular file counts as empty.
pub(super) fn read_start(path: &Path) -> io::Result<Option<Vec<u8>>> {
    let mut start = Vec::new();
    match file_type(path)? {
        None => return Ok(None),
        Some(kind) if kind.is_file() => {
            let mut file = File::open(path)?.take(MARKER_BYTES_MAX as u64);
            file.read_to_end(&mut start)?;
        }
        Some(_) => {}
    }
    Ok(Some(start))
}
