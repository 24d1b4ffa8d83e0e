//! Running requests that read, on a connection that can't write.
//!
//! 1. All statements of a request see one version of the database.
//! 2. Nothing is written: the VFS takes no lock to write, and a statement of which SQLite says that it would write is
//!    refused before it runs.
//! 3. A cached statement never outlives its schema. SQLite recompiles a stale statement only if the
//!    statement opens a table, and never an EXPLAIN, whose listing points into the freed schema. So
//!    the cache is flushed when the schema cookie changes, and an EXPLAIN is never cached.

use crate::caught::caught;
use crate::compile;
use crate::guard::{Facts, Guard};
use crate::memory;
use crate::pragma::{self, Act, Role};
use crate::read_room::Drawn;
use crate::step::{self, Arguments, Full, Room, StepError};
use crate::text;
use crate::verdict::{self, Halt, refuse};
use crate::{
    Functions, Outcome, Reply, Request, Rules, Shape, SqlFailure, SqlSettings, Statement, Written,
};
use rusqlite::{Batch, ffi};
use sqlrep_env::{Clock, Env, Moment};
use sqlrep_store::{Pin, Store, Version};
use sqlrep_vfs::{Connection, Kind, MemoryPool};
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

pub use rusqlite::InterruptHandle;

/// Rows that a read may answer with, unless it says otherwise.
pub const READ_ROWS_MAX: u64 = 1_000_000;

/// Bytes of rows that a read may answer with, unless it says otherwise.
pub const READ_BYTES_MAX: u64 = 64 << 20;

/// Compiled statements that a reader keeps.
const STATEMENTS_KEPT: usize = 128;

/// Around each read. They stay compiled among the statements of clients.
const BEGIN: &str = "BEGIN";
const ROLL_BACK: &str = "ROLLBACK";
const SCHEMA_COOKIE: &str = "PRAGMA schema_version";
const OWN: [&str; 3] = [BEGIN, ROLL_BACK, SCHEMA_COOKIE];

/// A text with more semicolons bypasses the statement cache. To find out whether a text is a single
/// statement, rusqlite recurses once per statement, which would overflow the stack.
const CACHED_SEMICOLONS_MAX: usize = 16;

/// Steps between two looks at the clock: about ten microseconds.
const LOOK_STEPS: i32 = 1_000;

/// Says, from any thread, that nobody waits for a read any more.
#[derive(Clone, Debug, Default)]
pub struct Cancel(Arc<AtomicBool>);

