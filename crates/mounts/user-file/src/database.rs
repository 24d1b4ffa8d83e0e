//! Inspects and copies a SQLite file without SQLite's help.
//!
//! Invariant: the file and its log are only read. The process may lack permission to write to them,
//! and a failed import must leave them as they were.

use crate::paths::{at, if_exists, open_for_reading, with_suffix};
use rusqlite::{Connection, ErrorCode};
use rustix::process::{Flock, FlockType, fcntl_getlk};
use sqlrep_file_format::header::MAGIC;
use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind, Read, Seek};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use tempfile::TempDir;

/// The side files that can have part of the data, and how they begin if they do.
const LOGS: [(&str, &[u8]); 2] = [
    ("-journal", b"\xd9\xd5\x05\xf9\x20\xa1\x63\xd7"),
    ("-wal", b"\x37\x7f\x06"),
];

/// The offset of the header's byte that is 2 in WAL mode.
const READ_VERSION: u64 = 19;

/// Opens `path` if it is a regular file that begins with `magic`.
fn open_if(path: &Path, magic: &[u8]) -> io::Result<Option<File>> {
    let found = if_exists(path, fs::symlink_metadata(path))?;
    if !found.is_some_and(|file| file.is_file() && file.len() >= magic.len() as u64) {
        return Ok(None);
    }
    let file = open_for_reading(path);
    let unreadable = |error| io::Error::other(format!("sqlrep can't read {}", at(path)(error)));
    let (file, mut start) = (file.map_err(unreadable)?, vec![0; magic.len()]);
    file.read_exact_at(&mut start, 0).map_err(at(path))?;
    Ok((start == magic).then_some(file))
}

/// Opens the side files of `path` that have part of a database's data.
fn logs(path: &Path) -> io::Result<Vec<(&'static str, File)>> {
    let mut logs = Vec::new();
    for (suffix, magic) in LOGS {
        logs.extend(open_if(&with_suffix(path, suffix), magic)?.map(|file| (suffix, file)));
    }
    Ok(logs)
}

/// Returns whether a side file of `path` has part of a database's data.
pub fn has_log(path: &Path) -> io::Result<bool> {
    Ok(!logs(path)?.is_empty())
}

/// Returns whether `path` has the rollback journal of an unfinished transaction.
pub fn has_hot_journal(path: &Path) -> io::Result<bool> {
    let (suffix, magic) = LOGS[0];
    Ok(open_if(&with_suffix(path, suffix), magic)?.is_some())
}

/// Returns whether `file` starts like a SQLite database, and rewinds it.
pub fn is_database(file: &mut File) -> io::Result<bool> {
    let mut header = Vec::new();
    file.take(MAGIC.len() as u64).read_to_end(&mut header)?;
    file.rewind()?;
    Ok(header == MAGIC)
}

/// The properties of a file that differ after it has been replaced or modified.
pub type Version = (u64, u64, u64, i64, i64);

pub fn version(file: Metadata) -> Version {
    let (seconds, nanoseconds) = (file.ctime(), file.ctime_nsec());
    (file.dev(), file.ino(), file.len(), seconds, nanoseconds)
}

pub struct UserFile {
    path: PathBuf,
    file: File,
    logs: Vec<(&'static str, File)>,
    /// The versions of the file and its logs when they were opened.
    pub versions: Vec<Version>,
    /// Whether the file may be open for writing, because the library will disable its descriptor.
    pub allows_writers: bool,
}

impl UserFile {
    /// Returns `None` unless the file is a SQLite database.
    pub fn open(path: &Path) -> io::Result<Option<Self>> {
        let Some(file) = open_if(path, MAGIC)? else {
            return Ok(None);
        };
        let logs = logs(path)?;
        let files = [&file].into_iter().chain(logs.iter().map(|(_, log)| log));
        let versions = files.map(|file| file.metadata().map(version));
        let versions = versions.collect::<io::Result<_>>()?;
        Ok(Some(Self {
            path: path.to_owned(),
            versions,
            allows_writers: false,
            file,
            logs,
        }))
    }

    /// Returns the version that the file itself had when it was opened.
    pub fn version(&self) -> Version {
        self.versions[0]
    }

    /// Returns whether a program has a lock on the file, or is known to have it open for writing.
    pub fn is_in_use(&self) -> io::Result<bool> {
        let is_locked = fcntl_getlk(&self.file, &Flock::from(FlockType::WriteLock))?.is_some();
        Ok(is_locked || (!self.allows_writers && sqlrep_vfs::has_known_writer(&self.file)?))
    }

    pub fn is_wal(&self) -> io::Result<bool> {
        let mut byte = [0];
        Ok(self.file.read_at(&mut byte, READ_VERSION)? == 1 && byte == [2])
    }

    pub fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    /// Returns a file with exactly the committed transactions, provided that the file
    /// [stays unchanged](Self::is_unchanged). A log is applied to a copy in a `private` directory.
    pub fn committed(&self, private: impl FnOnce() -> io::Result<TempDir>) -> io::Result<File> {
        if self.logs.is_empty() {
            return self.file.try_clone();
        }
        let directory = private()?;
        let draft = &directory.path().join("new");
        io::copy(&mut &self.file, &mut File::create_new(draft)?)?;
        for (suffix, log) in &self.logs {
            io::copy(
                &mut &*log,
                &mut File::create_new(with_suffix(draft, suffix))?,
            )?;
        }
        let recovered = Connection::open(draft).and_then(|sqlite| {
            sqlite.execute_batch("PRAGMA synchronous = OFF; PRAGMA journal_mode = DELETE")
        });
        recovered.map_err(|error| match error.sqlite_error_code() {
            Some(ErrorCode::NotADatabase | ErrorCode::DatabaseCorrupt) => io::Error::new(
                ErrorKind::InvalidData,
                format!("invalid SQLite file: {error}"),
            ),
            _ => io::Error::other(error),
        })?;
        File::open(draft)
    }

    /// Returns whether the files are as they were opened, and nobody is about to change them.
    pub fn is_unchanged(&self) -> io::Result<bool> {
        let now = Self::open(&self.path)?;
        Ok(now.is_some_and(|now| now.versions == self.versions) && !self.is_in_use()?)
    }
}
