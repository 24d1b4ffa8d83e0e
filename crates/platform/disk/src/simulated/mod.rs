//! An in-memory disk that simulates power loss, torn writes, failed calls and a full disk,
//! deterministically from one seed.
//!
//! The simulation distinguishes visible state from durable state. A file is its durable bytes plus
//! a list of unsynced writes, and a directory is its durable entries plus a list of unsynced
//! changes. [`SimulatedDisk::crash`] derives a new disk in any state that fsync rules 1 to 4 allow.
//! These states are a superset of what real disks produce: for example, unsynced writes to the same
//! sector survive independently.
//!
//! Latency is not modeled here; the simulated executor accounts for slow syncs. Bit rot occurs only
//! when a test flips a byte.

mod calls;
mod content;
mod directory;
mod fault;
mod file;
mod loss;
mod unsynced;

#[cfg(test)]
mod tests;

pub use fault::Fault;
pub use loss::Loss;

use crate::Operation;
use content::Content;
use directory::{Directory, Node, Tree};
use fault::Faults;
use file::FileState;
use sqlrep_env::{Entropy, Lock, SimulatedEntropy};
use std::fmt;
use std::sync::{Arc, MutexGuard};

/// A simulated data directory. Clones refer to the same disk.
#[derive(Clone)]
pub struct SimulatedDisk(Arc<Shared>);

struct Shared {
    seed: u64,
    /// Number of unsynced changes that were lost or torn in the crash that created this disk.
    lost: u64,
    state: Lock<State>,
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

struct State {
    tree: Tree,
    faults: Faults,
    /// Remaining free space, or `None` for no limit.
    free_bytes: Option<u64>,
    locked: bool,
    syncs: u64,
    dir_syncs: u64,
    written_bytes: u64,
}

impl State {
    /// Returns how far a file of `len` bytes can grow toward `end` with the remaining free space.
    fn limit_growth(&self, len: u64, end: u64) -> u64 {
        match self.free_bytes {
            Some(free) if end > len => end.min(len.saturating_add(free)),
            _ => end,
        }
    }

    /// Updates the free space for a file whose length changes.
    fn resize(&mut self, from: u64, to: u64) {
        if let Some(free) = &mut self.free_bytes {
            *free = free
                .saturating_add(from)
                .checked_sub(to)
                .expect("the growth was limited to the free space");
        }
    }
}

impl SimulatedDisk {
    /// Creates an empty disk. The seed determines how much of a failing call takes effect.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self::with(seed, Arc::default(), 0)
    }

    fn with(seed: u64, root: Arc<Lock<Directory>>, lost: u64) -> Self {
        let state = State {
            tree: Tree { root },
            faults: Faults::new(seed),
            free_bytes: None,
            locked: false,
            syncs: 0,
            dir_syncs: 0,
            written_bytes: 0,
        };
        Self(Arc::new(Shared {
            seed,
            lost,
            state: Lock::new(state),
        }))
    }

    /// Simulates a crash and returns the disk as the next process finds it: unlocked, with no
    /// faults, no space limit and all counters at zero. Further calls on the old disk fail.
    ///
    /// The old disk keeps its state, so the same crash can be tested with several kinds of loss.
    #[must_use]
    pub fn crash(&self, loss: Loss) -> Self {
        let mut state = self.0.state();
        state.faults.kill();
        let (root, lost) = loss::after(&state.tree.root, loss);
        let salt = match loss {
            Loss::Random { seed } => seed,
            Loss::Nothing | Loss::Everything => 0,
        };
        let seed = SimulatedEntropy::new(self.0.seed ^ salt.rotate_left(32)).next();
        Self::with(seed, root, lost)
    }

    /// Injects a fault. Several faults can be pending; if two trigger on the same call, the older
    /// one takes effect.
    pub fn inject(&self, fault: Fault) {
        self.0.state().faults.arm(fault);
    }

    /// Cancels all pending faults and a pending [`crash_at`](Self::crash_at), and removes the space
    /// limit.
    pub fn heal(&self) {
        let mut state = self.0.state();
        state.faults.disarm();
        state.free_bytes = None;
    }

