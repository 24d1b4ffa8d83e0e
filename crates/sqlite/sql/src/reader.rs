//! Executes read requests on a read-only connection.
//!
//! 1. All statements of a request see the same version of the database.
//! 2. Nothing is written: the VFS grants no write lock, and a statement that SQLite reports as a
//!    write is rejected before it runs. If a function tries to write, its statement fails.
//! 3. A cached statement never outlives its schema. SQLite recompiles a stale statement only if the
//!    statement opens a table, and never an EXPLAIN, whose listing points into the freed schema. So
//!    the cache is flushed when the schema cookie changes, and an EXPLAIN is never cached.

mod deadline;

use crate::classify_error::{self, Halt, reject};
use crate::compile;
use crate::extensions::{self, Extensions};
use crate::guard::{Facts, Guard};
use crate::memory;
use crate::panics::catch_panic;
use crate::pragma::{self, PragmaAction, Role};
use crate::result_memory::ResultReservation;
use crate::schema;
use crate::stale_index;
use crate::step::{self, Arguments, Exceeded, ResultBudget, StepError};
use crate::text;
use crate::{
    Functions, Outcome, Reply, Request, Rules, Shape, SqlFailure, SqlSettings, Statement, Written,
};
use deadline::{Deadline, Until};
use rusqlite::{Batch, ffi};
use sqlrep_env::{Env, Lock, Moment};
use sqlrep_store::{Pin, Store, Version};
use sqlrep_vfs::{Connection, ConnectionCounters, Kind, MemoryPool};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

pub use rusqlite::InterruptHandle;

/// Default limit on the number of rows that a read returns.
pub const READ_ROWS_MAX: u64 = 1_000_000;

/// Default limit on the total size of the rows that a read returns, in bytes.
pub const READ_BYTES_MAX: u64 = 64 << 20;

/// Capacity of a reader's prepared statement cache.
const STATEMENT_CACHE_CAPACITY: usize = 128;

/// The server's statements around each read. They share the statement cache with client statements.
const BEGIN: &str = "BEGIN";
const ROLL_BACK: &str = "ROLLBACK";
const SCHEMA_COOKIE: &str = "PRAGMA schema_version";
const INTERNAL_STATEMENTS: [&str; 3] = [BEGIN, ROLL_BACK, SCHEMA_COOKIE];

/// Maximum number of semicolons in a cacheable SQL text. To find out whether a text is a single
/// statement, rusqlite recurses once per statement, so a text with many statements would overflow
/// the stack.
const CACHED_SEMICOLONS_MAX: usize = 16;

/// Number of steps between two deadline checks, about ten microseconds.
const PROGRESS_INTERVAL_STEPS: i32 = 1_000;

/// A cancellation token for reads, usable from any thread.
#[derive(Clone, Debug, Default)]
pub struct Cancel(Arc<AtomicBool>);

