//! Counts and limits the memory that SQLite allocates for one connection.
//!
//! All work on the connection runs inside [`Meter::count`], and a client's statement also runs
//! inside [`Meter::enforce`]. Allocations can be rejected only inside `enforce`, so the server's
//! own statements (BEGIN, COMMIT, ROLLBACK) never fail because of a limit.
//!
//! Two limits apply:
//!
//! - The *request limit* bounds the growth since [`Meter::begin_request`]. It depends only on the
//!   sizes that SQLite requests, so connections with the same history reach it at the same
//!   allocation on every node (safety rule 45: statement memory).
//! - The [`MemoryPool`] is shared with other connections, and is never used for a replicated
//!   statement.

use crate::allocator;
use crate::memory_pool::MemoryPool;
use rusqlite::ffi;
use sqlrep_env::Lock;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64};

/// Bytes above the limit that SQLite may use to report the error and roll back.
const CLEANUP_BYTES: i64 = 1 << 20;

/// Bytes above the limit that are granted during [`with_overdraft`]. The largest allocation of
/// sqlite-vec, one chunk of vectors, takes up to half as much.
const OVERDRAFT_BYTES: i64 = 256 << 20;

/// Extra bytes that are reserved each time, so that most allocations don't touch the pool.
const RESERVE_AHEAD_BYTES: i64 = 64 << 10;

/// Memory growth at which the statement cache should be flushed. The value is larger than a full
/// page cache, so the page cache alone never triggers a flush.
const CACHE_GROWTH_BYTES: i64 = 4 << 20;

/// A request counts as large once its memory has grown by `limit / LARGE_DIVISOR`, where `limit` is
/// the smaller of the request limit and the pool size.
const LARGE_DIVISOR: u64 = 8;

/// The reason why an allocation was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum MemoryExceeded {
    /// The request exceeds its memory limit. Holds the limit in bytes.
    RequestLimit(u64),
    /// The connection needs more memory than the whole pool has. Holds the pool size in bytes.
    PoolSize(u64),
    /// Other connections have reserved the memory. A retry may succeed.
    PoolBusy,
}

/// The amount of memory that a connection may use without reserving it from the pool.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Allowance {
    /// Bytes of growth allowed during each request. Used for the few long-lived readers.
    PerRequest(i64),
    /// Total bytes allowed. Used for sessions, because there can be many.
    Total(i64),
}

/// Tracks the memory usage of one connection.
///
/// Only the thread that is using the connection accesses the meter. The fields that are read on
/// every allocation are atomics, so that the meter is `Sync` without a lock on that path.
#[derive(Debug)]
pub struct Meter {
    /// Bytes allocated minus bytes freed while the meter was active.
    held: AtomicI64,
    /// A copy of [`Limits::ceiling`].
    ceiling: AtomicI64,
    /// A copy of [`Limits::large_above`].
    large_above: AtomicI64,
    /// The lowest `held` between two statements since the statement cache was last flushed.
    lowest_since_flush: AtomicI64,
    enforced: AtomicBool,
    /// Whether [`Limits::exceeded`] is set.
    exceeded: AtomicBool,
    /// Set during [`read_value`].
    reading_value: AtomicBool,
    /// Set during [`with_overdraft`].
    overdraws: AtomicBool,
    limits: Lock<Limits>,
}

#[derive(Debug)]
struct Limits {
    request_bytes_max: u64,
    /// `held` when the request began.
    held_before: i64,
    reservation: Option<Reservation>,
    /// The reason for the first rejection during the current call of `enforce`.
    exceeded: Option<MemoryExceeded>,
}

#[derive(Debug)]
struct Reservation {
    pool: Arc<MemoryPool>,
    allowance: Allowance,
    bytes: i64,
}

impl Default for Meter {
    fn default() -> Self {
        Self {
            held: AtomicI64::new(0),
            ceiling: AtomicI64::new(i64::MAX),
            large_above: AtomicI64::new(i64::MAX),
            lowest_since_flush: AtomicI64::new(0),
            enforced: AtomicBool::new(false),
            exceeded: AtomicBool::new(false),
            reading_value: AtomicBool::new(false),
            overdraws: AtomicBool::new(false),
            limits: Lock::new(Limits {
                request_bytes_max: u64::MAX,
                held_before: 0,
                reservation: None,
                exceeded: None,
            }),
        }
    }
}

