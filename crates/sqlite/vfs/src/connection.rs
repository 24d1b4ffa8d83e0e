//! An SQLite connection to a page store.

use crate::budget::TransactionBytes;
use crate::built_in::{self, BuiltIns};
use crate::context::Context;
use crate::counters::{ConnectionCounters, Counters};
use crate::error::{Rejection, VfsError};
use crate::main_file::Role;
use crate::memory_pool::MemoryPool;
use crate::meter::{Allowance, Meter};
use crate::observer::CommitObserver;
use crate::page_source::{NoPages, PageSource};
use crate::reader::Reader;
use crate::register::{MAIN_FILE, Registration};
use crate::settings::Dialect;
use crate::writer::Writer;
use crate::{allocator, file, local_time, locale, math, nested_writes, pages, random, settings};
use rusqlite::{InterruptHandle, OpenFlags};
use sqlrep_env::{Env, UnixMillis};
use sqlrep_store::{Pin, Store, StoreError, Version};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// Memory that a request on a long-lived reader may allocate even if the pool is full. It covers
/// the page cache and a small statement.
const READER_ALLOWANCE: Allowance = Allowance::PerRequest(3 << 20);

/// Memory that a session's connection may hold even if the pool is full.
const SESSION_ALLOWANCE: Allowance = Allowance::Total(128 << 10);

/// The kind of a connection, which determines the version it sees and whether it can write.
#[derive(Clone)]
#[non_exhaustive]
pub enum Kind {
    /// Works on the latest version, even if its entry is not finished, and publishes each commit as
    /// a new version. A store has at most one writer.
    Writer {
        /// Whether to write [`PAGE_ONE_VERSION`](crate::PAGE_ONE_VERSION) into page 1 instead of
        /// SQLite's version, so that replicas with different builds produce the same bytes (safety
        /// rule 32: SQLite versions).
        normalize_version: bool,
    },
    /// Starts each transaction on the latest applied entry. Writes fail with `SQLITE_READONLY`.
    Reader,
    /// Always sees the pinned version. Writes fail with `SQLITE_READONLY`.
    ReaderAt(Arc<Pin>),
    /// Writes on top of the pinned version. No other connection ever sees the changes.
    Private(Arc<Pin>),
    /// Like `ReaderAt`, on pages that aren't an applied state of the store.
    ReaderOn(Arc<dyn PageSource>),
    /// Like `Private`, on pages that aren't an applied state of the store.
    PrivateOn(Arc<dyn PageSource>),
}

impl fmt::Debug for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Writer { .. } => "Writer",
            Self::Reader => "Reader",
            Self::ReaderAt(_) => "ReaderAt",
            Self::Private(_) => "Private",
            Self::ReaderOn(_) => "ReaderOn",
            Self::PrivateOn(_) => "PrivateOn",
        })
    }
}

impl Kind {
    fn writes(&self) -> bool {
        matches!(
            self,
            Self::Writer { .. } | Self::Private(_) | Self::PrivateOn(_)
        )
    }

    /// Whether other nodes run the same statements.
    fn is_replayed(&self) -> bool {
        match self {
            Self::Writer { normalize_version } => *normalize_version,
            Self::Private(_) => true,
            Self::Reader | Self::ReaderAt(_) | Self::ReaderOn(_) | Self::PrivateOn(_) => false,
        }
    }

    fn role(self, context: &Context) -> Role {
        match self {
            Self::Writer { normalize_version } => {
                Role::Writer(Writer::newest(context, normalize_version))
            }
            Self::Private(pin) => Role::Writer(Writer::private(context, pin)),
            Self::Reader => Role::Reader(Reader::Newest { pinned: None }),
            Self::ReaderAt(pin) => Role::Reader(Reader::At(pin)),
            Self::ReaderOn(source) => Role::Reader(Reader::At(source)),
            Self::PrivateOn(source) => Role::Writer(Writer::private(context, source)),
        }
    }
}

