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
use crate::client::{Contention, Idle};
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
    pub contention: Contention,
    pub idle: Vec<Idle>,
    is_in_directory: bool,
}

pub(crate) struct Process {
    databases: Vec<Database>,
    /// The `databases`, by the [stems](stem) of their paths.
    by_stem: BTreeMap<PathBuf, DatabaseId>,
    /// The databases of mounted directories that were opened last, which keep their caches.
    recent: VecDeque<DatabaseId>,
    /// The directories of ordinary databases, each with the marker that it contains.
    pub directories: BTreeMap<PathBuf, Option<PathBuf>>,
    /// The warnings that have been printed.
    pub warnings: BTreeSet<String>,
    /// The ordinary databases that the node has been told about.
    pub reported: BTreeSet<PathBuf>,
    /// The addresses of the files whose first write is awaited, each with that of its watch.
    pub watches: BTreeMap<usize, usize>,
    /// The open sockets.
    pub sockets: Vec<RawFd>,
    /// Each path that was opened as a marker, and its number of open connections. The files of a
    /// mounted directory are listed only while they are open.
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
    reported: BTreeSet::new(),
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

impl Process {
    /// Adds a database. It takes the place of an unused one of a mounted directory, because a
    /// program may open ever new names there.
    fn add(&mut self, stem: PathBuf, is_in_directory: bool) -> DatabaseId {
        let is_unused = |_: &PathBuf, id: &mut DatabaseId| {
            let database = &self.databases[*id.0];
            Arc::strong_count(&id.0) == 1
                && database.is_in_directory
                && database.unstored_wal_mode.is_none()
        };
        let unused = self.by_stem.extract_if(.., is_unused).next();
        let id = unused.map(|(_, id)| id).unwrap_or_else(|| {
            self.databases.push(Database::default());
            DatabaseId(Arc::new(self.databases.len() - 1))
        });
        self.databases[*id.0] = Database {
            is_in_directory,
            ..Database::default()
        };
        self.by_stem.insert(stem, id.clone());
        id
    }
}

/// A reference to a [`Database`], which keeps its index from being reused.
#[derive(Clone)]
pub(crate) struct DatabaseId(Arc<usize>);

impl DatabaseId {
    pub(crate) fn of(marker: &Marker) -> Self {
        let process = &mut *lock();
        let stem = stem(marker);
        let id = match process.by_stem.get(&stem) {
            Some(id) => id.clone(),
            None => process.add(stem, directory::is_file(marker)),
        };
        let mut cache_bytes = (marker.cache_mib as usize).saturating_mul(1 << 20);
        if directory::is_file(marker) {
            cache_bytes /= directory::CACHES;
            process.recent.retain(|recent| recent.0 != id.0);
            process.recent.push_front(id.clone());
            if let Some(oldest) = process.recent.remove(directory::CACHES) {
                process.databases[*oldest.0].cache.clear();
            }
        }
        process.databases[*id.0].cache.set_limit(cache_bytes);
        id
    }

    /// Calls `action` while holding the process's lock.
    pub(crate) fn with<T>(&self, action: impl FnOnce(&mut Database) -> T) -> T {
        action(&mut lock().databases[*self.0])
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

#[cfg(test)]
mod tests {
    use super::*;
    use sqlrep_pages_wire::directory::MARKER;
    use std::path::Path;

    fn marker(directory: &str, name: usize) -> Marker {
        let directory = Path::new(directory);
        let mut marker = Marker::new(directory.join(MARKER), directory.join("socket"));
        marker.database = name.to_string();
        marker
    }

    #[test]
    fn closed_databases_of_a_directory_are_forgotten() {
        let of = |name| DatabaseId::of(&marker("/forgotten", name));
        let open = of(0);
        of(1).with(|database| database.unstored_wal_mode = Some(true));
        let before = lock().databases.len();
        for name in 2..1000 {
            let other = of(name);
            assert_ne!(other.0, open.0);
            assert_eq!(other.with(|database| database.unstored_wal_mode), None);
        }
        assert!(lock().databases.len() <= before + directory::CACHES + 1);
        assert_eq!(of(0).0, open.0);
        assert_eq!(
            of(1).with(|database| database.unstored_wal_mode),
            Some(true)
        );
    }
}