    /// Makes the process crash during the `nth` call from now (1 is the next call). That call may
    /// partly take effect; it and all later calls fail. Use [`crash`](Self::crash) to get the disk
    /// as the next process finds it.
    ///
    /// # Panics
    ///
    /// Panics if `nth` is 0.
    pub fn crash_at(&self, nth: u64) {
        self.0.state().faults.crash_in(nth);
    }

    /// Returns whether the process has crashed, through [`crash_at`](Self::crash_at) or
    /// [`crash`](Self::crash).
    #[must_use]
    pub fn is_dead(&self) -> bool {
        self.0.state().faults.is_dead()
    }

    /// Returns the number of [`Disk`](crate::Disk) and [`File`](crate::File) calls so far,
    /// excluding calls after a crash.
    #[must_use]
    pub fn calls(&self) -> u64 {
        self.0.state().faults.calls
    }

    /// Returns the number of faults that have triggered, including a crash through
    /// [`crash_at`](Self::crash_at).
    #[must_use]
    pub fn injected(&self) -> u64 {
        self.0.state().faults.injected
    }

    /// Returns the number of unsynced file and directory changes that were lost or torn in the
    /// crash that created this disk.
    #[must_use]
    pub fn lost(&self) -> u64 {
        self.0.lost
    }

    /// Returns the number of successful file syncs.
    #[must_use]
    pub fn syncs(&self) -> u64 {
        self.0.state().syncs
    }

    /// Returns the number of successful directory syncs.
    #[must_use]
    pub fn dir_syncs(&self) -> u64 {
        self.0.state().dir_syncs
    }

    /// Returns the number of bytes written, including preallocation.
    #[must_use]
    pub fn written_bytes(&self) -> u64 {
        self.0.state().written_bytes
    }

    /// Sets the free space, or removes the limit if `free_bytes` is `None`. Removing or truncating
    /// a file frees space again.
    pub fn set_free_bytes(&self, free_bytes: Option<u64>) {
        self.0.state().free_bytes = free_bytes;
    }

    /// Returns the visible contents of a file, or `None` if the file doesn't exist.
    #[must_use]
    pub fn read_file(&self, path: &str) -> Option<Vec<u8>> {
        let state = self.0.state();
        let file = state.tree.file(Operation::Read, path).ok()?;
        let bytes = file.lock().current.to_vec();
        Some(bytes)
    }

    /// Creates or replaces a file whose name and contents are durable immediately. This doesn't
    /// count as a call and triggers no fault.
    ///
    /// # Panics
    ///
    /// Panics if the parent directory doesn't exist or `path` is a directory.
    pub fn write_file(&self, path: &str, bytes: &[u8]) {
        let state = self.0.state();
        let mut content = Content::default();
        content.write(0, bytes);
        let (directory, name) = state
            .tree
            .parent(Operation::Write, path)
            .expect("the parent directory must exist");
        let mut directory = directory.lock();
        let file = match directory.current.get(name) {
            Some(Node::Directory(_)) => panic!("{path} is a directory"),
            Some(Node::File(file)) => file.clone(),
            None => Arc::default(),
        };
        *file.lock() = FileState::durable(content);
        directory.link_durably(name, Node::File(file));
    }

    /// Simulates bit rot by XORing the byte at `offset` with `xor`, in both the durable and the
    /// visible contents.
    ///
    /// # Panics
    ///
    /// Panics if the byte doesn't exist or `xor` is 0, because the test would then have no effect.
    pub fn flip(&self, path: &str, offset: u64, xor: u8) {
        let state = self.0.state();
        let file = state
            .tree
            .file(Operation::Write, path)
            .expect("the file to corrupt must exist");
        let mut file = file.lock();
        assert!(
            xor != 0 && offset < file.current.len(),
            "no byte of {path} would change"
        );
        file.flip(offset, xor);
    }

    /// Returns the sorted paths of all files.
    #[must_use]
    pub fn list_all(&self) -> Vec<String> {
        self.0.state().tree.files()
    }
}

impl fmt::Debug for SimulatedDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("SimulatedDisk").field(&self.0.seed).finish()
    }
}