impl Cancel {
    /// Cancels all current and future reads that use this token.
    pub fn cancel(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    /// Whether [`cancel`](Self::cancel) has been called.
    #[must_use]
    pub fn is_cancelled(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

/// Limits for one read. They are not replicated, because a read runs on a single node.
#[derive(Clone, Debug)]
pub struct ReadLimits {
    /// The deadline. `None` means no timeout.
    pub run_until: Option<Moment>,
    /// Cancels the read before its deadline.
    pub cancel: Cancel,
    /// Maximum number of rows, summed over all statements.
    pub rows_max: u64,
    /// Maximum size of all returned values, in bytes.
    pub bytes_max: u64,
    /// A memory budget shared with other reads. If `None`, only `bytes_max` applies.
    pub room: Option<Arc<sqlrep_env::MemoryBudget>>,
}

impl ReadLimits {
    /// Returns the size of the largest result that fits when no other query is running.
    fn result_bytes_max(&self) -> u64 {
        let shared = self.room.as_ref().map(|budget| budget.capacity() as u64);
        self.bytes_max.min(shared.unwrap_or(u64::MAX))
    }
}

impl Default for ReadLimits {
    fn default() -> Self {
        Self {
            run_until: None,
            cancel: Cancel::default(),
            rows_max: READ_ROWS_MAX,
            bytes_max: READ_BYTES_MAX,
            room: None,
        }
    }
}

/// A read-only connection.
pub struct Reader {
    connection: Connection,
    store: Arc<Store>,
    /// The latest committed version at the time the schema was last refreshed.
    schema_of: Option<Version>,
    /// The schema cookie when the statement cache was last flushed.
    schema_cookie: Option<i32>,
    guard: Guard,
    extensions: Option<Extensions>,
    deadline: Arc<Deadline>,
    statements_max: u32,
    /// Whether the cluster enforces foreign keys.
    foreign_keys: bool,
}

impl Reader {
    /// Opens a reader that runs each request on the latest committed version.
    ///
    /// # Errors
    ///
    /// [`SqlFailure::Connection`] if the connection cannot be opened.
    pub fn open(store: &Arc<Store>, env: &Env, settings: &SqlSettings) -> Result<Self, SqlFailure> {
        Self::open_kind(store, env, settings, Kind::Reader, Rules::default())
    }

    /// Opens a reader that runs every request on the pinned version.
    ///
    /// # Errors
    ///
    /// [`SqlFailure::Connection`] if the connection cannot be opened.
    pub fn open_at(
        store: &Arc<Store>,
        env: &Env,
        settings: &SqlSettings,
        pin: Arc<Pin>,
    ) -> Result<Self, SqlFailure> {
        Self::open_kind(store, env, settings, Kind::ReaderAt(pin), Rules::default())
    }

    /// Registers application-defined functions with this reader.
    ///
    /// # Errors
    ///
    /// [`SqlFailure::Sqlite`] if SQLite rejects a function.
    pub fn with_functions(mut self, functions: &Functions) -> Result<Self, SqlFailure> {
        self.extensions = Extensions::install(functions, &mut self.connection, &self.guard)?;
        Ok(self)
    }

    /// Returns false if an extension has changed the connection, so that it must not serve another
    /// client.
    #[must_use]
    pub fn is_reusable(&self) -> bool {
        let extensions = self.extensions.as_ref();
        extensions.is_none_or(|all| all.is_reusable(&self.connection, &self.guard))
    }

    /// Returns the memory that SQLite keeps for this connection.
    #[must_use]
    pub fn memory_bytes(&self) -> u64 {
        self.connection.meter().held().try_into().unwrap_or(0)
    }

    /// Reserves SQLite's memory from `pool`. A statement that doesn't fit fails with an SQL error.
    #[must_use]
    pub fn with_memory_pool(self, pool: &Arc<MemoryPool>) -> Self {
        self.connection.join_pool(pool);
        self
    }

    /// Opens a reader that accepts the same schemas as a release with `rules`.
    pub(crate) fn open_kind(
        store: &Arc<Store>,
        env: &Env,
        settings: &SqlSettings,
        kind: Kind,
        rules: Rules,
    ) -> Result<Self, SqlFailure> {
        settings.check()?;
        let opened = Connection::open_with(store, env, kind, schema::dialect(Role::Reader, rules));
        let mut connection = opened.map_err(|source| SqlFailure::Connection {
            operation: "open a read connection",
            source,
        })?;
        let guard = Guard::new(Role::Reader, settings, store.page_size().bytes());
        let deadline = Arc::new(Deadline {
            clock: env.clock.clone(),
            until: Lock::default(),
            passed: AtomicBool::new(false),
        });
        let own = deadline.clone();
        let set = |sqlite: &mut rusqlite::Connection| {
            settings.apply(sqlite, rules)?;
            sqlite.execute_batch("PRAGMA query_only=ON")?;
            sqlite.progress_handler(PROGRESS_INTERVAL_STEPS, Some(move || own.passed()))?;
            guard.install(sqlite)
        };
        set(connection.sqlite_mut()).map_err(|error| {
            let (code, message) = classify_error::code_and_message(error);
            SqlFailure::Sqlite { code, message }
        })?;
        connection.set_statement_cache_capacity(STATEMENT_CACHE_CAPACITY);
        Ok(Self {
            connection,
            store: store.clone(),
            schema_of: None,
            schema_cookie: None,
            guard,
            extensions: None,
            deadline,
            statements_max: settings.statements_max,
            foreign_keys: settings.foreign_keys,
        })
    }

    /// Returns a handle that interrupts the running statement from any thread. The statement fails
    /// with the error `interrupted`.
    #[must_use]
    pub fn interrupt_handle(&self) -> InterruptHandle {
        self.connection.interrupt_handle()
    }

    /// Runs all statements of `request` on the same version. The counters in [`Written`] are zero,
    /// because a reader has no access to the writer's counters.
    ///
    /// # Errors
    ///
    /// Returns node-local failures. SQL errors are part of the reply.
    pub fn run(&mut self, request: &Request, limits: &ReadLimits) -> Result<Reply, SqlFailure> {
        self.guard.begin(request.transaction);
        self.serve(|reader| {
            // A read never changes the counters.
            let carried = request.counters();
            match reader.begin(request) {
                Err(failure @ SqlFailure::Schema { .. }) => {
                    let error = schema::request_error(&failure, Rules::default());
                    let mut outcomes = vec![Outcome::Failed(error)];
                    outcomes.extend(carried.map(Outcome::from_counters));
                    return Ok(Reply { outcomes });
                }
                begun => begun?,
            }
            reader.set_counters(carried.unwrap_or_default())?;
            reader.connection.meter().begin_request();
            reader.deadline.set(Until {
                moment: limits.run_until,
                cancel: limits.cancel.clone(),
            });
            let mut reply = reader.run_statements(request, limits)?;
            reply.outcomes.extend(carried.map(Outcome::from_counters));
            Ok(reply)
        })
    }

    /// Reads the schema, as every request does.
    pub(crate) fn read_schema(&mut self) -> Result<(), SqlFailure> {
        self.serve(Self::snapshot)
    }

    /// Runs `act`, then ends its transaction and returns its memory to the pool.
    fn serve<T>(
        &mut self,
        act: impl FnOnce(&mut Self) -> Result<T, SqlFailure>,
    ) -> Result<T, SqlFailure> {
        let meter = self.connection.meter().clone();
        meter.count(|| {
            let result = catch_panic(|| act(self));
            self.guard.enter_internal();
            self.deadline.set(Until::default());
            let ended = self.end().and_then(|()| memory::release(&self.connection));
            result.and_then(|value| ended.map(|()| value))
        })
    }

    /// Whether `request` is read-only. A statement that fails to compile might compile against a
    /// newer schema, for example on another node. It therefore counts as a write unless its first
    /// keyword shows that it is read-only.
    ///
    /// # Errors
    ///
    /// Returns node-local failures.
    pub fn is_read_only(&mut self, request: &Request) -> Result<bool, SqlFailure> {
        let reads = |one: &rusqlite::Statement<'_>, facts: &Facts| {
            facts.reads(one) && !facts.sets_foreign_keys()
        };
        self.check_all(request, request.transaction, reads, text::only_reads)
    }

    /// Whether `request` needs the writer when it runs in an open transaction, because it writes,
    /// uses savepoints or changes foreign key enforcement.
    ///
    /// A transaction sees a single schema, so a statement that fails to compile here would fail on
    /// the writer too, and counts as a read. The exception is a statement that creates a TEMP
    /// object, which only the writer accepts.
    ///
    /// # Errors
    ///
    /// Returns node-local failures.
    pub fn needs_writer(&mut self, request: &Request) -> Result<bool, SqlFailure> {
        let reads = |one: &rusqlite::Statement<'_>, facts: &Facts| {
            facts.reads(one) && facts.savepoint.is_none() && !facts.sets_foreign_keys()
        };
        let fails_on_writer_too = |sql: &str| !text::makes_temporary(sql);
        self.check_all(request, true, reads, fails_on_writer_too)
            .map(|all| !all)
    }

    /// Whether `what` holds for every statement that compiles, and `otherwise` holds for every text
    /// that fails to compile.
    fn check_all(
        &mut self,
        request: &Request,
        transaction: bool,
        what: impl Fn(&rusqlite::Statement<'_>, &Facts) -> bool,
        otherwise: impl Fn(&str) -> bool,
    ) -> Result<bool, SqlFailure> {
        self.guard.begin(transaction);
        let texts = request.sql_statements();
        let only_reads_by_text = || texts.iter().all(|one| text::only_reads(&one.sql));
        self.serve(|reader| {
            match reader.snapshot() {
                // The connection that runs the request reports the error.
                Err(SqlFailure::Schema { .. }) => return Ok(only_reads_by_text()),
                begun => begun?,
            }
            let meter = reader.connection.meter();
            meter.begin_request();
            let (result, exceeded) = meter.enforce(|| reader.check_each(request, what, otherwise));
            let Some(reason) = exceeded else {
                return result;
            };
            crate::into_outcome(memory::exceeded(result.map_err(Halt::from), reason))?;
            reader.resume()?;
            // Classify the request by its text instead. The connection that runs the request will
            // report the memory error, unless it has more memory available.
            Ok(only_reads_by_text())
        })
    }

    /// Restarts the transaction if SQLite ended it because a statement exceeded the memory limit.
    /// The VFS has kept the version pinned (invariant 1).
    fn resume(&mut self) -> Result<(), SqlFailure> {
        if !self.connection.sqlite().is_autocommit() {
            return Ok(());
        }
        self.guard.enter_internal();
        // The deadline must not interrupt our own statements.
        let until = std::mem::take(&mut *self.deadline.until());
        let resumed = self.snapshot();
        *self.deadline.until() = until;
        resumed
    }

    /// Ensures that the request runs on one version, with that version's schema.
    ///
    /// A single SELECT needs no explicit transaction, and SQLite recompiles it if the schema has
    /// changed. Skipping the transaction saves three statements, which cost as much as a point
    /// read.
    fn begin(&mut self, request: &Request) -> Result<(), SqlFailure> {
        let newest = Some(self.store.committed().version);
        let is_single_select =
            matches!(request.sql_statements(), [one] if text::is_one_select(&one.sql));
        if !(is_single_select
            && self.schema_of == newest
            && self.connection.sqlite().is_autocommit())
        {
            self.snapshot()?;
            self.schema_of = newest;
        }
        Ok(())
    }

    /// Pins a version and refreshes the schema and the statement cache for it (invariant 3).
    fn snapshot(&mut self) -> Result<(), SqlFailure> {
        let sqlite = self.connection.sqlite();
        let begin = || {
            if !sqlite.is_autocommit() {
                self.run_internal(ROLL_BACK)?;
            }
            self.run_internal(BEGIN)?;
            // Reading a table makes SQLite reload the schema if it has changed.
            let read_schema = "SELECT 1 FROM sqlite_schema LIMIT 1";
            sqlite.prepare_cached(read_schema)?.exists([])?;
            let mut cookie = sqlite.prepare_cached(SCHEMA_COOKIE)?;
            cookie.query_row([], |row| row.get(0))
        };
        let cookie = begin().map_err(|error| schema::attribute(self.local_failure(error)))?;
        if self.schema_cookie.replace(cookie) != Some(cookie) {
            sqlite.flush_prepared_statement_cache();
        }
        Ok(())
    }

    fn set_counters(&self, counters: ConnectionCounters) -> Result<(), SqlFailure> {
        let set = self.connection.set_counters(counters);
        set.map_err(|source| SqlFailure::Connection {
            operation: "begin a read",
            source,
        })
    }

    fn end(&self) -> Result<(), SqlFailure> {
        let sqlite = self.connection.sqlite();
        if sqlite.is_autocommit() {
            return Ok(());
        }
        self.run_internal(ROLL_BACK)
            .map_err(|error| self.local_failure(error))
    }

    /// Runs one of the server's own statements through the statement cache.
    fn run_internal(&self, sql: &'static str) -> rusqlite::Result<()> {
        let mut statement = self.connection.sqlite().prepare_cached(sql)?;
        statement.execute([]).map(drop)
    }

    /// Converts an error of one of the server's own statements, which is always a node-local
    /// failure.
    fn local_failure(&self, error: rusqlite::Error) -> SqlFailure {
        match classify_error::classify(&self.connection, &self.guard, error) {
            Halt::Failed(failure) => failure,
            Halt::Rejected(error) => SqlFailure::Sqlite {
                code: error.code,
                message: error.message,
            },
        }
    }

    fn run_statements(
        &mut self,
        request: &Request,
        limits: &ReadLimits,
    ) -> Result<Reply, SqlFailure> {
        let mut reply = Reply::default();
        let mut budget = ResultBudget {
            rows: limits.rows_max,
            bytes: limits.result_bytes_max(),
            shared: limits.room.as_ref().map(ResultReservation::new),
        };
        if let Err(halt) = crate::check_count(request, self.statements_max) {
            reply.outcomes.push(crate::into_outcome(halt)?);
            return Ok(reply);
        }
        for statement in request.sql_statements() {
            self.connection.trim_statement_cache();
            let run = || self.run_text(statement, request, limits, &mut budget);
            let (mut result, exceeded) = self.connection.meter().enforce(run);
            if let Some(reason) = exceeded {
                result = Err(memory::exceeded(result, reason));
                self.resume()?;
            }
            match result {
                Ok(outcome) => reply.outcomes.extend(outcome),
                Err(halt) => {
                    reply.outcomes.push(crate::into_outcome(halt)?);
                    if request.transaction || self.deadline.passed.load(Ordering::Relaxed) {
                        break;
                    }
                }
            }
        }
        Ok(reply)
    }

    /// Implements `PRAGMA data_version` with the change counter in the database header. SQLite's
    /// own value is specific to a connection, and each read may use a different connection.
    fn data_version(&self) -> Result<rusqlite::Statement<'_>, Halt> {
        self.guard.enter_internal();
        let sqlite = self.connection.sqlite();
        let header = "SELECT substr(data, 25, 4) FROM sqlite_dbpage WHERE pgno = 1";
        let read = sqlite.query_row(header, [], |row| row.get::<_, [u8; 4]>(0));
        let counter = match read {
            // The database is empty.
            Err(rusqlite::Error::QueryReturnedNoRows) => Ok(0),
            read => read.map(u32::from_be_bytes),
        };
        let prepare_result = |counter| sqlite.prepare(&format!("SELECT {counter} AS data_version"));
        counter
            .and_then(prepare_result)
            .map_err(|error| self.classify(error))
    }

    /// Runs an SQL text, which may contain several statements, and returns the outcome of the last
    /// statement.
    fn run_text(
        &self,
        statement: &Statement,
        request: &Request,
        limits: &ReadLimits,
        budget: &mut ResultBudget,
    ) -> Result<Option<Outcome>, Halt> {
        step::check_text(&statement.sql)?;
        let mut arguments = Arguments::new(&statement.parameters);
        let sqlite = self.connection.sqlite();
        self.guard.compile();
        // The server's own cached statements were never authorized, so clients must not reuse them.
        let cacheable = !INTERNAL_STATEMENTS.contains(&statement.sql.trim())
            && statement.sql.matches(';').count() <= CACHED_SEMICOLONS_MAX;
        match cacheable.then(|| sqlite.prepare_cached(&statement.sql)) {
            Some(Ok(mut one))
                if one.is_explain() == 0 && !self.guard.facts().needs_reauthorization =>
            {
                if !step::reads(&one) {
                    return Err(crate::write_in_query_error());
                }
                let outcome = self.run_statement(&mut one, &mut arguments, request, limits, budget);
                return outcome;
            }
            Some(Ok(one)) => one.discard(),
            Some(Err(_)) | None => {}
        }
        let mut last = None;
        let text = compile::terminate(&statement.sql, Rules::default());
        let mut batch = Batch::new(sqlite, &text);
        loop {
            let next = compile::next(sqlite, &self.guard, &mut batch, &text, Rules::default());
            let Some((mut one, facts)) = next.map_err(|error| self.classify(error))? else {
                return Ok(last);
            };
            if !facts.reads(&one) && !facts.optimizes() {
                return Err(crate::write_in_query_error());
            }
            match facts.action {
                Some(PragmaAction::ForeignKeys(on)) if on != self.foreign_keys => {
                    let reason = pragma::query_cannot_set_foreign_keys(on);
                    return Err(reject(ffi::SQLITE_AUTH, reason));
                }
                Some(PragmaAction::DataVersion) => one = self.data_version()?,
                _ => {}
            }
            last = self.run_statement(&mut one, &mut arguments, request, limits, budget)?;
        }
    }

    fn run_statement(
        &self,
        statement: &mut rusqlite::Statement<'_>,
        arguments: &mut Arguments<'_>,
        request: &Request,
        limits: &ReadLimits,
        budget: &mut ResultBudget,
    ) -> Result<Option<Outcome>, Halt> {
        if statement.column_count() == 0 && statement.expanded_sql().is_none() {
            return Ok(None);
        }
        arguments.bind(statement)?;
        if self.deadline.passed() {
            return Err(self.deadline.to_error());
        }
        self.guard.run(false);
        let nested_writes = self.connection.nested_writes();
        let began = self.deadline.clock.now();
        let returns_rows = request.shape != Shape::Execute && statement.column_count() > 0;
        let ran = if returns_rows || request.shape == Shape::Query {
            let text_bytes = arguments.requests_text_bytes();
            step::rows(statement, request.qualify_columns, text_bytes, budget).map(Outcome::Rows)
        } else {
            step::run(statement).map(|()| Outcome::Written(Written::default()))
        };
        self.guard.enter_internal();
        if self.connection.nested_writes() != nested_writes {
            return Err(extensions::write_in_query_error());
        }
        if self.extensions.is_some() && ran.is_ok() {
            extensions::check_hidden_errors(&self.connection, &self.guard)?;
        }
        let outcome = ran.map_err(|error| match error {
            StepError::Sqlite(error) => self.classify_step(error),
            StepError::Exceeded(Exceeded::Rows) => result_too_large("rows", limits.rows_max),
            StepError::Exceeded(Exceeded::Bytes) => match limits.result_bytes_max() {
                max if max < limits.bytes_max => {
                    result_too_large("bytes (this node's --memory)", max)
                }
                max => result_too_large("bytes", max),
            },
            StepError::Exceeded(Exceeded::Shared) => reject(
                ffi::SQLITE_NOMEM,
                "the memory limit for the results of concurrent queries is reached; try again \
                 later, or request fewer rows with LIMIT",
            ),
        })?;
        Ok(Some(crate::with_duration(
            outcome,
            self.deadline.clock.now().since(began),
        )))
    }

    fn classify_step(&self, error: rusqlite::Error) -> Halt {
        match self.classify(error) {
            Halt::Failed(failure) => match stale_index::explain(self.connection.sqlite(), &failure)
            {
                Ok(explained) => explained.map_or(Halt::Failed(failure), Halt::Rejected),
                Err(error) => self.classify(error),
            },
            rejected => rejected,
        }
    }

    fn classify(&self, error: rusqlite::Error) -> Halt {
        let timed_out = self.deadline.passed.load(Ordering::Relaxed);
        if error.sqlite_error_code() != Some(rusqlite::ErrorCode::OperationInterrupted) {
            // sqlite-vec reports an interrupted search as an ordinary error.
            match classify_error::classify(&self.connection, &self.guard, error) {
                Halt::Rejected(_) if timed_out => {}
                halt => return halt,
            }
        }
        if timed_out {
            return self.deadline.to_error();
        }
        reject(ffi::SQLITE_INTERRUPT, "interrupted")
    }

    fn check_each(
        &self,
        request: &Request,
        what: impl Fn(&rusqlite::Statement<'_>, &Facts) -> bool,
        otherwise: impl Fn(&str) -> bool,
    ) -> Result<bool, SqlFailure> {
        for statement in request.sql_statements() {
            let sqlite = self.connection.sqlite();
            let text = compile::terminate(&statement.sql, Rules::default());
            let mut batch = Batch::new(sqlite, &text);
            loop {
                match compile::next(sqlite, &self.guard, &mut batch, &text, Rules::default()) {
                    Ok(Some((one, facts))) if !what(&one, &facts) => return Ok(false),
                    Ok(Some(_)) => {}
                    Ok(None) => break,
                    Err(error) => {
                        match classify_error::classify(&self.connection, &self.guard, error) {
                            Halt::Rejected(_) if otherwise(&statement.sql) => break,
                            Halt::Rejected(_) => return Ok(false),
                            Halt::Failed(failure) => return Err(failure),
                        }
                    }
                }
            }
        }
        Ok(true)
    }
}

impl fmt::Debug for Reader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Reader").field(&self.connection).finish()
    }
}

fn result_too_large(what: &str, max: u64) -> Halt {
    reject(
        ffi::SQLITE_TOOBIG,
        format!("the result has more than {max} {what}; request fewer rows with LIMIT"),
    )
}
