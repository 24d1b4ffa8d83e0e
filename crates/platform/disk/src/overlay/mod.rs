//! A copy-on-write disk: it reads from an underlying disk and keeps all writes, renames, creations
//! and removals in memory.
//!
//! This allows a data directory to be checked by running the regular recovery code on it without
//! modifying it.
//!
//! Invariant 1: the only calls on the underlying disk are `open` of existing files, `list`, reads
//! and `lock`.
//!
//! Invariant 2: memory use is bounded by an explicit limit. Beyond it, writes fail with
//! [`DiskError::Overlay`].
//!
//! Nothing is persisted: syncs succeed, and all changes are discarded when the last handle is
//! dropped.

mod file;

use crate::{Disk, DiskError, File, OpenMode, Operation, check_inner_path, check_path};
use file::{Memory, OverlayFile};
use sqlrep_env::Lock;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, MutexGuard};

/// A disk whose changes are kept in memory.
pub struct OverlayDisk {
    below: Arc<dyn Disk>,
    memory: Arc<Memory>,
    names: Lock<BTreeMap<String, OverlayEntry>>,
}

/// The overlay's entry for a path. A path without an entry is looked up on the underlying disk,
/// unless one of its parent directories was removed or recreated.
enum OverlayEntry {
    /// A file that was created in the overlay or opened from the underlying disk.
    File(Arc<OverlayFile>),
    /// A directory created in the overlay. It hides any contents of the underlying disk.
    CreatedDirectory,
    /// A path that was removed or renamed.
    Removed,
}

/// The result of looking up a path.
enum Found {
    File(Arc<OverlayFile>),
    Directory,
    Nothing,
}

impl OverlayDisk {
    /// Creates an overlay on `below` that keeps up to `bytes_max` bytes of written data in memory.
    #[must_use]
    pub fn new(below: Arc<dyn Disk>, bytes_max: u64) -> Self {
        Self {
            below,
            memory: Memory::new(bytes_max),
            names: Lock::default(),
        }
    }
}

/// Returns the parent directory of `path`.
fn parent(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(directory, _)| directory)
}

fn wrong_kind(operation: Operation, path: &str, kind: io::ErrorKind) -> DiskError {
    DiskError::from_io(operation, path, kind.into())
}

fn missing(path: &str) -> DiskError {
    let path = path.to_owned();
    DiskError::NotFound { path }
}

/// A locked view of the overlay's entries merged with the underlying disk.
struct View<'a> {
    disk: &'a OverlayDisk,
    names: MutexGuard<'a, BTreeMap<String, OverlayEntry>>,
}

impl OverlayDisk {
    fn view(&self) -> View<'_> {
        let names = self.names.lock();
        View { disk: self, names }
    }
}

impl View<'_> {
    /// Returns whether the underlying disk's contents of the directory `path` are visible.
    fn is_visible(&self, path: &str) -> bool {
        let here = matches!(
            self.names.get(path),
            Some(OverlayEntry::CreatedDirectory | OverlayEntry::Removed)
        );
        !here && (path.is_empty() || self.is_visible(parent(path)))
    }

    fn find(&mut self, operation: Operation, path: &str) -> Result<Found, DiskError> {
        if path.is_empty() {
            return Ok(Found::Directory);
        }
        match self.names.get(path) {
            Some(OverlayEntry::File(file)) => return Ok(Found::File(file.clone())),
            Some(OverlayEntry::CreatedDirectory) => return Ok(Found::Directory),
            Some(OverlayEntry::Removed) => return Ok(Found::Nothing),
            None => {}
        }
        match self.find(operation, parent(path))? {
            Found::Directory if self.is_visible(parent(path)) => self.find_below(path),
            Found::File(_) => Err(wrong_kind(operation, path, io::ErrorKind::NotADirectory)),
            Found::Directory | Found::Nothing => Ok(Found::Nothing),
        }
    }

    fn find_below(&mut self, path: &str) -> Result<Found, DiskError> {
        match self.disk.below.open(path, OpenMode::Existing) {
            Ok(file) => {
                let file = OverlayFile::over(file, path, self.disk.memory.clone())?;
                self.put(path, &file);
                Ok(Found::File(file))
            }
            Err(DiskError::NotFound { .. }) => Ok(Found::Nothing),
            Err(error) => match self.disk.below.list(path) {
                Ok(_) => Ok(Found::Directory),
                Err(_) => Err(error),
            },
        }
    }

    fn put(&mut self, path: &str, file: &Arc<OverlayFile>) {
        self.names
            .insert(path.to_owned(), OverlayEntry::File(file.clone()));
    }

    /// Fails unless the parent directory of `path` exists.
    fn check_parent(&mut self, operation: Operation, path: &str) -> Result<(), DiskError> {
        match self.find(operation, parent(path))? {
            Found::Directory => Ok(()),
            Found::File(_) => Err(wrong_kind(operation, path, io::ErrorKind::NotADirectory)),
            Found::Nothing => Err(missing(path)),
        }
    }

    fn is_inside(directory: &str, path: &str) -> bool {
        path.strip_prefix(directory)
            .is_some_and(|rest| rest.starts_with('/'))
    }
}

