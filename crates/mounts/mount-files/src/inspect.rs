//! Finds out what is at the paths of a mount.

use super::usage::Usage;
use crate::Mount;
use sqlrep_pages_wire::{MARKER_BYTES_MAX, Marker};
use sqlrep_user_file::paths::at;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::path::Path;

pub(super) fn file_type(path: &Path) -> io::Result<Option<fs::FileType>> {
    match fs::symlink_metadata(path) {
        Ok(metadata) => Ok(Some(metadata.file_type())),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(at(path)(error)),
    }
}

/// Opens a file that may be a marker. A preloaded `libsqlrep` lets a program read that only with
/// these flags.
pub(super) fn open_marker(path: &Path) -> io::Result<File> {
    let mut options = File::options();
    #[cfg(target_os = "linux")]
    std::os::unix::fs::OpenOptionsExt::custom_flags(
        &mut options,
        rustix::fs::OFlags::APPEND.bits().cast_signed(),
    );
    options.read(true).open(path)
}

/// Returns the start of the file at `path`, or `None` if there is nothing at that path. Anything
/// but a regular file counts as empty.
pub(super) fn read_start(path: &Path) -> io::Result<Option<Vec<u8>>> {
    let mut start = Vec::new();
    match file_type(path)? {
        None => return Ok(None),
        Some(kind) if kind.is_file() => {
            let mut file = open_marker(path)?.take(MARKER_BYTES_MAX as u64);
            file.read_to_end(&mut start)?;
        }
        Some(_) => {}
    }
    Ok(Some(start))
}

impl Mount {
    /// Lets applications with `libsqlrep` open an ordinary database at `path` again.
    pub fn remove_guard(path: &Path) -> io::Result<()> {
        let guard = Marker::guard_path(path);
        match guard.exists() {
            true => fs::remove_file(guard),
            false => Ok(()),
        }
    }

    /// Returns the database that the marker at `path` names, or `None` if there is no marker.
    pub fn database_of_marker(path: &Path) -> io::Result<Option<String>> {
        let start = match Marker::guard_path(path).exists() {
            true => read_start(path)?,
            false => None,
        };
        Ok(start
            .and_then(|start| Marker::parse(&start).ok())
            .map(|marker| marker.database))
    }

    /// Returns whether `path` stands for a database in a mounted directory.
    pub fn is_placeholder(path: &Path) -> io::Result<bool> {
        use sqlrep_pages_wire::directory::{MARKER, PLACEHOLDER_PREFIX};
        let matches = |start: Vec<u8>| start.starts_with(PLACEHOLDER_PREFIX.as_bytes());
        Ok(path.with_file_name(MARKER).exists() && read_start(path)?.is_some_and(matches))
    }

    /// Lets a new cluster that loads `file` take the markers of `cluster`, whose data it contains.
    pub fn record_origin(file: &Path, cluster: u64) {
        sqlrep_user_file::origin::record(file, cluster);
    }

    /// Returns whether `path` is a mount to which an application is connected.
    pub fn is_in_use(path: &Path) -> io::Result<bool> {
        Usage::of(path).is_used()
    }
}
