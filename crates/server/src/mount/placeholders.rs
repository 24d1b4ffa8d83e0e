//! Keeps a placeholder for each database in a mounted directory.
//!
//! Invariant: only placeholders and empty files are replaced or removed. A missing placeholder
//! never deletes a database, because the cleanup of one machine would then delete every tenant.

use super::files::MountFiles;
use super::inspect::{at, file_type};
use sqlrep_core::{Catalog, DatabaseId};
use sqlrep_pages_wire::directory::{PLACEHOLDER_PREFIX, placeholder, stem};
use sqlrep_pages_wire::{MARKER_BYTES_MAX, Marker};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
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
    let suffixes = ["-journal", "-wal", "-shm"];
    (name.starts_with('.') || suffixes.iter().any(|suffix| name.ends_with(suffix))).then_some(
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
}

impl Placeholders {
    pub(super) const fn new(files: MountFiles) -> Self {
        Self {
            files,
            known: BTreeMap::new(),
            has_scanned: false,
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.files.marker_path().with_file_name(name)
    }

    pub(super) fn find(&self, name: &str) -> io::Result<Found> {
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
    pub(super) fn known(&self, name: &str) -> Option<DatabaseId> {
        self.known.get(name).copied()
    }

    /// Returns whether a placeholder under `name` was put there by another program.
    pub(super) fn is_foreign(&self, name: &str) -> bool {
        self.has_scanned && self.known(name).is_none()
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
            found @ (Found::Nothing | Found::Empty) => {
                if found == Found::Empty {
                    // A program that has the file open must not take it for an empty database.
                    if let Err(error) = self.write_in_place(name) {
                        tracing::debug!(%error, "failed to write to an application's empty file");
                    }
                    fs::remove_file(&path).map_err(at(&path))?;
                }
                let mut file = File::create_new(&path).map_err(at(&path))?;
                file.write_all(placeholder(name).as_bytes())?;
                self.files.grant_access(&path)?;
            }
        }
        self.known.insert(name.to_owned(), id);
        Ok(())
    }

    /// Renews the modification time of a placeholder, by writing the same contents again.
    pub(super) fn touch(&self, name: &str) -> io::Result<()> {
        if self.find(name)? != Found::Placeholder {
            return Ok(());
        }
        self.write_in_place(name)
    }

    fn write_in_place(&self, name: &str) -> io::Result<()> {
        let path = self.path(name);
        let file = File::options().write(true).open(&path);
        let touched = file.and_then(|mut file| file.write_all(placeholder(name).as_bytes()));
        touched.map_err(at(&path))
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
        self.known.remove(name);
        let mode = self.wal_mode_path(name);
        match fs::remove_file(&mode) {
            Err(error)
                if !matches!(
                    error.kind(),
                    ErrorKind::NotFound | ErrorKind::InvalidFilename
                ) =>
            {
                Err(at(&mode)(error))
            }
            _ => Ok(()),
        }
    }

    /// Brings the files of one name up to date.
    pub(super) fn follow_name(&mut self, catalog: &Catalog, name: &str) -> io::Result<()> {
        match catalog.find(name) {
            Some(row) => self.add(name, row.binding.id),
            None => self.remove(name),
        }
    }

    /// Brings all files up to date, and returns the first failure.
    pub(super) fn follow(&mut self, catalog: &Catalog) -> io::Result<()> {
        let mut names: Vec<String> = Vec::new();
        if !self.has_scanned {
            for entry in fs::read_dir(self.path(""))? {
                names.extend(entry?.file_name().into_string());
            }
        }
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
        self.has_scanned |= errors.is_empty();
        errors.into_iter().next().map_or(Ok(()), Err)
    }
}
