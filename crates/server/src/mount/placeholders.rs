//! Keeps a placeholder for each database in a mounted directory.
//!
//! Invariant: only placeholders, empty files and imported files are replaced or removed. A missing
//! placeholder never deletes a database, because the cleanup of one machine would then delete every
//! tenant.

use super::arrivals::Arrivals;
use super::files::MountFiles;
use super::freed::{Cause, FreedNames};
use super::inspect::{at, file_type, remove_if_exists};
use super::kept;
use super::move_in::sync_parent;
use super::original::{Original, database_of};
use rustix::fs::{AtFlags, CWD, Timespec, Timestamps, UTIME_NOW, utimensat};
use sqlrep_core::{Catalog, DatabaseId};
use sqlrep_pages_wire::directory::{PLACEHOLDER_PREFIX, placeholder, stem};
use sqlrep_pages_wire::{MARKER_BYTES_MAX, Marker};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::time::Duration;

/// What the directory has under a database's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Found {
    Nothing,
    Empty,
    Placeholder,
    /// The placeholder of another name.
    Copy,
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
    files: MountFiles,
    /// The databases for which this process has found or written a placeholder.
    known: BTreeMap<String, DatabaseId>,
    /// Whether the placeholders that an earlier process has left are gone or known.
    has_scanned: bool,
    /// The databases that have got an [original](kept) since those were last checked.
    pub(super) imported: BTreeSet<DatabaseId>,
    pub(super) freed: FreedNames,
    pub(super) arrivals: Arrivals,
}

impl Placeholders {
    pub(super) fn new(files: MountFiles) -> Self {
        Self {
            arrivals: Arrivals::new(files.marker_path().with_file_name("")),
            imported: BTreeSet::new(),
            freed: FreedNames::default(),
            files,
            known: BTreeMap::new(),
            has_scanned: false,
        }
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.files.marker_path().with_file_name(name)
    }