impl Disk for OverlayDisk {
    fn open(&self, path: &str, mode: OpenMode) -> Result<Arc<dyn File>, DiskError> {
        check_inner_path(path)?;
        let mut view = self.view();
        match (view.find(Operation::Open, path)?, mode) {
            (Found::File(_) | Found::Directory, OpenMode::New) => Err(DiskError::Exists {
                path: path.to_owned(),
            }),
            (Found::File(file), _) => Ok(file),
            (Found::Directory, _) => Err(wrong_kind(
                Operation::Open,
                path,
                io::ErrorKind::IsADirectory,
            )),
            (Found::Nothing, OpenMode::Existing) => Err(missing(path)),
            (Found::Nothing, _) => {
                view.check_parent(Operation::Open, path)?;
                let file = OverlayFile::empty(path, self.memory.clone());
                view.put(path, &file);
                Ok(file)
            }
        }
    }

    fn rename(&self, from: &str, to: &str) -> Result<(), DiskError> {
        check_inner_path(from)?;
        check_inner_path(to)?;
        let mut view = self.view();
        let directory = |path| wrong_kind(Operation::Rename, path, io::ErrorKind::IsADirectory);
        let file = match view.find(Operation::Rename, from)? {
            Found::File(file) => file,
            Found::Directory => return Err(directory(from)),
            Found::Nothing => return Err(missing(from)),
        };
        view.check_parent(Operation::Rename, to)?;
        if let Found::Directory = view.find(Operation::Rename, to)? {
            return Err(directory(to));
        }
        view.names.insert(from.to_owned(), OverlayEntry::Removed);
        view.put(to, &file);
        Ok(())
    }

    fn remove(&self, path: &str) -> Result<(), DiskError> {
        check_inner_path(path)?;
        let mut view = self.view();
        match view.find(Operation::Remove, path)? {
            Found::File(_) => {
                view.names.insert(path.to_owned(), OverlayEntry::Removed);
                Ok(())
            }
            Found::Directory => Err(wrong_kind(
                Operation::Remove,
                path,
                io::ErrorKind::IsADirectory,
            )),
            Found::Nothing => Ok(()),
        }
    }

    fn create_dir(&self, path: &str) -> Result<(), DiskError> {
        check_path(path)?;
        let mut view = self.view();
        match view.find(Operation::CreateDir, path)? {
            Found::Directory => Ok(()),
            Found::File(_) => Err(DiskError::Exists {
                path: path.to_owned(),
            }),
            Found::Nothing => {
                view.check_parent(Operation::CreateDir, path)?;
                view.names
                    .insert(path.to_owned(), OverlayEntry::CreatedDirectory);
                Ok(())
            }
        }
    }

    fn remove_dir(&self, path: &str) -> Result<(), DiskError> {
        check_inner_path(path)?;
        let mut view = self.view();
        match view.find(Operation::Remove, path)? {
            Found::Directory => {
                view.names.retain(|name, _| !View::is_inside(path, name));
                view.names.insert(path.to_owned(), OverlayEntry::Removed);
                Ok(())
            }
            Found::File(_) => Err(wrong_kind(
                Operation::Remove,
                path,
                io::ErrorKind::NotADirectory,
            )),
            Found::Nothing => Ok(()),
        }
    }

    fn list(&self, dir: &str) -> Result<Vec<String>, DiskError> {
        check_path(dir)?;
        let mut view = self.view();
        match view.find(Operation::List, dir)? {
            Found::Directory => {}
            Found::File(_) => {
                let kind = io::ErrorKind::NotADirectory;
                return Err(wrong_kind(Operation::List, dir, kind));
            }
            Found::Nothing => return Err(missing(dir)),
        }
        let mut names = BTreeSet::new();
        if view.is_visible(dir) {
            names.extend(self.below.list(dir)?);
        }
        for (path, named) in view.names.iter().filter(|(path, _)| parent(path) == dir) {
            let name = path.rsplit('/').next().unwrap_or(path);
            match named {
                OverlayEntry::File(_) | OverlayEntry::CreatedDirectory => {
                    names.insert(name.to_owned())
                }
                OverlayEntry::Removed => names.remove(name),
            };
        }
        Ok(names.into_iter().collect())
    }

    fn sync_dir(&self, dir: &str) -> Result<(), DiskError> {
        check_path(dir)?;
        match self.view().find(Operation::SyncDir, dir)? {
            Found::Directory => Ok(()),
            Found::File(_) | Found::Nothing => Err(missing(dir)),
        }
    }

    fn free_bytes(&self) -> Result<u64, DiskError> {
        Ok(self.memory.left())
    }

    fn lock(&self) -> Result<Box<dyn Send + Sync>, DiskError> {
        self.below.lock()
    }
}
