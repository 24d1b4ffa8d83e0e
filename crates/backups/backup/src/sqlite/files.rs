//! Detects that a database's files were removed, replaced or overwritten without SQLite's locks.

use std::fs::{self, Metadata};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// Device and inode of a file; `None` if there is no file.
type Identity = Option<(u64, u64)>;

#[cfg(unix)]
fn identify(data: &Metadata) -> (u64, u64) {
    use std::os::unix::fs::MetadataExt;
    (data.dev(), data.ino())
}

/// On other platforms, a file that SQLite has open can't be replaced.
#[cfg(not(unix))]
fn identify(_: &Metadata) -> (u64, u64) {
    (0, 0)
}

fn identify_path(path: &Path) -> Identity {
    fs::metadata(path).ok().as_ref().map(identify)
}

/// Size and times of a file, which change with every write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Version {
    pub(super) bytes: u64,
    modified: Option<SystemTime>,
    /// The inode's change time, which `cp -p` can't set.
    changed: (i64, i64),
}

impl Version {
    /// Returns `None` if there is no file at `path`.
    pub(super) fn of(path: &Path) -> Option<Self> {
        let data = fs::metadata(path).ok()?;
        #[cfg(unix)]
        let changed = {
            use std::os::unix::fs::MetadataExt;
            (data.ctime(), data.ctime_nsec())
        };
        #[cfg(not(unix))]
        let changed = (0, 0);
        Some(Self {
            bytes: data.len(),
            modified: data.modified().ok(),
            changed,
        })
    }
}

/// The files that SQLite opened for one database.
#[derive(Clone)]
pub(super) struct Files {
    database: (PathBuf, Identity),
    /// The path of the database without symbolic links.
    resolved: PathBuf,
    wal: (PathBuf, Identity),
    shm: (PathBuf, Identity),
}

impl Files {
    /// Records the files while SQLite has them open. `given` is the configured path, which may be
    /// a symbolic link to `resolved`, and `database` describes the open database file.
    pub(super) fn new(given: &Path, resolved: &Path, database: &Metadata) -> Self {
        let sibling = |suffix: &str| {
            let mut path = resolved.as_os_str().to_owned();
            path.push(suffix);
            let path = PathBuf::from(path);
            let identity = identify_path(&path);
            (path, identity)
        };
        Self {
            database: (given.to_owned(), Some(identify(database))),
            resolved: resolved.to_owned(),
            wal: sibling("-wal"),
            shm: sibling("-shm"),
        }
    }

    pub(super) fn wal_path(&self) -> &Path {
        &self.wal.0
    }

    /// Returns both paths of the database, and those of its WAL and the WAL's index.
    pub(super) fn paths(&self) -> [&Path; 4] {
        [&self.database.0, &self.resolved, &self.wal.0, &self.shm.0]
    }

    /// Returns whether the database was removed, or any of the paths refers to a different file.
    pub(super) fn are_replaced(&self) -> bool {
        let is_other = |(path, identity): &(PathBuf, Identity)| {
            identify_path(path).is_some_and(|now| Some(now) != *identity)
        };
        identify_path(&self.database.0) != self.database.1
            || is_other(&self.wal)
            || is_other(&self.shm)
    }

    /// Returns whether the WAL or its index was removed and not created again. An application that
    /// has the database open continues to use the removed files.
    pub(super) fn is_log_removed(&self) -> bool {
        let is_removed =
            |(path, identity): &(PathBuf, Identity)| identity.is_some() && !path.exists();
        is_removed(&self.wal) || is_removed(&self.shm)
    }

    /// Returns whether the recorded WAL is no longer at its path, or its database was removed. In
    /// either case, no other database can have written to that WAL.
    pub(super) fn is_wal_orphaned(&self) -> bool {
        identify_path(&self.wal.0) != self.wal.1 || !self.database.0.exists()
    }
}