/// Sets a flag until it is dropped, even if a panic unwinds.
struct FlagGuard<'a>(&'a AtomicBool);

impl<'a> FlagGuard<'a> {
    fn new(flag: &'a AtomicBool) -> Self {
        flag.store(true, Relaxed);
        Self(flag)
    }
}

impl Drop for FlagGuard<'_> {
    fn drop(&mut self) {
        self.0.store(false, Relaxed);
    }
}

impl Meter {
    /// Runs `act` and counts what SQLite allocates and frees on this thread.
    pub fn count<T>(&self, act: impl FnOnce() -> T) -> T {
        allocator::with_meter(self, act)
    }

    /// Like [`count`](Self::count), but rejects allocations above the limits. Calls don't nest.
    ///
    /// SQLite tolerates some failed allocations and reports others under various error codes, so
    /// the caller must check the returned reason even if `act` succeeded.
    pub fn enforce<T>(&self, act: impl FnOnce() -> T) -> (T, Option<MemoryExceeded>) {
        let enforced = FlagGuard::new(&self.enforced);
        let result = self.count(act);
        drop(enforced);
        if !self.is_exceeded() {
            return (result, None);
        }
        self.exceeded.store(false, Relaxed);
        (result, self.limits.lock().exceeded.take())
    }

    /// Sets the request limit. Initially there is none.
    pub fn set_request_limit(&self, bytes_max: u64) {
        self.update(|limits| limits.request_bytes_max = bytes_max);
    }

    /// Starts measuring a new request's growth from the current usage, and returns unneeded memory
    /// to the pool.
    pub fn begin_request(&self) {
        let held = self.held();
        self.update(|limits| {
            limits.held_before = held;
            limits.settle(held);
        });
    }

    /// Whether the connection has grown so much that its statement cache should be flushed.
    pub(crate) fn should_flush_statements(&self) -> bool {
        let lowest = self.lowest_since_flush.load(Relaxed).min(self.held());
        self.lowest_since_flush.store(lowest, Relaxed);
        self.held() - lowest > CACHE_GROWTH_BYTES
    }

    /// Records that the statement cache is empty.
    pub(crate) fn record_flush(&self) {
        self.lowest_since_flush.store(self.held(), Relaxed);
    }

    pub(crate) fn join_pool(&self, pool: Arc<MemoryPool>, allowance: Allowance) {
        let reservation = Reservation {
            pool,
            allowance,
            bytes: 0,
        };
        self.update(|limits| limits.reservation = Some(reservation));
    }

    pub(crate) fn leave_pool(&self) {
        self.update(|limits| limits.reservation = None);
    }

    /// Adjusts the reservation after a request. Returns whether caches should be released.
    pub(crate) fn settle(&self) -> bool {
        let held = self.held();
        self.update(|limits| {
            if let Some(Allowance::PerRequest(_)) = limits.allowance() {
                limits.held_before = held;
            }
            limits.settle(held);
            let unreserved = limits.unreserved();
            let reservation = limits.reservation.as_ref();
            held > unreserved && reservation.is_some_and(|own| own.pool.is_under_pressure())
        })
    }

    /// Returns the bytes that were allocated and not freed.
    pub fn held(&self) -> i64 {
        self.held.load(Relaxed)
    }

    /// Whether the request holds so much memory that freed blocks should be returned to the
    /// operating system.
    pub(crate) fn is_large(&self) -> bool {
        self.held() > self.large_above.load(Relaxed)
    }

    /// Whether an allocation was rejected during the current call of `enforce`.
    pub(crate) fn is_exceeded(&self) -> bool {
        self.exceeded.load(Relaxed)
    }

    /// Checks that `bytes` more bytes would fit, before an SQL function allocates them outside
    /// SQLite.
    pub(crate) fn check_available(&self, bytes: usize) -> rusqlite::Result<()> {
        let bytes = i64::try_from(bytes).map_err(|_| out_of_memory())?;
        if !self.charge(bytes) {
            return Err(out_of_memory());
        }
        self.add(-bytes);
        Ok(())
    }

    /// Adds `bytes` and returns true, or rejects them and returns false.
    pub(crate) fn charge(&self, bytes: i64) -> bool {
        let held = self.held.load(Relaxed) + bytes;
        let granted = held <= self.ceiling.load(Relaxed) || self.grant_above_ceiling(bytes);
        if granted {
            self.held.store(held, Relaxed);
        }
        granted
    }

