//! Keeps a placeholder for each database in a mounted directory.
//!
//! Invariant: only placeholders, empty files and imported files are replaced or removed. A missing
//! placeholder never deletes a database, because the cleanup of one machine would then delete every
//! tenant.

use super::arrivals::Arrivals;
use super::files::MountFiles;
use super::inspect::{at, file_type};
use super::original::{self, Original, database_of, remove_if_exists};
use rustix::fs::{AtFlags, CWD, Timespec, Timestamps, UTIME_NOW, utimensat};
use sqlrep_core::{Catalog, DatabaseId};
use sqlrep_pages_wire::directory::{PLACEHOLDER_PREFIX, placeholder, stem};
use sqlrep_pages_wire::{MARKER_BYTES_MAX, Marker};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::time::Duration;
use tokio::time::Instant;

/// Time for which a file that takes the name of a database is imported without being opened.
const FREED_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// Time that another machine gets to import a file in place of a database that it has removed.
const IMPORT_GRACE: Duration = Duration::from_secs(3);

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

/// What an open must do about the file of a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// Open the database, or create it if the flags allow that.
    Open,
    /// Open the database or create it, because the file was empty.
    Create,
    Import,
    Wait(&'static str),
    Refuse(&'static str),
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
    /// When names lost their databases, and whether a program on this machine has caused that.
    freed: BTreeMap<String, (Instant, bool)>,
    pub(super) arrivals: Arrivals,
}

impl Placeholders {
    pub(super) fn new(files: MountFiles) -> Self {
        Self {
            arrivals: Arrivals::new(files.marker_path().with_file_name("")),
            freed: BTreeMap::new(),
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
        Ok(match fs::read(&path).map_err(at(&path))? {
            contents if contents == placeholder(name).as_bytes() => Found::Placeholder,
            contents if contents.starts_with(PLACEHOLDER_PREFIX.as_bytes()) => Found::Copy,
            _ => Found::Other,
        })
    }

    /// Returns the database whose placeholder this process last saw under `name`.
    fn known(&self, name: &str) -> Option<DatabaseId> {
        self.known.get(name).copied()
    }

    /// Brings the files of one name up to date, and decides whether they lead to its database.
    pub(super) fn check(&mut self, catalog: &Catalog, name: &str) -> io::Result<Verdict> {
        let (found, id) = (self.find(name)?, catalog.find(name).map(|it| it.binding.id));
        let was_there = id.is_some() && self.known(name) == id;
        let is_foreign = id.is_none() && self.has_scanned && self.known(name).is_none();
        if found == Found::Copy || (found == Found::Placeholder && is_foreign) {
            return Ok(Verdict::Refuse(
                "the file is a copied or changed placeholder, and no database; remove it, and use \
                 `sqlrep db fork`, `sqlrep db undelete`, VACUUM INTO or SQLite's backup API",
            ));
        }
        self.follow_name(catalog, name)?;
        Ok(match found {
            _ if self.arrivals.has_unfinished_side_file(name) => Verdict::Wait(
                "a program has the file's -wal, -shm or -journal open without libsqlrep",
            ),
            Found::Other => Verdict::Import,
            Found::Nothing | Found::Empty if was_there => Verdict::Refuse(
                "the file was deleted or emptied, but its database still has its data; restart the \
                 node to get the file back, or run `sqlrep db delete` to discard the data",
            ),
            _ if !original::logs(&self.path(name))?.is_empty() => Verdict::Refuse(
                "a -wal or -journal file has come without its database, or after its import, so \
                 the cluster lacks its changes; delete the database and copy it again",
            ),
            Found::Empty => Verdict::Create,
            _ => Verdict::Open,
        })
    }

    /// Returns whether `name` stands for a database or recently did. Any other SQLite file may be
    /// one that a program is about to read, such as a backup, so only an open imports it.
    pub(super) fn is_expected(&self, catalog: &Catalog, name: &str) -> bool {
        unsuitable(name).is_none()
            && (catalog.find(name).is_some()
                || self.freed.contains_key(name)
                || catalog.deleted().any(|row| row.name == name))
            && !Marker::guard_path(&self.path(name)).exists()
    }

    /// Returns whether another machine may be about to import a file under `name`.
    pub(super) fn may_be_imported_elsewhere(&self, name: &str) -> bool {
        let freed = self.freed.get(name);
        freed.is_some_and(|(at, is_own)| !is_own && at.elapsed() < IMPORT_GRACE)
    }

    /// Follows a deletion or renaming by a program on this machine.
    pub(super) fn free(&mut self, catalog: &Catalog, name: &str) -> io::Result<()> {
        self.follow_name(catalog, name)?;
        self.freed.insert(name.to_owned(), (Instant::now(), true));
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
        name: &str,
        original: Original,
    ) -> io::Result<()> {
        let is_wal = original.is_wal()?;
        self.forget(name)?;
        original.set_aside()?;
        self.follow_name(catalog, name)?;
        if is_wal {
            self.set_wal_mode(name)?;
        }
        Ok(())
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
            // Locks on the file stay valid, and what a program still writes to it is noticed.
            Found::Empty => match self.write_in_place(name) {
                Err(error) if error.kind() == ErrorKind::PermissionDenied => return Ok(()),
                written => written?,
            },
            Found::Nothing => {
                let mut file = File::create_new(&path).map_err(at(&path))?;
                file.write_all(placeholder(name).as_bytes())?;
                self.files.grant_access(&path)?;
            }
        }
        self.known.insert(name.to_owned(), id);
        Ok(())
    }

    /// Like [`follow_name`](Self::follow_name), but also replaces an empty file that the node can't
    /// write to. Only the library can make sure that no program has that file open.
    pub(super) fn claim(&mut self, catalog: &Catalog, name: &str) -> io::Result<()> {
        self.follow_name(catalog, name)?;
        if catalog.find(name).is_some()
            && self.find(name)? == Found::Empty
            && self.known(name).is_none()
        {
            remove_if_exists(&self.path(name))?;
        }
        self.follow_name(catalog, name)
    }

    /// Returns whether a user other than `uid` is still writing a new file. The library sees only
    /// the processes of its own user.
    pub(super) fn is_written_by_other(&self, name: &str, uid: u32) -> bool {
        self.arrivals.is_unfinished(name)
            && fs::symlink_metadata(self.path(name)).is_ok_and(|file| file.uid() != uid)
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

    fn write_in_place(&self, name: &str) -> io::Result<()> {
        let path = self.path(name);
        let file = File::options().write(true).open(&path);
        let written = file.and_then(|mut file| file.write_all(placeholder(name).as_bytes()));
        written.map_err(at(&path))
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
            fs::remove_file(self.path(name)).map_err(at(&self.path(name)))?;
        }
        self.forget(name)
    }

    /// Forgets the database that had `name`, so that the next one doesn't inherit its WAL mode.
    fn forget(&mut self, name: &str) -> io::Result<()> {
        if self.known.remove(name).is_some() {
            self.freed.insert(name.to_owned(), (Instant::now(), false));
            self.arrivals.note(name);
            original::remove_kept(&self.path(name))?;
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
        self.freed.retain(|_, (at, _)| at.elapsed() < FREED_MAX);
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