/// A connection to a page store. It can move between threads, but only one thread can use it at a
/// time.
///
/// Invariant: `sqlite` is dropped before `registration`, whose VFS it uses.
pub struct Connection {
    sqlite: rusqlite::Connection,
    registration: Registration,
    context: Arc<Context>,
    counters: Counters,
    writes: bool,
    allowance: Allowance,
    /// Whether the math functions are the C library's.
    host_math: Arc<AtomicBool>,
    /// See [`take_partial_write`](Self::take_partial_write).
    partial_write: Arc<AtomicBool>,
    nested_writes: Arc<AtomicU64>,
}

impl Connection {
    /// Opens SQLite on `store`. Time and randomness come from `env`, unless they are overridden
    /// with [`set_time`](Self::set_time) and [`set_random`](Self::set_random).
    ///
    /// # Errors
    ///
    /// Returns errors from SQLite and from the store.
    pub fn open(store: &Arc<Store>, env: &Env, kind: Kind) -> Result<Self, VfsError> {
        let dialect = Dialect {
            built_ins: BuiltIns::All,
            is_defensive: kind.writes(),
        };
        Self::open_with(store, env, kind, dialect)
    }

    /// Like [`open`](Self::open), but with a choice of the dialect.
    ///
    /// # Errors
    ///
    /// As [`open`](Self::open).
    pub fn open_with(
        store: &Arc<Store>,
        env: &Env,
        kind: Kind,
        dialect: Dialect,
    ) -> Result<Self, VfsError> {
        allocator::install();
        let open = || Self::open_once(store, env, kind.clone(), dialect);
        match kind.is_replayed() {
            true => locale::open_with_stable_marker(open),
            false => open(),
        }
    }

    fn open_once(
        store: &Arc<Store>,
        env: &Env,
        kind: Kind,
        dialect: Dialect,
    ) -> Result<Self, VfsError> {
        local_time::install();
        let context = Arc::new(Context::new(store, env));
        let writes = kind.writes();
        let allowance = match kind {
            Kind::Reader => READER_ALLOWANCE,
            _ => SESSION_ALLOWANCE,
        };
        let (host_math, partial_write) = (Arc::default(), Arc::default());
        let role = kind.role(&context);
        let registration = Registration::new(context.clone(), role)?;
        let configure = |sqlite| {
            let counters = Counters::default();
            // SQLite recognizes shadow tables only if their module precedes the schema.
            built_in::install(&sqlite, dialect.built_ins, &partial_write)?;
            settings::apply(&sqlite, &context, writes, dialect)?;
            random::install(&sqlite, &context)?;
            math::install(&sqlite, &host_math)?;
            pages::install(&sqlite, context.page_size().bytes(), writes)?;
            counters.install(&sqlite)?;
            Ok((sqlite, counters))
        };
        // Configuring may load the schema, which counts as the connection's memory.
        let opened = open_sqlite(&registration)
            .and_then(|sqlite| context.meter().count(|| configure(sqlite)));
        context.meter().record_flush();
        let (sqlite, counters) =
            opened.map_err(|source| failure(&context, "open SQLite on the page store", source))?;
        Ok(Self {
            sqlite,
            registration,
            context,
            counters,
            writes,
            allowance,
            host_math,
            partial_write,
            nested_writes: Arc::default(),
        })
    }

    /// Returns the underlying SQLite connection.
    #[must_use]
    pub fn sqlite(&self) -> &rusqlite::Connection {
        &self.sqlite
    }

    /// Returns the underlying SQLite connection, for setting hooks, functions and limits.
    ///
    /// Do not replace the connection through this reference. Doing so is safe, but leaks this
    /// connection's VFS.
    pub fn sqlite_mut(&mut self) -> &mut rusqlite::Connection {
        &mut self.sqlite
    }