    pub(crate) fn add(&self, bytes: i64) {
        self.held.store(self.held.load(Relaxed) + bytes, Relaxed);
    }

    #[cold]
    fn grant_above_ceiling(&self, bytes: i64) -> bool {
        if bytes <= 0 || !self.enforced.load(Relaxed) {
            return true;
        }
        let held = self.held();
        self.update(|limits| {
            let Err(reason) = limits.extend(held + bytes) else {
                return true;
            };
            let cleans_up = limits.exceeded.is_some()
                && held + bytes <= limits.ceiling().saturating_add(CLEANUP_BYTES);
            limits.exceeded.get_or_insert(reason);
            self.exceeded.store(true, Relaxed);
            // See `read_value`. Converting UTF-16 text reserves twice its size.
            let converts_text =
                self.reading_value.load(Relaxed) && bytes <= 2 * held.max(0) + CLEANUP_BYTES;
            let overdraws = self.overdraws.load(Relaxed)
                && held + bytes <= limits.ceiling().saturating_add(OVERDRAFT_BYTES);
            cleans_up || converts_text || overdraws
        })
    }

    fn update<T>(&self, change: impl FnOnce(&mut Limits) -> T) -> T {
        let mut limits = self.limits.lock();
        let result = change(&mut limits);
        self.ceiling.store(limits.ceiling(), Relaxed);
        self.large_above.store(limits.large_above(), Relaxed);
        result
    }
}

impl Limits {
    /// Returns the largest value of `held` that is within the request limit and needs no further
    /// reservation.
    fn ceiling(&self) -> i64 {
        let reserved = self.reservation.as_ref().map_or(0, |own| own.bytes);
        self.request_ceiling().min(self.unreserved() + reserved)
    }

    /// Returns the value of `held` above which the request counts as large.
    fn large_above(&self) -> i64 {
        let pool_bytes = self.reservation.as_ref().map(|own| own.pool.bytes_max());
        let limit = self.request_bytes_max.min(pool_bytes.unwrap_or(u64::MAX));
        self.held_before
            .saturating_add_unsigned(limit / LARGE_DIVISOR)
    }

    fn request_ceiling(&self) -> i64 {
        self.held_before
            .saturating_add_unsigned(self.request_bytes_max)
    }

    fn allowance(&self) -> Option<Allowance> {
        self.reservation.as_ref().map(|own| own.allowance)
    }

    /// Returns the largest value of `held` that needs no reservation at all.
    fn unreserved(&self) -> i64 {
        match self.allowance() {
            None => i64::MAX,
            Some(Allowance::PerRequest(bytes)) => self.held_before + bytes,
            Some(Allowance::Total(bytes)) => bytes,
        }
    }

    /// Raises the ceiling to at least `held`.
    fn extend(&mut self, held: i64) -> Result<(), MemoryExceeded> {
        if held > self.request_ceiling() {
            return Err(MemoryExceeded::RequestLimit(self.request_bytes_max));
        }
        let needed = held.saturating_sub(self.unreserved());
        let Some(reservation) = &mut self.reservation else {
            return Ok(());
        };
        let pool_bytes = reservation.pool.bytes_max();
        if needed > i64::try_from(pool_bytes).unwrap_or(i64::MAX) {
            return Err(MemoryExceeded::PoolSize(pool_bytes));
        }
        let reserved =
            reservation.resize(needed + RESERVE_AHEAD_BYTES) || reservation.resize(needed);
        reserved.then_some(()).ok_or(MemoryExceeded::PoolBusy)
    }

    fn settle(&mut self, held: i64) {
        let needed = held.saturating_sub(self.unreserved());
        if let Some(reservation) = &mut self.reservation {
            // If the pool is full, a statement's next allocation retries the reservation, and fails
            // if it still doesn't fit.
            reservation.resize(needed);
        }
    }
}

impl Reservation {
    /// Resizes the reservation to `bytes`. Returns false and changes nothing if the pool has too
    /// little memory left.
    fn resize(&mut self, bytes: i64) -> bool {
        let bytes = bytes.max(0);
        let difference = bytes.abs_diff(self.bytes);
        if bytes < self.bytes {
            self.pool.release(difference);
        } else if bytes > self.bytes && !self.pool.reserve(difference) {
            return false;
        }
        self.bytes = bytes;
        true
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.resize(0);
    }
}

