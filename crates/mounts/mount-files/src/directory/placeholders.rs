//! Reads, writes and removes the placeholders of a mounted directory.
//!
//! Invariant: only placeholders and empty files are replaced or removed.

use super::kept;
use crate::files::MountFiles;
use crate::inspect::file_type;
use rustix::fs::{AtFlags, CWD, Timespec, Timestamps, UTIME_NOW, utimensat};
use sqlrep_core::DatabaseId;
use sqlrep_pages_wire::directory::{PLACEHOLDER_PREFIX, placeholder, stem};
use sqlrep_pages_wire::{MARKER_BYTES_MAX, Marker};
use sqlrep_user_file::may_have_writer;
use sqlrep_user_file::paths::{at, database_of};
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::time::Duration;

/// What the directory has under a database's name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Found {
    #[default]
    Nothing,
    Empty,
    Placeholder,
    /// The placeholder of another name.
    Copy,
    /// The path of a mount of its own.
    Mount,
    Other,
}

/// Returns why a file can't stand for a database, if it can't.
pub(super) fn unsuitable(name: &str) -> Option<&'static str> {
    (name.starts_with('.') || database_of(name) != name).then_some(
        "a database in a mounted directory can't have a name that starts with a dot, or ends with \
         -journal, -wal or -shm",
    )
}

pub(super) struct Placeholders {
    pub(super) files: MountFiles,
}

impl Placeholders {
    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.files.marker_path().with_file_name(name)
    }

    pub(super) fn find(&self, name: &str) -> io::Result<Found> {
        let path = self.path(name);
        if Marker::guard_path(&path).exists() {
            return Ok(Found::Mount);
        }
        let Some(kind) = file_type(&path)? else {
            return Ok(Found::Nothing);
        };
        let bytes = fs::symlink_metadata(&path).map_err(at(&path))?.len();
        if !kind.is_file() || bytes > MARKER_BYTES_MAX as u64 {
            return Ok(Found::Other);
        }
        if bytes == 0 {
            return Ok(Found::Empty);
        }
        let contents = match fs::read(&path) {
            // The node can read the placeholders that it has written.
            Err(error) if error.kind() == ErrorKind::PermissionDenied => return Ok(Found::Other),
            read => read.map_err(at(&path))?,
        };
        Ok(match contents {
            contents if contents == placeholder(name).as_bytes() => Found::Placeholder,
            contents if contents.starts_with(PLACEHOLDER_PREFIX.as_bytes()) => Found::Copy,
            _ => Found::Other,
        })
    }

    /// Writes a placeholder, or returns false if another file has its name. It needs no sync,
    /// because the next start writes it again.
    pub(super) fn write(&self, name: &str) -> io::Result<bool> {
        let path = self.path(name);
        match self.find(name)? {
            Found::Copy | Found::Mount | Found::Other => Ok(false),
            Found::Placeholder => Ok(true),
            Found::Empty => self.write_in_place(name).map_err(at(&path)),
            Found::Nothing => {
                let mut file = File::create_new(&path).map_err(at(&path))?;
                file.write_all(placeholder(name).as_bytes())?;
                self.files.grant_access(&path).map(|()| true)
            }
        }
    }

    /// Renews the modification time of a placeholder. A write would damage a file that a program
    /// has just begun to copy over it.
    pub(super) fn touch(&self, name: &str) -> io::Result<()> {
        if self.find(name)? != Found::Placeholder {
            return Ok(());
        }
        // Unlike any other time, this one needs no ownership of the file.
        let now = Timespec {
            tv_sec: 0,
            tv_nsec: UTIME_NOW,
        };
        let times = Timestamps {
            last_access: now,
            last_modification: now,
        };
        let path = self.path(name);
        let touched = utimensat(CWD, &path, &times, AtFlags::SYMLINK_NOFOLLOW);
        touched.map_err(io::Error::from).map_err(at(&path))
    }

    /// Makes a placeholder of an empty file, unless that is protected or has another name. Locks
    /// stay valid, and the next transaction of an idle connection fails.
    fn write_in_place(&self, name: &str) -> io::Result<bool> {
        // A program may just have committed, and its header must not be overwritten.
        let mut file = match File::options().append(true).open(self.path(name)) {
            Err(error) if error.kind() == ErrorKind::PermissionDenied => return Ok(false),
            file => file?,
        };
        let found = file.metadata()?;
        if found.nlink() > 1 || found.len() > 0 {
            return Ok(false);
        }
        file.write_all(placeholder(name).as_bytes())?;
        Ok(true)
    }

    /// Returns the time since a file was modified, or zero if there is none.
    pub(super) fn age(&self, name: &str) -> io::Result<Duration> {
        let path = self.path(name);
        match fs::symlink_metadata(&path).and_then(|file| file.modified()) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Duration::ZERO),
            modified => Ok(modified.map_err(at(&path))?.elapsed().unwrap_or_default()),
        }
    }

    pub(super) fn wal_mode_path(&self, name: &str) -> PathBuf {
        stem(self.files.socket_path(), name).with_added_extension("wal-mode")
    }

    pub(super) fn set_wal_mode(&self, name: &str) -> io::Result<()> {
        let path = self.wal_mode_path(name);
        File::create(&path).map_err(at(&path))?;
        self.files.grant_access(&path)
    }

    /// Removes a placeholder. Returns whether it had to be kept as an original of `database`.
    pub(super) fn remove(&self, name: &str, database: DatabaseId) -> io::Result<bool> {
        if self.find(name)? != Found::Placeholder {
            return Ok(false);
        }
        let path = self.path(name);
        // It may have been an empty file whose first transaction is open, or has just ended.
        match may_have_writer(&path)? || self.find(name)? == Found::Other {
            true => kept::set_aside(&path, (name, database), kept::EMPTY).map(|()| true),
            false => fs::remove_file(&path).map_err(at(&path)).map(|()| false),
        }
    }
}
