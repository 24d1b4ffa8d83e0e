//! The directory tree of a simulated disk: visible entries, durable entries, and the unsynced
//! changes between them.

use super::fault::Verdict;
use super::file::FileState;
use super::held;
use super::unsynced::{Fate, Unsynced};
use crate::{DiskError, Operation};
use sqlrep_env::SimulatedEntropy;
use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};

/// A file or directory. It lives as long as an entry, an unsynced change or a handle refers to it.
#[derive(Clone)]
pub(super) enum Node {
    File(Arc<Mutex<FileState>>),
    Folder(Arc<Mutex<Folder>>),
}

impl Node {
    fn is(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::File(a), Self::File(b)) => Arc::ptr_eq(a, b),
            (Self::Folder(a), Self::Folder(b)) => Arc::ptr_eq(a, b),
            _ => false,
        }
    }

    /// Returns the total size of the files in this node.
    fn size_bytes(&self) -> u64 {
        match self {
            Self::File(file) => held(file).current.len(),
            Self::Folder(folder) => held(folder).current.values().map(Self::size_bytes).sum(),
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
pub(super) struct Folder {
    pub(super) current: Names,
    pub(super) durable: Names,
    pub(super) unsynced: Unsynced<NameChange>,
}

impl Folder {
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

    pub(super) fn sync(&mut self, verdict: &Verdict) -> bool {
        if matches!(verdict, Verdict::Fails { .. }) {
            self.unsynced.fail_sync();
            return false;
        }
        if verdict.happens() {
            for change in self.unsynced.sync() {
                change.apply(&mut self.durable);
            }
        }
        verdict.happens()
    }

    /// Returns the entries after power loss, and the number of lost changes.
    pub(super) fn after_power_loss(&self, luck: Option<&SimulatedEntropy>) -> (Names, u64) {
        let (mut names, mut lost) = (self.durable.clone(), 0);
        for (change, fate) in self.unsynced.fates(luck) {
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
                Some(Node::Folder(folder)) => freed += held(folder).clear(usize::MAX),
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
    pub(super) root: Arc<Mutex<Folder>>,
}

/// Splits a path into its parent and its last component: `a/b/c` becomes `a/b` and `c`.
fn split(path: &str) -> (&str, &str) {
    path.rsplit_once('/').unwrap_or(("", path))
}

impl Tree {
    pub(super) fn folder(
        &self,
        operation: Operation,
        path: &str,
    ) -> Result<Arc<Mutex<Folder>>, DiskError> {
        let mut folder = self.root.clone();
        for name in path.split('/').filter(|name| !name.is_empty()) {
            let node = held(&folder).current.get(name).cloned();
            folder = match node {
                Some(Node::Folder(inner)) => inner,
                Some(Node::File(_)) => {
                    return Err(refused(operation, path, io::ErrorKind::NotADirectory));
                }
                None => return Err(refused(operation, path, io::ErrorKind::NotFound)),
            };
        }
        Ok(folder)
    }

    /// Returns the parent directory and the last component of `path`.
    pub(super) fn parent<'p>(
        &self,
        operation: Operation,
        path: &'p str,
    ) -> Result<(Arc<Mutex<Folder>>, &'p str), DiskError> {
        let (dir, name) = split(path);
        match self.folder(operation, dir) {
            Err(DiskError::NotFound { .. }) => {
                Err(refused(operation, path, io::ErrorKind::NotFound))
            }
            other => Ok((other?, name)),
        }
    }

    pub(super) fn file(
        &self,
        operation: Operation,
        path: &str,
    ) -> Result<Arc<Mutex<FileState>>, DiskError> {
        let (folder, name) = self.parent(operation, path)?;
        match held(&folder).current.get(name) {
            Some(Node::File(file)) => Ok(file.clone()),
            Some(Node::Folder(_)) => Err(refused(operation, path, io::ErrorKind::IsADirectory)),
            None => Err(refused(operation, path, io::ErrorKind::NotFound)),
        }
    }

    /// Links a new file or directory at `path`, which must not exist.
    pub(super) fn create(
        &self,
        operation: Operation,
        path: &str,
        node: Node,
    ) -> Result<(), DiskError> {
        let (folder, name) = self.parent(operation, path)?;
        held(&folder).link(name, node);
        Ok(())
    }

    /// Renames a file, and returns the number of bytes freed by replacing `to`.
    pub(super) fn rename(&self, from: &str, to: &str) -> Result<u64, DiskError> {
        let node = Node::File(self.file(Operation::Rename, from)?);
        let (source, from_name) = self.parent(Operation::Rename, from)?;
        let (target, to_name) = self.parent(Operation::Rename, to)?;
        let replaced = held(&target).current.get(to_name).cloned();
        if matches!(replaced, Some(Node::Folder(_))) {
            let kind = io::ErrorKind::IsADirectory;
            return Err(refused(Operation::Rename, from, kind));
        }
        if from == to {
            return Ok(0);
        }
        if Arc::ptr_eq(&source, &target) {
            let (from, to) = (from_name.to_owned(), to_name.to_owned());
            held(&source).change(NameChange::Rename { from, to, node });
        } else {
            // Each directory is synced separately (fsync rule 2), so power loss may leave both
            // names or neither. Journaling file systems give stronger guarantees, but no standard
            // requires that.
            held(&target).link(to_name, node);
            held(&source).unlink(from_name);
        }
        Ok(replaced.map_or(0, |node| node.size_bytes()))
    }

    /// Removes a file if it exists, and returns the number of bytes freed.
    pub(super) fn remove(&self, path: &str) -> Result<u64, DiskError> {
        let file = match self.file(Operation::Remove, path) {
            Err(DiskError::NotFound { .. }) => return Ok(0),
            other => other?,
        };
        let (folder, name) = self.parent(Operation::Remove, path)?;
        held(&folder).unlink(name);
        Ok(Node::File(file).size_bytes())
    }

    /// Removes as much of the directory `path` as `verdict` allows, and returns the number of bytes
    /// freed.
    pub(super) fn remove_dir(&self, path: &str, verdict: &Verdict) -> Result<u64, DiskError> {
        let folder = match self.folder(Operation::Remove, path) {
            Err(DiskError::NotFound { .. }) => return Ok(0),
            other => other?,
        };
        let mut inner = held(&folder);
        let count = inner.current.len() + 1;
        let part = usize::try_from(verdict.part(count as u64)).expect("the part is at most the number of entries");
        let freed = inner.clear(part);
        drop(inner);
        if part == count {
            let (parent, name) = self.parent(Operation::Remove, path)?;
            held(&parent).unlink(name);
        }
        Ok(freed)
    }

    /// Returns the sorted paths of all files.
    pub(super) fn files(&self) -> Vec<String> {
        let mut paths = Vec::new();
        collect(&held(&self.root), "", &mut paths);
        paths.sort();
        paths
    }
}

fn collect(folder: &Folder, prefix: &str, into: &mut Vec<String>) {
    for (name, node) in &folder.current {
        match node {
            Node::File(_) => into.push(format!("{prefix}{name}")),
            Node::Folder(inner) => collect(&held(inner), &format!("{prefix}{name}/"), into),
        }
    }
}

/// Creates the error that a real file system would return.
pub(super) fn refused(operation: Operation, path: &str, kind: io::ErrorKind) -> DiskError {
    DiskError::from_io(operation, path, kind.into())
}
