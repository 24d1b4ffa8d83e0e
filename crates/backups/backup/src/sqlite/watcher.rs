//! Waits for writes to an idle database, using file system notifications for its directory.
//!
//! All databases of a process share one watcher, because each watcher needs a thread and one of the
//! user's few inotify instances. An event wakes only the database whose file it names.
//!
//! macOS and the BSDs poll instead. FSEvents can delay a notification until the writer closes the
//! file. kqueue needs a descriptor of each file, and closing that would release SQLite's locks.

use crate::restore::parent_directory;
use notify::{Event, EventKind, RecommendedWatcher, RecursiveMode, Watcher};
use sqlrep_env::Lock;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::timeout;

/// Maximum wait without a notification, so that periodic maintenance still runs on time.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// Polling interval when file system notifications are unavailable.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The waiters for the files of one directory, by file name.
type Waiters = BTreeMap<OsString, Vec<Arc<Notify>>>;

/// The watcher of the process, while any directory is watched. It is locked before `DIRECTORIES`.
static WATCHER: Lock<Option<RecommendedWatcher>> = Lock::new(None);

/// The watched directories. The watcher's thread needs this lock, so it must not be held during a
/// call that waits for that thread.
static DIRECTORIES: Lock<BTreeMap<PathBuf, Waiters>> = Lock::new(BTreeMap::new());

fn dispatch(event: notify::Result<Event>) {
    let wake = |waiters: &Vec<Arc<Notify>>| waiters.iter().for_each(|waiter| waiter.notify_one());
    let directories = DIRECTORIES.lock();
    match event {
        Ok(event) if matches!(event.kind, EventKind::Access(_)) => {}
        Ok(event) if !event.need_rescan() => {
            for path in &event.paths {
                let of_file = || directories.get(path.parent()?)?.get(path.file_name()?);
                // A directory that is moved or removed takes its databases with it.
                let of_directory = directories.get(path).into_iter().flat_map(Waiters::values);
                of_directory.chain(of_file()).for_each(wake);
            }
        }
        // Any change may have been missed.
        _ => directories
            .values()
            .flat_map(Waiters::values)
            .for_each(wake),
    }
}

/// Watches the files of a database for changes.
pub(super) struct ChangeWatcher {
    changed: Arc<Notify>,
    /// The directory and name of each registered file.
    files: Vec<(PathBuf, OsString)>,
    /// False if a directory can't be watched.
    is_watching: bool,
}

impl ChangeWatcher {
    /// Starts watching `files`, which don't have to exist.
    pub(super) fn new(files: &[&Path]) -> Self {
        let mut this = Self {
            changed: Arc::default(),
            files: Vec::new(),
            is_watching: cfg!(any(target_os = "linux", target_os = "android", windows)),
        };
        if this.is_watching
            && let Err(error) = files.iter().try_for_each(|file| this.add(file))
        {
            tracing::warn!(
                %error,
                "failed to watch the database directory for changes; polling instead"
            );
            this.is_watching = false;
        }
        this
    }

    fn add(&mut self, file: &Path) -> notify::Result<()> {
        // Events name a directory by only one of its paths.
        let directory = parent_directory(file).canonicalize()?;
        let name = file.file_name().unwrap_or_default().to_owned();
        let mut watcher = WATCHER.lock();
        let watcher = match &mut *watcher {
            Some(watcher) => watcher,
            none => none.insert(notify::recommended_watcher(dispatch)?),
        };
        let mut directories = DIRECTORIES.lock();
        let waiters = directories.entry(directory.clone()).or_default();
        let waiters = waiters.entry(name.clone()).or_default();
        waiters.push(self.changed.clone());
        drop(directories);
        self.files.push((directory.clone(), name));
        // A directory that is watched already may have been replaced since.
        watcher.watch(&directory, RecursiveMode::NonRecursive)
    }

    /// Waits for a notification or a timeout. Returns whether the database may have changed since
    /// the previous call.
    pub(super) async fn wait(&self) -> bool {
        let wait_max = if self.is_watching {
            IDLE_TIMEOUT
        } else {
            POLL_INTERVAL
        };
        let notified = timeout(wait_max, self.changed.notified()).await;
        notified.is_ok() || !self.is_watching
    }

    /// Unregisters a file. Returns whether it was the last one in its directory.
    fn remove(&self, directory: &Path, name: &OsString) -> bool {
        let mut directories = DIRECTORIES.lock();
        let Some(files) = directories.get_mut(directory) else {
            return false;
        };
        if let Some(waiters) = files.get_mut(name) {
            waiters.retain(|waiter| !Arc::ptr_eq(waiter, &self.changed));
            if waiters.is_empty() {
                files.remove(name);
            }
        }
        files.is_empty() && directories.remove(directory).is_some()
    }
}

impl Drop for ChangeWatcher {
    fn drop(&mut self) {
        let mut watcher = WATCHER.lock();
        for (directory, name) in &self.files {
            // The watch of a removed directory has ended already.
            if self.remove(directory, name)
                && let Some(Err(error)) = watcher.as_mut().map(|it| it.unwatch(directory))
            {
                tracing::debug!(%error, "failed to stop watching a directory");
            }
        }
        let is_unused = DIRECTORIES.lock().is_empty();
        if is_unused {
            *watcher = None;
        }
    }
}
