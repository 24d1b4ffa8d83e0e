//! The state that all connections of a process share, and its handling across `fork()`.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::os::fd::RawFd;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use sqlrep_pages_wire::Marker;

use crate::board::{Board, SharedCache};
use crate::cache::Cache;
use crate::directory;

/// The shared state of one mounted database. It outlives the connections, because many
/// applications open a connection for each request.
#[derive(Default)]
pub(crate) struct Database {
    pub cache: Cache,
    pub board: Option<Arc<Board>>,
    /// Links don't refer to it, so that an idle one can't keep the memory of a dead node.
    pub shared_cache: Option<Arc<SharedCache>>,
    /// Whether the mount is in WAL mode, if this process has failed to store that.
    pub unstored_wal_mode: Option<bool>,
}

pub(crate) struct Process {
    databases: Vec<Database>,
    /// The indexes of `databases`, by the [stems](stem) of their paths.
    by_stem: BTreeMap<PathBuf, usize>,
    /// The databases of mounted directories that were opened last, which keep their caches.
    recent: VecDeque<usize>,
    /// The directories of ordinary databases, each with the marker that it contains.
    pub directories: BTreeMap<PathBuf, Option<PathBuf>>,
    /// The warnings that have been printed.
    pub warnings: BTreeSet<String>,
    /// The addresses of the files whose first write is awaited, each with that of its watch.
    pub watches: BTreeMap<usize, usize>,
    /// The open sockets.
    pub sockets: Vec<RawFd>,
    /// Each path that was opened as a marker, and its number of open connections.
    pub markers: BTreeMap<PathBuf, usize>,
}

/// One lock protects everything, so that `fork()` has only one lock to acquire. It is never held
/// during a system call that can block.
static PROCESS: Mutex<Process> = Mutex::new(Process {
    databases: Vec::new(),
    by_stem: BTreeMap::new(),
    recent: VecDeque::new(),
    directories: BTreeMap::new(),
    warnings: BTreeSet::new(),
    watches: BTreeMap::new(),
    sockets: Vec::new(),
    markers: BTreeMap::new(),
});

static FORKS: AtomicU64 = AtomicU64::new(0);

thread_local! {
    static FORKING: RefCell<Option<MutexGuard<'static, Process>>> = const { RefCell::new(None) };
}

pub(crate) fn lock() -> MutexGuard<'static, Process> {
    PROCESS.lock().unwrap_or_else(|poisoned| {
        // A panic may have interrupted an update of a cache.
        let mut process = PoisonError::into_inner(poisoned);
        for database in &mut process.databases {
            database.cache = Cache::default();
        }
        PROCESS.clear_poison();
        process
    })
}

/// Returns a path that identifies the database of `marker`, and starts the names of its own files.
pub(crate) fn stem(marker: &Marker) -> PathBuf {
    match directory::is_file(marker) {
        true => sqlrep_pages_wire::directory::stem(&marker.socket, &marker.database),
        false => marker.socket.clone(),
    }
}

/// A reference to a [`Database`].
#[derive(Clone, Copy)]
pub(crate) struct DatabaseId(usize);

impl DatabaseId {
    pub(crate) fn of(marker: &Marker) -> Self {
        let process = &mut *lock();
        let index = *process.by_stem.entry(stem(marker)).or_insert_with(|| {
            process.databases.push(Database::default());
            process.databases.len() - 1
        });
        let mut cache_bytes = (marker.cache_mib as usize).saturating_mul(1 << 20);
        if directory::is_file(marker) {
            cache_bytes /= directory::CACHES;
            process.recent.retain(|recent| *recent != index);
            process.recent.push_front(index);
            if let Some(oldest) = process.recent.remove(directory::CACHES) {
                process.databases[oldest].cache.clear();
            }
        }
        process.databases[index].cache.set_limit(cache_bytes);
        Self(index)
    }

    /// Calls `action` while holding the process's lock.
    pub(crate) fn with<T>(self, action: impl FnOnce(&mut Database) -> T) -> T {
        action(&mut lock().databases[self.0])
    }
}

/// Identifies the process that created a resource, without a system call.
#[derive(Clone, Copy)]
pub(crate) struct Owner(u64);

impl Owner {
    pub(crate) fn current() -> Self {
        Self(FORKS.load(Ordering::Relaxed))
    }

    /// Returns whether the resource belongs to an ancestor of this process.
    pub(crate) fn is_inherited(self) -> bool {
        self.0 != Self::current().0
    }
}

/// Acquires the lock, so that the child doesn't inherit it from a thread that no longer exists.
pub(crate) fn before_fork() {
    FORKING.set(Some(lock()));
}

pub(crate) fn after_fork_in_parent() {
    FORKING.set(None);
}

/// Passes the inherited sockets to `close`. If they stayed open, the node wouldn't notice the death
/// of the parent. The child's connections reconnect when they are next used.
pub(crate) fn after_fork_in_child(close: impl FnMut(RawFd)) {
    FORKS.fetch_add(1, Ordering::Relaxed);
    if let Some(mut process) = FORKING.take() {
        process.sockets.drain(..).for_each(close);
    }
}
