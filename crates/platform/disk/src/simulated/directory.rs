//! The directory tree of a simulated disk: visible entries, durable entries, and the unsynced
//! changes between them.

use super::fault::Outcome;
use super::file::FileState;
use super::unsynced::{Fate, Unsynced};
use crate::{DiskError, Operation};
use sqlrep_env::{Lock, SimulatedEntropy};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

/// A file or directory. It lives as long as an entry, an unsynced change or a handle refers to it.
#[derive(Clone)]
pub(super) enum Node {
    File(Arc<Lock<FileState>>),
    Directory(Arc<Lock<Directory>>),
}

impl Node {
    fn is(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::File(a), Self::File(b)) => Arc::ptr_eq(a, b),
            (Self::Directory(a), Self::Directory(b)) => Arc::ptr_eq(a, b),
            _ => false,
        }
    }

    /// Returns the total size of the files in this node.
    fn size_bytes(&self) -> u64 {
        match self {
            Self::File(file) => file.lock().current.len(),
            Self::Directory(directory) => directory
                .lock()
                .current
                .values()
                .map(Self::size_bytes)
                .sum(),
        }
    }
}

pub(super) type Names = BTreeMap<String, Node>;

/// One unsynced change of a directory.
#[derive(Clone)]
pub(super) enum NameChange {
    Link {
        name: String,
        node: Node,
    },
    Unlink {
        name: String,
    },
    /// Both names change at once or neither does (fsync rule 3).
    Rename {
        from: String,
        to: String,
        node: Node,
    },
}

impl NameChange {
    fn apply(&self, names: &mut Names) {
        match self {
            Self::Link { name, node } => {
                names.insert(name.clone(), node.clone());
            }
            Self::Unlink { name } => {
                names.remove(name);
            }
            Self::Rename { from, to, node } => {
                names.remove(from);
                // Only the second of two consecutive renames may have survived. Remove any other
                // name, so that the file still has exactly one.
                names.retain(|_, other| !other.is(node));
                names.insert(to.clone(), node.clone());
            }
        }
    }

    pub(super) fn translate(&self, mut node: impl FnMut(&Node) -> Node) -> Self {
        let mut change = self.clone();
        if let Self::Link { node: old, .. } | Self::Rename { node: old, .. } = &mut change {
            *old = node(old);
        }
        change
    }
}

/// The state of a simulated directory.
///
/// Invariant 1: unless a sync has failed, applying all of `unsynced` to `durable` yields `current`.
#[derive(Default)]
pub(super) struct Directory {
    pub(super) current: Names,
    pub(super) durable: Names,
    pub(super) unsynced: Unsynced<NameChange>,
}

impl Directory {
    pub(super) fn durable(names: Names) -> Self {
        Self {
            current: names.clone(),
            durable: names,
            unsynced: Unsynced::default(),
        }
    }

    fn change(&mut self, change: NameChange) {
        change.apply(&mut self.current);
        self.unsynced.push(change);
    }

    pub(super) fn link(&mut self, name: &str, node: Node) {
        let name = name.to_owned();
        self.change(NameChange::Link { name, node });
    }

    /// Adds an entry that is durable immediately. Other unsynced changes remain unsynced.
    pub(super) fn link_durably(&mut self, name: &str, node: Node) {
        let name = name.to_owned();
        let change = NameChange::Link { name, node };
        change.apply(&mut self.current);
        self.unsynced.push_synced(change);
    }

    fn unlink(&mut self, name: &str) {
        let name = name.to_owned();
        self.change(NameChange::Unlink { name });
    }

    pub(super) fn sync(&mut self, outcome: &Outcome) -> bool {
        if matches!(outcome, Outcome::Fails { .. }) {
            self.unsynced.fail_sync();
            return false;
        }
        if outcome.happens() {
            for change in self.unsynced.sync() {
                change.apply(&mut self.durable);
            }
        }
        outcome.happens()
    }

    /// Returns the entries after power loss, and the number of lost changes.
    pub(super) fn after_power_loss(&self, random: Option<&SimulatedEntropy>) -> (Names, u64) {
        let (mut names, mut lost) = (self.durable.clone(), 0);
        for (change, fate) in self.unsynced.fates(random) {
            // A directory change can't be torn.
            if fate == Fate::Kept {
                change.apply(&mut names);
            } else {
                lost += 1;
            }
        }
        (names, lost)
    }

    /// Recursively removes up to `names_max` entries, and returns the number of bytes freed.
    fn clear(&mut self, names_max: usize) -> u64 {
        let names: Vec<String> = self.current.keys().take(names_max).cloned().collect();
        let mut freed = 0;
        for name in names {
            match self.current.get(&name) {
                Some(Node::Directory(directory)) => freed += directory.lock().clear(usize::MAX),
                Some(file) => freed += file.size_bytes(),
                None => {}
            }
            self.unlink(&name);
        }
        freed
    }
}

/// The directory tree.
pub(super) struct Tree {
    pub(super) root: Arc<Lock<Directory>>,
}

/// Splits a path into its parent and its last component: `a/b/c` becomes `a/b` and `c`.
fn split(path: &str) -> (&str, &str) {
    path.rsplit_once('/').unwrap_or(("", path))
}