/// Reads a column or a function argument with `read`, under this thread's active meter.
///
/// Reading a value can allocate. SQLite may copy text to terminate it, and `rusqlite` panics if
/// that fails, so a copy of memory that the connection already holds is granted even above the
/// limit. SQLite also expands a `zeroblob()`, and returns an empty BLOB if that fails.
///
/// # Errors
///
/// `SQLITE_NOMEM` if a limit was exceeded. The statement must not continue.
pub fn read_value<T>(read: impl FnOnce() -> T) -> rusqlite::Result<T> {
    allocator::active_meter(|meter| {
        let _reading = meter.map(|meter| FlagGuard::new(&meter.reading_value));
        let value = read();
        match meter {
            Some(meter) if meter.is_exceeded() => Err(out_of_memory()),
            _ => Ok(value),
        }
    })
}

/// Runs C code that can't handle a failed allocation, under this thread's active meter. Allocations
/// above a limit are granted, but still count as rejected. Also returns whether that has happened,
/// in which case the statement must not continue.
pub(crate) fn with_overdraft<T>(act: impl FnOnce() -> T) -> (T, bool) {
    allocator::active_meter(|meter| {
        let outermost = meter.filter(|meter| !meter.overdraws.load(Relaxed));
        let _overdraws = outermost.map(|meter| FlagGuard::new(&meter.overdraws));
        (act(), meter.is_some_and(Meter::is_exceeded))
    })
}

/// Memory outside SQLite that counts like one of SQLite's allocations until this value is dropped.
pub(crate) struct Charge(i64);

impl Charge {
    /// Charges `bytes` to this thread's active meter, or fails with `SQLITE_NOMEM`.
    pub(crate) fn new(bytes: usize) -> rusqlite::Result<Self> {
        let bytes = i64::try_from(bytes).map_err(|_| out_of_memory())?;
        match allocator::charge(bytes) {
            true => Ok(Self(bytes)),
            false => Err(out_of_memory()),
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        allocator::refund(self.0);
    }
}

fn out_of_memory() -> rusqlite::Error {
    rusqlite::Error::SqliteFailure(ffi::Error::new(ffi::SQLITE_NOMEM), None)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: i64 = 1 << 20;

    #[test]
    fn the_request_limit_bounds_growth_only_while_it_is_enforced() {
        let meter = Meter::default();
        meter.set_request_limit(1000);
        assert!(meter.charge(10 * MIB), "not enforced");
        meter.begin_request();
        assert_eq!(meter.enforce(|| meter.charge(1000)), (true, None));
        let exceeded = Some(MemoryExceeded::RequestLimit(1000));
        let attempts = || [1, CLEANUP_BYTES, 1].map(|bytes| meter.charge(bytes));
        assert_eq!(meter.enforce(attempts), ([false, true, false], exceeded));
        assert_eq!(meter.enforce(|| meter.charge(-8)), (true, None));
    }

    #[test]
    fn connections_share_a_pool_and_return_what_they_reserved() {
        let pool = MemoryPool::new(10 << 20);
        let [reader, session] = [Allowance::PerRequest(MIB), Allowance::Total(0)].map(|free| {
            let meter = Meter::default();
            meter.join_pool(pool.clone(), free);
            meter
        });
        let attempt = |meter: &Meter, bytes| meter.enforce(|| meter.charge(bytes)).1;
        assert_eq!(attempt(&session, 10 * MIB), None);
        assert_eq!(attempt(&reader, MIB), None, "within the allowance");
        assert_eq!(attempt(&reader, 1), Some(MemoryExceeded::PoolBusy));
        let too_large = Some(MemoryExceeded::PoolSize(10 << 20));
        assert_eq!(attempt(&reader, 11 * MIB), too_large);
        session.add(-6 * MIB);
        assert!(session.settle(), "the pool is under pressure");
        assert_eq!(attempt(&reader, 6 * MIB), None);
        assert!(!reader.settle());
        assert_eq!(pool.bytes_reserved(), 4 << 20);
        drop(session);
        assert_eq!(pool.bytes_reserved(), 0);
    }
}