    /// Returns the meter that tracks SQLite's allocations for this connection.
    #[must_use]
    pub fn meter(&self) -> &Arc<Meter> {
        self.context.meter()
    }

    /// Discards the commits of a private connection, and moves it to `pin`, or else to an empty
    /// database. Returns false and has no effect if it isn't private, or is in a transaction.
    ///
    /// SQLite validates its caches by the change counter and the schema cookie, and a private
    /// commit gives them the same values as a real one. The connection must therefore read from its
    /// old version again before it reads from another, which must be of the same generation.
    #[must_use]
    pub fn rebase(&mut self, pin: Option<Arc<Pin>>) -> bool {
        let pages: Arc<dyn PageSource> = match pin {
            Some(pin) => pin,
            None => Arc::new(NoPages),
        };
        file::main_file(&mut self.sqlite).is_some_and(|main| main.rebase(pages))
    }

    /// Reserves this connection's memory from `pool`, which must be the same in every call.
    ///
    /// Whether a statement fails then depends on other connections, so a connection that applies
    /// log entries must not join a pool.
    pub fn join_pool(&self, pool: &Arc<MemoryPool>) {
        self.context.budget().join_pool(pool.clone());
        self.meter().join_pool(pool.clone(), self.allowance);
    }

    /// Stops reserving SQLite's memory, until [`join_pool`](Self::join_pool) is called again.
    pub fn leave_pool(&self) {
        self.meter().leave_pool();
    }

    /// Flushes the statement cache if the connection has grown by several MiB, and returns whether
    /// it did. The cache limits the number of statements, but not their size.
    pub fn trim_statement_cache(&self) -> bool {
        let should_flush = self.meter().should_flush_statements();
        if should_flush {
            let flush = || self.sqlite.flush_prepared_statement_cache();
            self.meter().count(flush);
            self.meter().record_flush();
        }
        should_flush
    }

    /// Returns unneeded memory to the pool before the connection becomes idle. If the pool is under
    /// pressure, SQLite's caches are released too.
    ///
    /// # Errors
    ///
    /// Fails if changed pages can't be written to a scratch file.
    pub fn release_memory(&self) -> Result<(), VfsError> {
        self.trim_statement_cache();
        if !self.meter().settle() {
            return Ok(());
        }
        let released = self.meter().count(|| {
            self.sqlite.flush_prepared_statement_cache();
            self.sqlite.cache_flush()?;
            self.sqlite.release_memory()
        });
        self.meter().record_flush();
        self.meter().settle();
        released.map_err(|source| failure(&self.context, "release SQLite's caches", source))
    }

    /// Returns a handle that interrupts the running statement from any thread.
    #[must_use]
    pub fn interrupt_handle(&self) -> InterruptHandle {
        self.sqlite.get_interrupt_handle()
    }

    /// Sets the capacity of the prepared statement cache.
    pub fn set_statement_cache_capacity(&self, statements: usize) {
        self.sqlite
            .set_prepared_statement_cache_capacity(statements);
    }

    /// Sets the value of `'now'` for subsequent statements. With `None`, each statement reads the
    /// clock once.
    pub fn set_time(&self, now: Option<UnixMillis>) {
        self.context.set_time(now);
    }

    /// Seeds `random()` and `randomblob()`. With `None`, they use the environment's entropy.
    pub fn set_random(&self, seed: Option<u64>) {
        self.context.random().set_seed(seed);
    }

    /// Selects the math functions for subsequent statements: those of the host's C library, as in
    /// stock SQLite, or this crate's, which return the same results on every host. No statement may
    /// be running on this connection.
    pub fn set_host_math(&self, on: bool) {
        if self.host_math.swap(on, Ordering::Relaxed) != on {
            // Compiled statements may depend on results of the previous functions.
            self.sqlite.flush_prepared_statement_cache();
        }
    }

