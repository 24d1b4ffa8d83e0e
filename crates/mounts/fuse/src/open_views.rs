//! The views whose database file is open.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, SystemTime};

use fuser::{Errno, Notifier};
use sqlrep_extension::Error;

use crate::cached_inode::{CachedInode, Permit};
use crate::index::{Backing, MappedIndex};
use crate::names::{Kind, Node};
use crate::probe::Probe;
use crate::view::{self, Opening, Shared};

pub(crate) type View = view::View<MappedIndex>;

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A view, and its parts that are accessible while it waits for the node.
pub(crate) struct OpenView {
    view: Mutex<View>,
    database: CachedInode,
    pub index: Arc<Backing>,
    /// The owner of the locks on the database file.
    owner: AtomicU64,
    /// Present while a thread checks the view's exclusive lock, which ends when this is dropped. It
    /// changes only while `view` is locked.
    checker: Mutex<Option<SyncSender<()>>>,
    /// The modification time of the files. Backup tools skip a file whose time never changes.
    pub opened: SystemTime,
}

impl OpenView {
    /// Runs `action`, and converts its error to the number that SQLite reports correctly.
    pub(crate) fn with<T>(
        self: &Arc<Self>,
        action: impl FnOnce(&mut View) -> view::Result<T>,
    ) -> Result<T, Errno> {
        self.run(Some(self.database.permit()), action)
    }

    /// Like [`with`](Self::with), for a read or a write of the database file. `action` learns
    /// whether it may make notices.
    pub(crate) fn with_locked_pages<T>(
        self: &Arc<Self>,
        action: impl FnOnce(&mut View, bool) -> view::Result<T>,
    ) -> Result<T, Errno> {
        let permit = self.database.try_permit();
        let may_notify = permit.is_some();
        self.run(permit, |view| action(view, may_notify))
    }

    fn run<T>(
        self: &Arc<Self>,
        permit: Option<Permit<'_>>,
        action: impl FnOnce(&mut View) -> view::Result<T>,
    ) -> Result<T, Errno> {
        let mut view = self.view.lock().map_err(|_| Errno::ENOLINK)?;
        let result = action(&mut view);
        if let Some(interval) = view.exclusion_interval()
            && let Err(error) = self.start_checker(interval)
        {
            view.stop_program(&format!("no thread can renew it ({error})"));
        }
        if let Some(permit) = permit {
            let notices = view.take_notices();
            drop(view);
            if let Err(error) = permit.send(&notices) {
                lock(&self.view).lose_cache(&error);
                return Err(Errno::ENOLINK);
            }
        }
        result.map_err(errno)
    }

    /// Records that a program has resolved the view's name. A busy view is past its opening.
    pub(crate) fn note_path_check(&self) {
        if let Ok(mut view) = self.view.try_lock() {
            view.note_path_check();
        }
    }

    /// Frees the pages of a closed file, which the kernel would keep for as long as the inode.
    pub(crate) fn close(self: Arc<Self>) {
        let permit = self.database.permit();
        let mut view = lock(&self.view);
        view.clear_cache();
        if let Err(error) = permit.send(&view.take_notices()) {
            tracing::debug!(%error, "failed to drop the cache of a closed file");
        }
    }

    /// Starts a thread that checks the view until it leaves exclusive locking mode or is closed,
    /// unless that thread is running.
    fn start_checker(self: &Arc<Self>, mut interval: Duration) -> io::Result<()> {
        let mut checker = lock(&self.checker);
        if checker.is_some() {
            return Ok(());
        }
        let (running, dropped) = sync_channel(0);
        let open = Arc::downgrade(self);
        let thread = std::thread::Builder::new().name("exclusive-lock".into());
        thread.spawn(move || {
            while dropped.recv_timeout(interval) == Err(RecvTimeoutError::Timeout)
                && let Some(next) = open.upgrade().and_then(|open| open.check_exclusion())
            {
                interval = next;
            }
        })?;
        *checker = Some(running);
        Ok(())
    }

    /// Makes one check, and returns the time until the next.
    fn check_exclusion(&self) -> Option<Duration> {
        // A view that has panicked still has its program's lock.
        let mut view = lock(&self.view);
        view.check_exclusion();
        let interval = view.exclusion_interval();
        if interval.is_none() {
            *lock(&self.checker) = None;
        }
        interval
    }
}

pub(crate) fn errno(error: Error) -> Errno {
    if matches!(error, Error::Busy) {
        return Errno::EAGAIN;
    }
    // SQLite can't pass the reason on.
    tracing::warn!(%error, "a request of the application failed");
    match error {
        Error::TooLarge(_) => Errno::ENOSPC,
        // SQLite reports EIO from a read as corruption, which can start a program's repair.
        _ => Errno::ENOLINK,
    }
}

pub(crate) struct OpenViews {
    views: Mutex<BTreeMap<u64, Arc<OpenView>>>,
    shared: Arc<Shared>,
    probe: Probe,
    /// It is set after mounting, and before the first request is served.
    notifier: Arc<OnceLock<Notifier>>,
}

impl OpenViews {
    pub(crate) fn new(
        shared: Arc<Shared>,
        probe: Probe,
        notifier: Arc<OnceLock<Notifier>>,
    ) -> Self {
        Self {
            views: Mutex::default(),
            shared,
            probe,
            notifier,
        }
    }

    pub(crate) fn shared(&self) -> &Shared {
        &self.shared
    }

    pub(crate) fn open(&self, view: u64, opening: Opening) {
        let backing = Arc::new(Backing::default());
        let index = MappedIndex {
            view,
            backing: backing.clone(),
            notifier: self.notifier.wait().clone(),
            probe: self.probe.clone(),
        };
        let inode = Node::File(view, Kind::Database).inode();
        let open = OpenView {
            view: Mutex::new(View::new(self.shared.clone(), index, opening)),
            database: CachedInode::new(inode, self.notifier.wait().clone()),
            index: backing,
            owner: AtomicU64::new(0),
            checker: Mutex::default(),
            opened: SystemTime::now(),
        };
        lock(&self.views).insert(view, Arc::new(open));
    }

    pub(crate) fn get(&self, view: u64) -> Result<Arc<OpenView>, Errno> {
        lock(&self.views).get(&view).cloned().ok_or(Errno::ENOENT)
    }

    pub(crate) fn set_owner(&self, view: u64, owner: u64) {
        if let Ok(open) = self.get(view) {
            open.owner.store(owner, Relaxed);
        }
    }

    /// Returns whether `owner` holds the view's locks, without waiting for the view.
    pub(crate) fn is_locked_by(&self, view: u64, owner: u64) -> bool {
        (self.get(view)).is_ok_and(|open| open.owner.load(Relaxed) == owner)
    }

    pub(crate) fn remove(&self, view: u64) -> Option<Arc<OpenView>> {
        lock(&self.views).remove(&view)
    }
}
