//! State that a connection shares with its VFS callbacks: the store, the current time, and the
//! details that SQLite's result codes cannot carry.

use crate::budget::Budget;
use crate::code::Code;
use crate::error::Rejection;
use crate::meter::Meter;
use crate::observer::CommitObserver;
use crate::random::Random;
use crate::time;
use sqlrep_env::{Clock, Env, Lock, UnixMillis};
use sqlrep_store::{PageSize, Store, StoreError, Version};
use std::any::Any;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, MutexGuard};

/// State shared between a [`Connection`](crate::Connection) and its SQLite callbacks.
///
/// It is almost always used by one thread at a time. The locks exist for SQLite's sorter threads,
/// which read the time.
pub(crate) struct Context {
    store: Arc<Store>,
    clock: Arc<dyn Clock>,
    random: Random,
    /// The memory budget of the connection's transactions.
    budget: Arc<Budget>,
    /// Accounts for the memory that SQLite allocates.
    meter: Arc<Meter>,
    /// The fixed current time. If `None`, the clock is read.
    stamp: Lock<Option<UnixMillis>>,
    records: Lock<Records>,
    observer: Lock<Option<Arc<dyn CommitObserver>>>,
    /// Maximum number of distinct pages that a transaction may change.
    transaction_pages_max: AtomicU32,
    /// Whether the open transaction has exceeded `transaction_pages_max`.
    is_too_large: AtomicBool,
    /// Whether the main file is open, in which case SQLite may call the VFS.
    open: AtomicBool,
    /// Whether a callback has panicked. The state is then unknown, and every later call fails.
    poisoned: AtomicBool,
}

/// Results that the callbacks record for the owner of the connection.
#[derive(Default)]
struct Records {
    published: Option<Version>,
    pages_committed: u64,
    rejection: Option<Rejection>,
    /// The first error since the last one was taken. Later errors are consequences of it.
    store_error: Option<StoreError>,
    panic: Option<String>,
}

impl Context {
    pub(crate) fn new(store: &Arc<Store>, env: &Env) -> Self {
        Self {
            store: store.clone(),
            clock: env.clock.clone(),
            random: Random::new(env.entropy.clone()),
            budget: Arc::new(Budget::new(store.transaction_bytes_max())),
            meter: Arc::default(),
            stamp: Lock::new(None),
            records: Lock::default(),
            observer: Lock::new(None),
            transaction_pages_max: AtomicU32::new(u32::MAX),
            is_too_large: AtomicBool::new(false),
            open: AtomicBool::new(false),
            poisoned: AtomicBool::new(false),
        }
    }

    pub(crate) fn store(&self) -> &Arc<Store> {
        &self.store
    }

    pub(crate) fn budget(&self) -> &Arc<Budget> {
        &self.budget
    }

    pub(crate) fn meter(&self) -> &Arc<Meter> {
        &self.meter
    }

    pub(crate) fn page_size(&self) -> PageSize {
        self.store.page_size()
    }

    pub(crate) fn page_bytes(&self) -> usize {
        usize::try_from(self.page_size().bytes()).expect("a page has at most 64 KiB")
    }

    pub(crate) fn page_bytes_u64(&self) -> u64 {
        u64::from(self.page_size().bytes())
    }

    pub(crate) fn observer(&self) -> MutexGuard<'_, Option<Arc<dyn CommitObserver>>> {
        self.observer.lock()
    }

    pub(crate) fn set_time(&self, stamp: Option<UnixMillis>) {
        *self.stamp.lock() = stamp;
    }

    pub(crate) fn now(&self) -> UnixMillis {
        let stamp = *self.stamp.lock();
        stamp.unwrap_or_else(|| self.clock.wall())
    }

    pub(crate) fn now_julian_days(&self) -> f64 {
        time::julian_days(self.now())
    }

    pub(crate) fn now_julian_ms(&self) -> i64 {
        time::julian_ms(self.now())
    }

    /// Returns the generator for SQL's random functions.
    pub(crate) fn random(&self) -> &Random {
        &self.random
    }

    pub(crate) fn set_transaction_pages_max(&self, pages_max: u32) {
        self.transaction_pages_max
            .store(pages_max, Ordering::Relaxed);
    }

    pub(crate) fn transaction_pages_max(&self) -> u32 {
        self.transaction_pages_max.load(Ordering::Relaxed)
    }

    /// Records the number of distinct pages that the open transaction has written so far.
    pub(crate) fn record_written(&self, pages: u64) {
        let is_too_large = pages > u64::from(self.transaction_pages_max());
        self.is_too_large.store(is_too_large, Ordering::Relaxed);
    }

    pub(crate) fn is_too_large(&self) -> bool {
        self.is_too_large.load(Ordering::Relaxed)
    }

    /// Records a store error and returns `code` for SQLite.
    pub(crate) fn record_store_error(&self, error: StoreError, code: Code) -> Code {
        self.records.lock().store_error.get_or_insert(error);
        code
    }

    pub(crate) fn record_published(&self, version: Version) {
        self.records.lock().published = Some(version);
    }

    pub(crate) fn record_committed(&self, pages: u64) {
        self.records.lock().pages_committed += pages;
    }

    /// Records why a commit was rejected and returns `code` for SQLite.
    pub(crate) fn record_rejection(&self, rejection: Rejection, code: Code) -> Code {
        self.records.lock().rejection = Some(rejection);
        code
    }

    /// Starts a write transaction, clearing the size and the rejection of the previous one.
    pub(crate) fn begin_transaction(&self) {
        self.record_written(0);
        self.records.lock().rejection = None;
    }

    pub(crate) fn take_published(&self) -> Option<Version> {
        self.records.lock().published.take()
    }

    pub(crate) fn take_pages_committed(&self) -> u64 {
        std::mem::take(&mut self.records.lock().pages_committed)
    }

    pub(crate) fn take_rejection(&self) -> Option<Rejection> {
        self.records.lock().rejection.take()
    }

    pub(crate) fn take_store_error(&self) -> Option<StoreError> {
        self.records.lock().store_error.take()
    }

    pub(crate) fn set_open(&self, open: bool) {
        self.open.store(open, Ordering::Release);
    }

    pub(crate) fn is_open(&self) -> bool {
        self.open.load(Ordering::Acquire)
    }

    /// Records a callback's panic message. All later calls on the connection fail.
    pub(crate) fn poison(&self, payload: &(dyn Any + Send)) {
        let text = payload
            .downcast_ref::<&str>()
            .map(|text| (*text).to_owned())
            .or_else(|| payload.downcast_ref::<String>().cloned());
        let text = text.unwrap_or_else(|| "a panic without a message".to_owned());
        self.records.lock().panic.get_or_insert(text);
        self.poisoned.store(true, Ordering::Release);
    }

    pub(crate) fn is_poisoned(&self) -> bool {
        self.poisoned.load(Ordering::Acquire)
    }

    pub(crate) fn panic_message(&self) -> Option<String> {
        self.records.lock().panic.clone()
    }
}