    /// Sets whether views, triggers and other parts of the schema may use functions and virtual
    /// tables that aren't marked as innocuous. Initially they may.
    pub fn set_trusted_schema(&self, on: bool) {
        let option = rusqlite::config::DbConfig::SQLITE_DBCONFIG_TRUSTED_SCHEMA;
        let set = self.sqlite.set_db_config(option, on);
        set.expect("SQLite fails only for an unknown option");
    }

    /// Limits the number of distinct pages that a transaction may change. By default there is no
    /// limit. The limit is checked once, at commit, so that the result is the same on every node
    /// that runs the same statements (safety rule 36: replies and failures).
    pub fn set_transaction_pages_max(&self, pages_max: u32) {
        self.context.set_transaction_pages_max(pages_max);
    }

    /// Sets or removes the observer of the commits that this connection publishes. Only a
    /// [`Kind::Writer`] publishes commits.
    pub fn set_commit_observer(&self, observer: Option<Arc<dyn CommitObserver>>) {
        *self.context.observer() = observer;
    }

    /// Whether the open transaction already exceeds the page limit, counting only the pages that
    /// SQLite has spilled from its cache.
    #[must_use]
    pub fn has_spilled_too_much(&self) -> bool {
        self.context.is_too_large()
    }

    /// Resets `last_insert_rowid()`, `changes()` and `total_changes()` to zero, both in SQL and in
    /// the methods of this type (safety rule 38: counters).
    ///
    /// # Errors
    ///
    /// Returns SQLite's error, for example if an authorizer denies access to
    /// [`COUNTERS_TABLE`](crate::COUNTERS_TABLE).
    pub fn reset_counters(&self) -> Result<(), VfsError> {
        let reset = self.counters.reset(&self.sqlite, self.writes);
        reset.map_err(|source| failure(&self.context, "reset a connection's counters", source))
    }

    /// Returns the values that SQL's counter functions return.
    #[must_use]
    pub fn counters(&self) -> ConnectionCounters {
        self.counters.get(&self.sqlite)
    }

    /// Like [`reset_counters`](Self::reset_counters), but makes SQL's counter functions continue
    /// from `values`. Call [`end_change`](Self::end_change) after each later change.
    ///
    /// # Errors
    ///
    /// As [`reset_counters`](Self::reset_counters).
    pub fn set_counters(&self, values: ConnectionCounters) -> Result<(), VfsError> {
        let set = self.counters.set(&self.sqlite, values, self.writes);
        set.map_err(|source| failure(&self.context, "set a connection's counters", source))
    }

    /// Notes that an INSERT, UPDATE or DELETE has run, and has replaced the value of `changes()`
    /// that was passed to [`set_counters`](Self::set_counters).
    pub fn end_change(&self) {
        self.counters.end_change();
    }

    /// Returns the number of rows that the last INSERT, UPDATE or DELETE changed.
    #[must_use]
    pub fn changes(&self) -> u64 {
        self.sqlite.changes()
    }

    /// Returns the number of rows changed since the counters were reset, including changes by
    /// triggers.
    #[must_use]
    pub fn total_changes(&self) -> u64 {
        self.counters.since_reset(&self.sqlite)
    }

    /// Returns whether a COMMIT would fail now because of a deferred foreign key.
    #[must_use]
    pub fn violates_deferred_keys(&self) -> bool {
        let (mut current, mut highest) = (0, 0);
        // SAFETY: the handle is only used for the call below, while `self` is borrowed.
        let handle = unsafe { self.sqlite.handle() };
        let status = rusqlite::ffi::SQLITE_DBSTATUS_DEFERRED_FKS;
        // SAFETY: `handle` is an open connection that no other thread uses, and both pointers are
        // valid for writes.
        let code = unsafe {
            rusqlite::ffi::sqlite3_db_status(handle, status, &raw mut current, &raw mut highest, 0)
        };
        code == rusqlite::ffi::SQLITE_OK && current != 0
    }