    pub(super) fn find(&mut self, name: &str) -> io::Result<Found> {
        // The events of thousands of placeholders would overflow the queue.
        self.arrivals.update()?;
        let path = self.path(name);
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

    /// Returns the database whose placeholder this process last saw under `name`.
    pub(super) fn known(&self, name: &str) -> Option<DatabaseId> {
        self.known.get(name).copied()
    }

    /// Follows a deletion or renaming by a program on this machine.
    pub(super) fn free(&mut self, catalog: &Catalog, name: &str) -> io::Result<()> {
        self.follow_name(catalog, name)?;
        self.freed.insert(name, Cause::ThisMachine);
        Ok(())
    }

    /// Lets the placeholder return once the file that has overwritten it is gone.
    pub(super) fn expect_removal(&mut self, name: &str) {
        self.known.remove(name);
    }

    /// Puts a placeholder in place of a file that has been imported.
    pub(super) fn adopt(
        &mut self,
        catalog: &Catalog,
        (name, id): (&str, DatabaseId),
        original: &Original,
        stamp: i128,
    ) -> io::Result<()> {
        let is_wal = original.is_wal()?;
        self.forget(name)?;
        self.replace(catalog, (name, id), stamp)?;
        if is_wal {
            self.set_wal_mode(name)?;
        }
        Ok(())
    }

    /// Keeps a file as an original, and writes the placeholder in its place.
    fn replace(
        &mut self,
        catalog: &Catalog,
        (name, id): (&str, DatabaseId),
        stamp: i128,
    ) -> io::Result<()> {
        self.imported.insert(id);
        kept::set_aside(&self.path(name), (name, id), stamp)?;
        // Programs find no file until this is done, so the sync comes afterwards.
        self.follow_name(catalog, name)?;
        sync_parent(&self.path(name))
    }

    /// Writes the placeholder of a new database, unless another file has its name. It needs no
    /// sync, because the next start writes it again.
    fn add(&mut self, name: &str, id: DatabaseId) -> io::Result<()> {
        let path = self.path(name);
        if self.known(name) == Some(id) || Marker::guard_path(&path).exists() {
            return Ok(());
        }
        if self.known(name).is_some() {
            self.forget(name)?;
        }
        match self.find(name)? {
            Found::Copy | Found::Other => return Ok(()),
            Found::Placeholder => {}
            Found::Empty => {
                if !self.write_in_place(name).map_err(at(&path))? {
                    return Ok(());
                }
            }
            Found::Nothing => {
                let mut file = File::create_new(&path).map_err(at(&path))?;
                file.write_all(placeholder(name).as_bytes())?;
                self.files.grant_access(&path)?;
            }
        }
        self.known.insert(name.to_owned(), id);
        Ok(())
    }

    /// Like [`follow_name`](Self::follow_name), but also replaces an empty file that stays empty
    /// there. The library has checked that no program of its user has that file open.
    pub(super) fn claim(&mut self, catalog: &Catalog, name: &str) -> io::Result<()> {
        self.follow_name(catalog, name)?;
        if let Some(row) = catalog.find(name)
            && self.known(name).is_none()
            && self.find(name)? == Found::Empty
        {
            self.replace(catalog, (name, row.binding.id), kept::EMPTY)?;
        }
        Ok(())
    }

    /// Renews the modification time of a placeholder. A write would damage a file that a program
    /// has just begun to copy over it.
    pub(super) fn touch(&mut self, name: &str) -> io::Result<()> {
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

    /// Removes the files of a name that no database has.
    fn remove(&mut self, name: &str) -> io::Result<()> {
        if self.find(name)? == Found::Placeholder {
            let path = self.path(name);
            // It may have been an empty file whose first transaction is open, or has just ended.
            if kept::may_have_writer(&path)? || self.find(name)? == Found::Other {
                let id = self.known(name);
                self.imported.extend(id);
                let database = (name, id.unwrap_or(DatabaseId::DEFAULT));
                kept::set_aside(&path, database, kept::EMPTY)?;
            } else {
                fs::remove_file(&path).map_err(at(&path))?;
            }
        }
        self.forget(name)
    }

    /// Forgets the database that had `name`, so that the next one doesn't inherit its WAL mode.
    fn forget(&mut self, name: &str) -> io::Result<()> {
        if self.known.remove(name).is_some() {
            self.freed.insert(name, Cause::Unknown);
            self.arrivals.note(name);
        }
        remove_if_exists(&self.wal_mode_path(name))
    }

    /// Brings the files of one name up to date.
    pub(super) fn follow_name(&mut self, catalog: &Catalog, name: &str) -> io::Result<()> {
        match catalog.find(name) {
            Some(row) => self.add(name, row.binding.id),
            None => self.remove(name),
        }
    }

    /// Returns whether the files have been compared with a current catalog.
    pub(super) const fn has_scanned(&self) -> bool {
        self.has_scanned
    }

    /// Brings all files up to date, and returns the first failure.
    pub(super) fn follow(&mut self, catalog: &Catalog) -> io::Result<()> {
        self.freed.expire();
        let mut names = match self.has_scanned {
            true => Vec::new(),
            false => self.arrivals.list()?,
        };
        names.extend(
            self.known
                .keys()
                .filter(|name| catalog.find(name).is_none())
                .cloned(),
        );
        let new = catalog
            .live()
            .filter(|row| self.known(&row.name) != Some(row.binding.id));
        names.extend(new.map(|row| row.name.clone()));
        names.retain(|name| unsuitable(name).is_none());
        let results = names.iter().map(|name| self.follow_name(catalog, name));
        let errors: Vec<_> = results.filter_map(Result::err).collect();
        names.retain(|name| self.known(name).is_none());
        names.iter().for_each(|name| self.arrivals.note(name));
        self.has_scanned |= errors.is_empty();
        errors.into_iter().next().map_or(Ok(()), Err)
    }
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::*;
    use crate::Mount;
    use rustix::process::{Uid, geteuid};
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn an_unreadable_file_does_not_stop_the_scan() {
        let unprivileged = || {
            if geteuid().is_root() {
                rustix::thread::set_thread_uid(Uid::from_raw(65534)).unwrap();
            }
            let directory = tempfile::tempdir_in("/tmp").unwrap();
            let path = directory.path().join("secret");
            fs::write(&path, "text").unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(0o200)).unwrap();
            let files = MountFiles::of(&Mount::of_directory(directory.path())).unwrap();
            let mut files = Placeholders::new(files);
            files.follow(&Catalog::default()).unwrap();
            (files.has_scanned(), files.find("secret").unwrap())
        };
        let scanned = std::thread::scope(|scope| scope.spawn(unprivileged).join());
        assert_eq!(scanned.unwrap(), (true, Found::Other));
    }
}
