//! A SQLite file that a program has put into a mounted directory.
//!
//! Invariant: the file and its log are only read and renamed. The node may lack permission to write
//! to them, and a failed import must leave them as they were.

use super::inspect::{at, if_exists, with_suffix};
use super::kept;
use super::reads::{Version, version};
use rusqlite::{Connection, ErrorCode};
use rustix::fs::OFlags;
use rustix::process::{Flock, FlockType, fcntl_getlk};
use sqlrep_file_format::header::MAGIC;
use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

/// The suffixes of the files that SQLite keeps next to a database.
pub(super) const SIDE_FILES: [&str; 3] = ["-journal", "-wal", "-shm"];

/// The side files that can have part of the data, and how they begin if they do.
const LOGS: [(&str, &[u8]); 2] = [
    ("-journal", b"\xd9\xd5\x05\xf9\x20\xa1\x63\xd7"),
    ("-wal", b"\x37\x7f\x06"),
];

/// The private directory in which a log is applied to a copy of its database.
const DRAFT: &str = ".sqlrep-import";

/// The offset of the header's byte that is 2 in WAL mode.
const READ_VERSION: u64 = 19;

/// Returns the name of the database that a file belongs to.
pub(super) fn database_of(file: &str) -> &str {
    let name = SIDE_FILES.iter().find_map(|it| file.strip_suffix(it));
    name.unwrap_or(file)
}

/// A symbolic link would let an application import any database that the node can read.
pub(super) fn open_for_reading(path: &Path) -> io::Result<File> {
    let flags = (OFlags::NOFOLLOW | OFlags::NONBLOCK).bits().cast_signed();
    File::options().read(true).custom_flags(flags).open(path)
}

/// Opens `path` if it is a regular file that begins with `magic`.
fn open_if(path: &Path, magic: &[u8]) -> io::Result<Option<File>> {
    let found = if_exists(path, fs::symlink_metadata(path))?;
    if !found.is_some_and(|file| file.is_file() && file.len() >= magic.len() as u64) {
        return Ok(None);
    }
    let file = open_for_reading(path);
    let unreadable = |error| io::Error::other(format!("the node can't read {}", at(path)(error)));
    let (file, mut start) = (file.map_err(unreadable)?, vec![0; magic.len()]);
    file.read_exact_at(&mut start, 0).map_err(at(path))?;
    Ok((start == magic).then_some(file))
}

/// Opens the side files of `path` that have part of a database's data.
pub(super) fn logs(path: &Path) -> io::Result<Vec<(&'static str, File)>> {
    let mut logs = Vec::new();
    for (suffix, magic) in LOGS {
        logs.extend(open_if(&with_suffix(path, suffix), magic)?.map(|file| (suffix, file)));
    }
    Ok(logs)
}

/// Deletes the copy that an import has left in `directory` because the node was killed.
pub(super) fn remove_draft(directory: &Path) -> io::Result<()> {
    let path = directory.join(DRAFT);
    if_exists(&path, fs::remove_dir_all(&path)).map(drop)
}

pub(super) struct Original {
    path: PathBuf,
    file: File,
    logs: Vec<(&'static str, File)>,
    /// The versions of the file and its logs when they were opened.
    pub(super) versions: Vec<Version>,
    /// Whether the file may be open for writing, because the library will disable its descriptor.
    pub(super) allows_writers: bool,
}

impl Original {
    /// Returns `None` unless the file is a SQLite database.
    pub(super) fn open(path: &Path) -> io::Result<Option<Self>> {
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
    pub(super) fn version(&self) -> Version {
        self.versions[0]
    }

    /// Returns whether a program has a lock on the file, or is known to have it open for writing.
    pub(super) fn is_in_use(&self) -> io::Result<bool> {
        let is_locked = fcntl_getlk(&self.file, &Flock::from(FlockType::WriteLock))?.is_some();
        Ok(is_locked || (!self.allows_writers && sqlrep_vfs::has_known_writer(&self.file)?))
    }

    pub(super) fn is_wal(&self) -> io::Result<bool> {
        let mut byte = [0];
        Ok(self.file.read_at(&mut byte, READ_VERSION)? == 1 && byte == [2])
    }

    /// Returns the [stamp](kept::stamp) that shows any write from now on.
    pub(super) fn stamp(&self) -> io::Result<i128> {
        // A write through a mapping changes the file's times only if its page has been stored.
        self.file.sync_data()?;
        kept::stamp(&self.path)?.ok_or_else(|| io::Error::other("the file has been removed"))
    }

    /// Returns a file with exactly the committed transactions.
    pub(super) fn committed(&self) -> io::Result<File> {
        if self.logs.is_empty() {
            return self.file.try_clone();
        }
        let parent = self.path.with_file_name("");
        remove_draft(&parent)?;
        let mut builder = tempfile::Builder::new();
        let private = builder.permissions(Permissions::from_mode(0o700));
        let directory = private.prefix(DRAFT).rand_bytes(0).tempdir_in(parent)?;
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
    pub(super) fn is_unchanged(&self) -> io::Result<bool> {
        let now = Self::open(&self.path)?;
        Ok(now.is_some_and(|now| now.versions == self.versions) && !self.is_in_use()?)
    }
}