    /// Returns the rowid of the last INSERT, or zero if it is unknown.
    #[must_use]
    pub fn last_insert_rowid(&self) -> i64 {
        self.counters().last_insert_rowid.unwrap_or(0)
    }

    /// Marks the start of a statement for [`inserted_rowid`](Self::inserted_rowid). SQL cannot
    /// observe this call.
    pub fn begin_statement(&self) {
        self.counters.begin_statement(&self.sqlite);
    }

    /// Returns the rowid of the last row inserted since [`begin_statement`](Self::begin_statement).
    /// Rows inserted by triggers are excluded, because SQLite does not keep their rowids. The rowid
    /// 2^63-1 is reported as `None`.
    #[must_use]
    pub fn inserted_rowid(&self) -> Option<i64> {
        Counters::inserted(&self.sqlite)
    }

    /// Returns the latest version that a commit has published since the last call.
    #[must_use]
    pub fn take_published(&self) -> Option<Version> {
        self.context.take_published()
    }

    /// Returns the number of distinct pages per transaction, summed over the transactions committed
    /// since the last call. The count is the same on every node that runs the same statements.
    #[must_use]
    pub fn take_pages_committed(&self) -> u64 {
        self.context.take_pages_committed()
    }

    /// Returns the number of bytes that this connection's transactions hold in memory and on disk.
    #[must_use]
    pub fn transaction_bytes(&self) -> TransactionBytes {
        self.context.budget().bytes()
    }

    /// Takes the reason why the VFS rejected the last commit. After `SQLITE_FULL`, `None` means
    /// that the error came from SQLite itself.
    #[must_use]
    pub fn take_rejection(&self) -> Option<Rejection> {
        self.context.take_rejection()
    }

    /// Returns whether, since the last call, a failed statement has left part of a row in a `vec0`
    /// table. The transaction must then be rolled back.
    #[must_use]
    pub fn take_partial_write(&self) -> bool {
        self.partial_write.swap(false, Ordering::Relaxed)
    }

    /// Starts to count [`nested_writes`](Self::nested_writes), with SQLite's trace hook.
    ///
    /// # Errors
    ///
    /// Fails if SQLite is out of memory.
    pub fn count_nested_writes(&self) -> rusqlite::Result<()> {
        nested_writes::install(&self.sqlite, &self.nested_writes)
    }

    /// Returns a number that grows whenever a write statement starts within another statement.
    #[must_use]
    pub fn nested_writes(&self) -> u64 {
        self.nested_writes.load(Ordering::Relaxed)
    }

    /// Takes the first store error since the last call. SQLite reported it as `SQLITE_IOERR`.
    #[must_use]
    pub fn take_store_error(&self) -> Option<StoreError> {
        self.context.take_store_error()
    }

    /// Returns the message of a panic in an SQLite callback. After a panic, every read and write
    /// fails with `SQLITE_IOERR`, and the connection must be closed.
    #[must_use]
    pub fn panic_message(&self) -> Option<String> {
        self.context.panic_message()
    }
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Connection")
            .field(&self.registration.name())
            .finish()
    }
}

fn open_sqlite(registration: &Registration) -> rusqlite::Result<rusqlite::Connection> {
    // SQLite omits the triggers of a read-only database, and would compile a reader's statements
    // differently than the writer's. The main file rejects a reader's write lock instead.
    let access = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_CREATE;
    // No mutex: the connection is used by one thread at a time.
    let flags = access | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let path = MAIN_FILE.to_str().expect("the name is ASCII");
    rusqlite::Connection::open_with_flags_and_vfs(path, flags, registration.name())
}

/// Returns the store error that caused an SQLite error, or else the SQLite error itself.
fn failure(context: &Context, operation: &'static str, source: rusqlite::Error) -> VfsError {
    match context.take_store_error() {
        Some(source) => VfsError::Store { operation, source },
        None => VfsError::Sqlite { operation, source },
    }
}