impl Tree {
    pub(super) fn directory(
        &self,
        operation: Operation,
        path: &str,
    ) -> Result<Arc<Lock<Directory>>, DiskError> {
        let mut directory = self.root.clone();
        for name in path.split('/').filter(|name| !name.is_empty()) {
            let node = directory.lock().current.get(name).cloned();
            directory = match node {
                Some(Node::Directory(inner)) => inner,
                Some(Node::File(_)) => {
                    return Err(io_error(operation, path, io::ErrorKind::NotADirectory));
                }
                None => return Err(io_error(operation, path, io::ErrorKind::NotFound)),
            };
        }
        Ok(directory)
    }

    /// Returns the parent directory and the last component of `path`.
    pub(super) fn parent<'p>(
        &self,
        operation: Operation,
        path: &'p str,
    ) -> Result<(Arc<Lock<Directory>>, &'p str), DiskError> {
        let (dir, name) = split(path);
        match self.directory(operation, dir) {
            Err(DiskError::NotFound { .. }) => {
                Err(io_error(operation, path, io::ErrorKind::NotFound))
            }
            other => Ok((other?, name)),
        }
    }

    pub(super) fn file(
        &self,
        operation: Operation,
        path: &str,
    ) -> Result<Arc<Lock<FileState>>, DiskError> {
        let (directory, name) = self.parent(operation, path)?;
        match directory.lock().current.get(name) {
            Some(Node::File(file)) => Ok(file.clone()),
            Some(Node::Directory(_)) => Err(io_error(operation, path, io::ErrorKind::IsADirectory)),
            None => Err(io_error(operation, path, io::ErrorKind::NotFound)),
        }
    }

    /// Links a new file or directory at `path`, which must not exist.
    pub(super) fn create(
        &self,
        operation: Operation,
        path: &str,
        node: Node,
    ) -> Result<(), DiskError> {
        let (directory, name) = self.parent(operation, path)?;
        directory.lock().link(name, node);
        Ok(())
    }

    /// Renames a file, and returns the number of bytes freed by replacing `to`.
    pub(super) fn rename(&self, from: &str, to: &str) -> Result<u64, DiskError> {
        let node = Node::File(self.file(Operation::Rename, from)?);
        let (source, from_name) = self.parent(Operation::Rename, from)?;
        let (target, to_name) = self.parent(Operation::Rename, to)?;
        let replaced = target.lock().current.get(to_name).cloned();
        if matches!(replaced, Some(Node::Directory(_))) {
            let kind = io::ErrorKind::IsADirectory;
            return Err(io_error(Operation::Rename, from, kind));
        }
        if from == to {
            return Ok(0);
        }
        if Arc::ptr_eq(&source, &target) {
            let (from, to) = (from_name.to_owned(), to_name.to_owned());
            source.lock().change(NameChange::Rename { from, to, node });
        } else {
            // Each directory is synced separately (fsync rule 2), so power loss may leave both
            // names or neither. Journaling file systems give stronger guarantees, but no standard
            // requires that.
            target.lock().link(to_name, node);
            source.lock().unlink(from_name);
        }
        Ok(replaced.map_or(0, |node| node.size_bytes()))
    }

    /// Removes a file if it exists, and returns the number of bytes freed.
    pub(super) fn remove(&self, path: &str) -> Result<u64, DiskError> {
        let file = match self.file(Operation::Remove, path) {
            Err(DiskError::NotFound { .. }) => return Ok(0),
            other => other?,
        };
        let (directory, name) = self.parent(Operation::Remove, path)?;
        directory.lock().unlink(name);
        Ok(Node::File(file).size_bytes())
    }

    /// Removes as much of the directory `path` as `outcome` allows, and returns the number of bytes
    /// freed.
    pub(super) fn remove_dir(&self, path: &str, outcome: &Outcome) -> Result<u64, DiskError> {
        let directory = match self.directory(Operation::Remove, path) {
            Err(DiskError::NotFound { .. }) => return Ok(0),
            other => other?,
        };
        let mut inner = directory.lock();
        let count = inner.current.len() + 1;
        let part = usize::try_from(outcome.part(count as u64))
            .expect("the part is at most the number of entries");
        let freed = inner.clear(part);
        drop(inner);
        if part == count {
            let (parent, name) = self.parent(Operation::Remove, path)?;
            parent.lock().unlink(name);
        }
        Ok(freed)
    }

    /// Returns the sorted paths of all files.
    pub(super) fn files(&self) -> Vec<String> {
        let mut paths = Vec::new();
        collect(&self.root.lock(), "", &mut paths);
        paths.sort();
        paths
    }
}

fn collect(directory: &Directory, prefix: &str, into: &mut Vec<String>) {
    for (name, node) in &directory.current {
        match node {
            Node::File(_) => into.push(format!("{prefix}{name}")),
            Node::Directory(inner) => collect(&inner.lock(), &format!("{prefix}{name}/"), into),
        }
    }
}

/// Creates the error that a real file system would return.
pub(super) fn io_error(operation: Operation, path: &str, kind: io::ErrorKind) -> DiskError {
    DiskError::from_io(operation, path, kind.into())
}