impl Cancel {
    /// Stops the reads that were given this, now and later.
    pub fn cancel(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    /// Whether that was said.
    #[must_use]
    pub fn is_cancelled(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

/// What one read may take. Not replicated: a read happens on one node.
#[derive(Clone, Debug)]
pub struct ReadLimits {
    /// When it is stopped; none lets it run for ever.
    pub run_until: Option<Moment>,
    /// Stops it before that.
    pub cancel: Cancel,
    /// Rows of all statements together.
    pub rows_max: u64,
    /// Bytes of all values together.
    pub bytes_max: u64,
    /// What other reads take from too; none for one whose own limit is enough.
    pub room: Option<Arc<sqlrep_env::Room>>,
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

/// When a read is stopped, as the progress handler sees it.
struct Deadline {
    clock: Arc<dyn Clock>,
    until: Mutex<Until>,
    passed: AtomicBool,
}

#[derive(Clone, Default)]
struct Until {
    moment: Option<Moment>,
    cancel: Cancel,
}

impl Deadline {
    fn until(&self) -> MutexGuard<'_, Until> {
        self.until.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn set(&self, until: Until) {
        *self.until() = until;
        self.passed.store(false, Ordering::Relaxed);
    }

    fn passed(&self) -> bool {
        let until = self.until();
        let late = until
            .moment
            .is_some_and(|moment| self.clock.now() >= moment);
        let passed = late || until.cancel.is_cancelled();
        if passed {
            self.passed.store(true, Ordering::Relaxed);
        }
        passed
    }

    /// What a read that didn't end in time answers.
    fn refusal(&self) -> Halt {
        let cancelled = self.until().cancel.is_cancelled();
        let text = if cancelled {
            "interrupted"
        } else {
            "query timeout"
        };
        refuse(ffi::SQLITE_INTERRUPT, text)
    }
}

/// A connection for reads.
pub struct Reader {
    connection: Connection,
    store: Arc<Store>,
    /// The newest version when a request last brought the schema up to date.
    schema_of: Option<Version>,
    /// The schema cookie when the statement cache was last flushed.
    schema_cookie: Option<i32>,
    guard: Guard,
    deadline: Arc<Deadline>,
    statements_max: u32,
    /// Whether the cluster enforces them.
    foreign_keys: bool,
}

impl Reader {
    /// Sees the newest entry end, anew for each request.
    ///
    /// # Errors
    ///
    /// [`SqlFailure::Connection`].
    pub fn open(store: &Arc<Store>, env: &Env, settings: &SqlSettings) -> Result<Self, SqlFailure> {
        Self::open_kind(store, env, settings, Kind::Reader)
    }

    /// Sees this version, always.
    ///
    /// # Errors
    ///
    /// [`SqlFailure::Connection`].
    pub fn open_at(
        store: &Arc<Store>,
        env: &Env,
        settings: &SqlSettings,
        pin: Arc<Pin>,
    ) -> Result<Self, SqlFailure> {
        Self::open_kind(store, env, settings, Kind::ReaderAt(pin))
    }

    /// The same with functions of the program's own.
    ///
    /// # Errors
    ///
    /// What SQLite said.
    pub fn with_functions(self, functions: &Functions) -> Result<Self, SqlFailure> {
        functions.install(self.connection.sqlite())?;
        Ok(self)
    }

    /// Reserves SQLite's memory from `pool`. A statement that doesn't fit fails with an SQL error.
    #[must_use]
    pub fn with_memory_pool(self, pool: &Arc<MemoryPool>) -> Self {
        self.connection.join_pool(pool);
        self
    }

    fn open_kind(
        store: &Arc<Store>,
        env: &Env,
        settings: &SqlSettings,
        kind: Kind,
    ) -> Result<Self, SqlFailure> {
        settings.check()?;
        let mut connection =
            Connection::open(store, env, kind).map_err(|source| SqlFailure::Connection {
                operation: "open a connection that reads",
                source,
            })?;
        let guard = Guard::new(Role::Reader, settings, store.page_size().bytes());
        let deadline = Arc::new(Deadline {
            clock: env.clock.clone(),
            until: Mutex::default(),
            passed: AtomicBool::new(false),
        });
        let own = deadline.clone();
        let set = |sqlite: &mut rusqlite::Connection| {
            settings.apply(sqlite)?;
            sqlite.execute_batch("PRAGMA query_only=ON")?;
            sqlite.progress_handler(LOOK_STEPS, Some(move || own.passed()))?;
            guard.install(sqlite)
        };
        set(connection.sqlite_mut()).map_err(|error| {
            let (code, message) = verdict::parts(error);
            SqlFailure::Sqlite { code, message }
        })?;
        connection.set_statement_cache_capacity(STATEMENTS_KEPT);
        Ok(Self {
            connection,
            store: store.clone(),
            schema_of: None,
            schema_cookie: None,
            guard,
            deadline,
            statements_max: settings.statements_max,
            foreign_keys: settings.foreign_keys,
        })
    }

    /// Stops what runs, from any thread: it answers with the error `interrupted`.
    #[must_use]
    pub fn interrupt_handle(&self) -> InterruptHandle {
        self.connection.interrupt_handle()
    }

    /// Runs all statements on one version. [`Written`] has zeros: a reader doesn't know the writer's counters.
    ///
    /// # Errors
    ///
    /// A failure of this node.
    pub fn run(&mut self, request: &Request, limits: &ReadLimits) -> Result<Reply, SqlFailure> {
        self.guard.begin(request.transaction);
        self.serve(|reader| {
            reader.begin(request)?;
            reader.connection.meter().begin_request();
            reader.deadline.set(Until {
                moment: limits.run_until,
                cancel: limits.cancel.clone(),
            });
            reader.statements(request, limits)
        })
    }

    /// Runs `act`, then ends its transaction and returns its memory to the pool.
    fn serve<T>(
        &mut self,
        act: impl FnOnce(&mut Self) -> Result<T, SqlFailure>,
    ) -> Result<T, SqlFailure> {
        let meter = self.connection.meter().clone();
        meter.count(|| {
            let result = caught(|| act(self));
            self.guard.own();
            self.deadline.set(Until::default());
            let ended = self.end().and_then(|()| memory::release(&self.connection));
            result.and_then(|value| ended.map(|()| value))
        })
    }

    /// Whether nothing of it would write. What doesn't compile may do so with a newer schema, another node's perhaps, unless
    /// its first word tells that it only reads.
    ///
    /// # Errors
    ///
    /// A failure of this node.
    pub fn is_read_only(&mut self, request: &Request) -> Result<bool, SqlFailure> {
        let reads = |one: &rusqlite::Statement<'_>, facts: &Facts| {
            facts.reads(one) && !facts.sets_foreign_keys()
        };
        self.all(request, request.transaction, reads, text::only_reads)
    }

    /// Whether an open transaction needs the writer for it: something would write, or moves a savepoint. What doesn't compile has
    /// the same error as a read, since the transaction sees one schema; but a reader makes nothing temporary.
    ///
    /// # Errors
    ///
    /// A failure of this node.
    pub fn needs_writer(&mut self, request: &Request) -> Result<bool, SqlFailure> {
        let reads = |one: &rusqlite::Statement<'_>, facts: &Facts| {
            facts.reads(one) && facts.savepoint.is_none() && !facts.sets_foreign_keys()
        };
        let refused_here = |sql: &str| !text::makes_temporary(sql);
        self.all(request, true, reads, refused_here).map(|all| !all)
    }

    /// Whether `what` is true of every statement that compiles, and `otherwise` of the text of every one that doesn't.
    fn all(
        &mut self,
        request: &Request,
        transaction: bool,
        what: impl Fn(&rusqlite::Statement<'_>, &Facts) -> bool,
        otherwise: impl Fn(&str) -> bool,
    ) -> Result<bool, SqlFailure> {
        self.guard.begin(transaction);
        self.serve(|reader| {
            reader.snapshot()?;
            let meter = reader.connection.meter();
            meter.begin_request();
            let (result, exceeded) = meter.enforce(|| reader.each(request, what, otherwise));
            let Some(reason) = exceeded else {
                return result;
            };
            crate::failed(memory::exceeded(result.map_err(Halt::from), reason))?;
            reader.resume()?;
            // Whichever connection runs the request reports the error, unless it has more memory.
            let mut texts = request.statements.iter();
            Ok(texts.all(|one| text::only_reads(&one.sql)))
        })
    }

    /// Restarts the transaction if SQLite ended it because a statement exceeded the memory limit.
    /// The VFS has kept the version pinned (invariant 1).
    fn resume(&mut self) -> Result<(), SqlFailure> {
        if !self.connection.sqlite().is_autocommit() {
            return Ok(());
        }
        self.guard.own();
        // The deadline must not interrupt our own statements.
        let until = std::mem::take(&mut *self.deadline.until());
        let resumed = self.snapshot();
        *self.deadline.until() = until;
        resumed
    }

    /// Sees to it that a request has one version, and its schema. A lone SELECT is a transaction by itself, and SQLite compiles it anew
    /// if the schema changes under it: three statements of ours around it would cost as much as a point read.
    fn begin(&mut self, request: &Request) -> Result<(), SqlFailure> {
        let newest = Some(self.store.committed().version);
        let is_lone = matches!(&request.statements[..], [one] if text::is_one_select(&one.sql));
        if !(is_lone && self.schema_of == newest && self.connection.sqlite().is_autocommit()) {
            self.snapshot()?;
            self.schema_of = newest;
        }
        Ok(())
    }

    /// Pins a version and brings the schema and the statement cache up to it (invariant 3).
    fn snapshot(&mut self) -> Result<(), SqlFailure> {
        let sqlite = self.connection.sqlite();
        let begin = || {
            if !sqlite.is_autocommit() {
                self.own(ROLL_BACK)?;
            }
            self.own(BEGIN)?;
            // Reading a table makes SQLite reload the schema if it has changed.
            let read_schema = "SELECT 1 FROM sqlite_schema LIMIT 1";
            sqlite.prepare_cached(read_schema)?.exists([])?;
            let mut cookie = sqlite.prepare_cached(SCHEMA_COOKIE)?;
            cookie.query_row([], |row| row.get(0))
        };
        let cookie = begin().map_err(|error| self.local(error))?;
        if self.schema_cookie.replace(cookie) != Some(cookie) {
            sqlite.flush_prepared_statement_cache();
        }
        let reset = self.connection.reset_counters();
        reset.map_err(|source| SqlFailure::Connection {
            operation: "begin a read",
            source,
        })
    }

    fn end(&self) -> Result<(), SqlFailure> {
        let sqlite = self.connection.sqlite();
        if sqlite.is_autocommit() {
            return Ok(());
        }
        self.own(ROLL_BACK).map_err(|error| self.local(error))
    }

    /// One of our own statements, which stays compiled.
    fn own(&self, sql: &'static str) -> rusqlite::Result<()> {
        let mut statement = self.connection.sqlite().prepare_cached(sql)?;
        statement.execute([]).map(drop)
    }

    /// Our own statements have no errors of their own.
    fn local(&self, error: rusqlite::Error) -> SqlFailure {
        match verdict::judge(&self.connection, &self.guard, error) {
            Halt::Failed(failure) => failure,
            Halt::Refused(error) => SqlFailure::Sqlite {
                code: error.code,
                message: error.message,
            },
        }
    }

    fn statements(&mut self, request: &Request, limits: &ReadLimits) -> Result<Reply, SqlFailure> {
        let mut reply = Reply::default();
        let mut room = Room {
            rows: limits.rows_max,
            bytes: limits.bytes_max,
            shared: limits.room.as_ref().map(Drawn::of),
        };
        if let Err(halt) = crate::check_count(request, self.statements_max) {
            reply.outcomes.push(crate::failed(halt)?);
            return Ok(reply);
        }
        for statement in &request.statements {
            self.connection.trim_statement_cache();
            let run = || self.text(statement, request, limits, &mut room);
            let (mut result, exceeded) = self.connection.meter().enforce(run);
            if let Some(reason) = exceeded {
                result = Err(memory::exceeded(result, reason));
                self.resume()?;
            }
            match result {
                Ok(outcome) => reply.outcomes.extend(outcome),
                Err(halt) => {
                    reply.outcomes.push(crate::failed(halt)?);
                    if request.transaction || self.deadline.passed.load(Ordering::Relaxed) {
                        break;
                    }
                }
            }
        }
        Ok(reply)
    }

    /// The change counter of the database's header: SQLite's own number is one of the connection, and each read may have another one.
    fn data_version(&self) -> Result<rusqlite::Statement<'_>, Halt> {
        self.guard.own();
        let sqlite = self.connection.sqlite();
        let header = "SELECT substr(data, 25, 4) FROM sqlite_dbpage WHERE pgno = 1";
        let read = sqlite.query_row(header, [], |row| row.get::<_, [u8; 4]>(0));
        let counter = match read {
            // Nothing was ever written.
            Err(rusqlite::Error::QueryReturnedNoRows) => Ok(0),
            read => read.map(u32::from_be_bytes),
        };
        let answer = |counter| sqlite.prepare(&format!("SELECT {counter} AS data_version"));
        counter.and_then(answer).map_err(|error| self.judge(error))
    }

    /// A statement's text, which may hold several. The last one's result counts.
    fn text(
        &self,
        statement: &Statement,
        request: &Request,
        limits: &ReadLimits,
        room: &mut Room,
    ) -> Result<Option<Outcome>, Halt> {
        step::check_text(&statement.sql)?;
        let mut arguments = Arguments::new(&statement.parameters);
        let sqlite = self.connection.sqlite();
        self.guard.compile();
        // A statement of ours that is kept under this text was never judged.
        let kept = !OWN.contains(&statement.sql.trim())
            && statement.sql.matches(';').count() <= CACHED_SEMICOLONS_MAX;
        match kept.then(|| sqlite.prepare_cached(&statement.sql)) {
            Some(Ok(mut one)) if one.is_explain() == 0 && !self.guard.facts().special => {
                if !step::reads(&one) {
                    return Err(crate::would_write());
                }
                let outcome = self.one(&mut one, &mut arguments, request, limits, room);
                return outcome;
            }
            Some(Ok(one)) => one.discard(),
            Some(Err(_)) | None => {}
        }
        let mut last = None;
        let mut batch = Batch::new(sqlite, &statement.sql);
        loop {
            let next = compile::next(sqlite, &self.guard, &mut batch, Rules::default());
            let Some((mut one, facts)) = next.map_err(|error| self.judge(error))? else {
                return Ok(last);
            };
            if !facts.reads(&one) {
                return Err(crate::would_write());
            }
            match facts.act {
                Some(Act::ForeignKeys(on)) if on != self.foreign_keys => {
                    let reason = pragma::only_where_it_writes(on);
                    return Err(refuse(ffi::SQLITE_AUTH, reason));
                }
                Some(Act::DataVersion) => one = self.data_version()?,
                _ => {}
            }
            last = self.one(&mut one, &mut arguments, request, limits, room)?;
        }
    }

    fn one(
        &self,
        statement: &mut rusqlite::Statement<'_>,
        arguments: &mut Arguments<'_>,
        request: &Request,
        limits: &ReadLimits,
        room: &mut Room,
    ) -> Result<Option<Outcome>, Halt> {
        if statement.column_count() == 0 && statement.expanded_sql().is_none() {
            return Ok(None);
        }
        arguments.bind(statement)?;
        if self.deadline.passed() {
            return Err(self.deadline.refusal());
        }
        self.guard.run(false);
        let began = self.deadline.clock.now();
        let answers = request.shape != Shape::Execute && statement.column_count() > 0;
        let ran = if answers || request.shape == Shape::Query {
            step::rows(statement, request.qualify_columns, room).map(Outcome::Rows)
        } else {
            step::run(statement).map(|()| Outcome::Written(Written::default()))
        };
        self.guard.own();
        let outcome = ran.map_err(|error| match error {
            StepError::Sqlite(error) => self.judge(error),
            StepError::Full(Full::Rows) => too_much("rows", limits.rows_max),
            StepError::Full(Full::Bytes) => too_much("bytes", limits.bytes_max),
            StepError::Full(Full::Shared) => refuse(
                ffi::SQLITE_NOMEM,
                "the results of all queries have no room for this one; try again later, or ask for less at a time with LIMIT",
            ),
        })?;
        Ok(Some(crate::timed(
            outcome,
            self.deadline.clock.now().since(began),
        )))
    }

    fn judge(&self, error: rusqlite::Error) -> Halt {
        if error.sqlite_error_code() != Some(rusqlite::ErrorCode::OperationInterrupted) {
            return verdict::judge(&self.connection, &self.guard, error);
        }
        if self.deadline.passed.load(Ordering::Relaxed) {
            return self.deadline.refusal();
        }
        refuse(ffi::SQLITE_INTERRUPT, "interrupted")
    }

    fn each(
        &self,
        request: &Request,
        what: impl Fn(&rusqlite::Statement<'_>, &Facts) -> bool,
        otherwise: impl Fn(&str) -> bool,
    ) -> Result<bool, SqlFailure> {
        for statement in &request.statements {
            let sqlite = self.connection.sqlite();
            let mut batch = Batch::new(sqlite, &statement.sql);
            loop {
                match compile::next(sqlite, &self.guard, &mut batch, Rules::default()) {
                    Ok(Some((one, facts))) if !what(&one, &facts) => return Ok(false),
                    Ok(Some(_)) => {}
                    Ok(None) => break,
                    Err(error) => match verdict::judge(&self.connection, &self.guard, error) {
                        Halt::Refused(_) if otherwise(&statement.sql) => break,
                        Halt::Refused(_) => return Ok(false),
                        Halt::Failed(failure) => return Err(failure),
                    },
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

fn too_much(what: &str, max: u64) -> Halt {
    refuse(
        ffi::SQLITE_TOOBIG,
        format!("the result has more than {max} {what}; ask for less at a time with LIMIT"),
    )
}
