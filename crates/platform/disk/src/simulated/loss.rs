//! Computes the state of a simulated disk after a crash or power loss.

use super::content::Content;
use super::directory::{Directory, NameChange, Node};
use super::file::FileState;
use sqlrep_env::{Lock, SimulatedEntropy};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Specifies which data is lost in a crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// Nothing is lost: only the process crashed, and the kernel still has its writes. They remain
    /// unsynced.
    Nothing,
    /// All unsynced data is lost.
    Everything,
    /// Each unsynced write is kept, lost or torn, and each unsynced directory change is kept or
    /// lost (fsync rules 2 and 4).
    Random {
        /// The seed that determines the outcome.
        seed: u64,
    },
}

/// Copies a directory tree while applying a `Loss`.
///
/// After a process crash, copies are memoized by address, so a node that is shared by the current,
/// durable and unsynced entries stays shared. After a power loss, each entry gets its own file,
/// even if a move between directories left both names. Only the contents are memoized then, so that
/// both files are identical.
struct TreeCopier {
    loss: Loss,
    random: Option<SimulatedEntropy>,
    files: BTreeMap<usize, Arc<Lock<FileState>>>,
    directories: BTreeMap<usize, Arc<Lock<Directory>>>,
    contents: BTreeMap<usize, Content>,
    lost: u64,
}

/// Returns the tree after `loss`, and the number of unsynced changes that were lost or torn.
pub(super) fn after(root: &Arc<Lock<Directory>>, loss: Loss) -> (Arc<Lock<Directory>>, u64) {
    let random = match loss {
        Loss::Random { seed } => Some(SimulatedEntropy::new(seed)),
        Loss::Nothing | Loss::Everything => None,
    };
    let mut copy = TreeCopier {
        loss,
        random,
        files: BTreeMap::new(),
        directories: BTreeMap::new(),
        contents: BTreeMap::new(),
        lost: 0,
    };
    let root = copy.directory(root);
    (root, copy.lost)
}

impl TreeCopier {
    fn node(&mut self, node: &Node) -> Node {
        match node {
            Node::File(file) => Node::File(self.file(file)),
            Node::Directory(directory) => Node::Directory(self.directory(directory)),
        }
    }

    fn file(&mut self, old: &Arc<Lock<FileState>>) -> Arc<Lock<FileState>> {
        let address = Arc::as_ptr(old).addr();
        if self.loss == Loss::Nothing {
            let copy = || Arc::new(Lock::new(old.lock().clone()));
            return self.files.entry(address).or_insert_with(copy).clone();
        }
        let content = self.contents.entry(address).or_insert_with(|| {
            let (content, lost) = old.lock().after_power_loss(self.random.as_ref());
            self.lost += lost;
            content
        });
        Arc::new(Lock::new(FileState::durable(content.clone())))
    }

    fn directory(&mut self, old: &Arc<Lock<Directory>>) -> Arc<Lock<Directory>> {
        let address = Arc::as_ptr(old).addr();
        if let Some(known) = self.directories.get(&address) {
            return known.clone();
        }
        let old = old.lock();
        let directory = if self.loss == Loss::Nothing {
            self.whole(&old)
        } else {
            let (names, lost) = old.after_power_loss(self.random.as_ref());
            self.lost += lost;
            Directory::durable(self.names(&names))
        };
        let new = Arc::new(Lock::new(directory));
        self.directories.insert(address, new.clone());
        new
    }

    fn whole(&mut self, old: &Directory) -> Directory {
        let translate = |change: &NameChange| change.translate(|node| self.node(node));
        let unsynced = old.unsynced.translate(translate);
        Directory {
            current: self.names(&old.current),
            durable: self.names(&old.durable),
            unsynced,
        }
    }

    fn names(&mut self, old: &BTreeMap<String, Node>) -> BTreeMap<String, Node> {
        old.iter()
            .map(|(name, node)| (name.clone(), self.node(node)))
            .collect()
    }
}
