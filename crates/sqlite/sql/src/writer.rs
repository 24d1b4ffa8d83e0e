//! Executes write requests deterministically, so that every node produces the same database bytes
//! and the same replies.
//!
//! Each request has a fixed time, a random seed, initial counters and a step budget.
//! Everything else depends only on the database and on what has run on this connection since it was
//! opened (safety rules 33 (reset points), 34 (random numbers), 35 (local values), 36 (replies and
//! failures), 37 (step budget), 38 (counters), 39 (timestamps) and 40 (transaction control)).
//!
//! 1. Every statement runs in a transaction that the server opens, so that its effects can be
//!    checked before the commit. The exception is VACUUM, which needs no such check. Requests that
//!    only change rows may share a transaction (see `shared`).
//! 2. A rejected transaction leaves nothing in the store, not even a version. A statement that
//!    fails outside a transaction leaves the same changes as it would in SQLite.
//! 3. No reply depends on a clock, a cache or thread scheduling.

mod counters;
mod determinism;
mod draft;
mod drop_warnings;
mod effect;
mod extensions;
mod foreign_keys;
mod ignored_pragma;
mod internal_error;
mod memory;
mod open;
mod open_transaction;
mod procedure;
mod procedure_limits;
mod replay;
mod reset;
mod savepoints;
mod schema;
mod shared;
mod statement;
mod statement_reuse;
mod statistics;
mod temporary;

pub use draft::{Draft, IdleDraft};
pub use effect::uses_fail;
pub use open_transaction::{OpenTransaction, TransactionReply};
pub use shared::SharedOutcome;

use crate::budget::Budget;
use crate::classify_error::{self, Halt, reject};
use crate::compile;
use crate::extensions::Extensions;
use crate::guard::{Facts, Guard, SavepointStep, vacuum_not_alone_message};
use crate::nondeterminism::RowidMonitor;
use crate::shadow_tables::VirtualTables;
use crate::step::{self, Arguments, ResultBudget};
use crate::vacuum::is_vacuum;
use crate::{
    Outcome, Reply, Request, Rules, SqlError, SqlFailure, SqlSettings, Statement, Written,
};
use counters::CounterSource;
use drop_warnings::DropWarnings;
use effect::Effect;
use foreign_keys::ForeignKeys;
use open::OpenParameters;
use rusqlite::fallible_iterator::FallibleIterator;
use rusqlite::{Batch, ffi};
use savepoints::Savepoints;
use serde::{Deserialize, Serialize};
use sqlrep_env::{Clock, Moment, UnixMillis};
use sqlrep_store::Version;
use sqlrep_vfs::Connection;
use statement_reuse::ReusedStatement;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Capacity of a writer's prepared statement cache.
const STATEMENT_CACHE_CAPACITY: usize = 256;

/// Limit on the total size of an entry's replies, as a multiple of `reply_bytes_max`. Every node
/// holds all of these replies in memory at the same time.
const ENTRY_REPLY_FACTOR: u64 = 4;

/// Limits on an entry's total steps and changed pages, as a multiple of the limits of one request.
/// They keep an entry from running for hours or exhausting memory. The request that crosses a limit
/// completes, and later requests are not started.
const ENTRY_WORK_FACTOR: u64 = 2;

/// The current time and random seed with which a request runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExecutionContext {
    /// The entry's time stamp.
    pub now: UnixMillis,
    /// The seed of `random()` and `randomblob()`.
    pub seed: u64,
}

/// The last counter values that any write to the database set. They are replicated state and appear
/// in HTTP responses (safety rule 38: counters).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counters {
    /// Rowid of the last INSERT.
    pub last_insert_id: i64,
    /// Number of rows changed by the last INSERT, UPDATE or DELETE.
    pub rows_affected: u64,
}

/// The connection that executes writes.
pub struct Writer {
    connection: Connection,
    state: WriterState,
    parameters: OpenParameters,
    /// The latest version published by a previous connection, which was closed after an internal
    /// error.
    published: Cell<Option<Version>>,
    /// The last internal error, until [`take_internal_error`](Self::take_internal_error) takes it.
    internal_error: Option<String>,
    /// The failure to open the connection that the current entry needs. The entry's first request
    /// reports it.
    open_failure: Option<SqlFailure>,
}

/// The state of a writer, apart from its connection.
struct WriterState {
    /// Whether other nodes execute the same statements.
    replayed: bool,
    rules: Rules,
    /// The reason why the schema can't be opened. The connection is then only a placeholder, and
    /// every request fails without using it.
    schema_problem: Option<String>,
    guard: Guard,
    extensions: Option<Extensions>,
    budget: Budget,
    rowid_monitor: Arc<RowidMonitor>,
    clock: Arc<dyn Clock>,
    /// The start time of the next statement, which is taken to be the end time of the previous one.
    began: Moment,
    settings: SqlSettings,
    /// The cacheable single-statement texts, with the facts that the authorizer collected.
    cached_facts: BTreeMap<String, Facts>,
    /// Total length of those texts.
    cached_bytes: usize,
    /// The limit set by [`Writer::set_memory_limit`].
    memory_bytes_max: u64,
    /// The open savepoints of the current request.
    savepoints: Savepoints,
    keys: ForeignKeys,
    drops: DropWarnings,
    /// Whether several requests are running in one shared transaction.
    shares: bool,
    /// Caches the properties of the schema that prevent sharing. Reset to `None` when the schema
    /// may have changed.
    obstacles: Option<shared::Obstacles>,
    /// Caches the virtual tables in the same way.
    virtual_tables: Option<VirtualTables>,
    /// Whether TEMP tables, views or triggers may exist.
    temporary: bool,
    /// The widest change of a schema that this connection may have made.
    schema_change: SchemaChange,
    result_budget: ResultBudget,
    /// The byte allowance for result rows at the start of the request.
    result_bytes_given: u64,
    /// Bytes left for the replies of this entry.
    entry_reply_bytes: u64,
    /// Steps left for this entry.
    entry_steps: u64,
    /// Pages left for this entry.
    entry_pages: u64,
    /// Pages that the running request has committed.
    request_pages: u64,
    effect: Effect,
    /// Whether the request has exhausted its budget.
    spent: bool,
    /// Flags for the session's current SQL text.
    flags: TextFlags,
    /// Whether a statement of this request has set `last_insert_id` and `rows_affected`,
    /// respectively.
    counters_set: (bool, bool),
    counter_source: CounterSource,
}

/// The schemas that statements have changed, whether or not they were committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum SchemaChange {
    None,
    Temporary,
    Main,
}

impl SchemaChange {
    const fn of(facts: &Facts) -> Self {
        match facts.changes_schema {
            _ if facts.procedure.is_some() => Self::Main,
            true if facts.changes_only_temporary() => Self::Temporary,
            true => Self::Main,
            false => Self::None,
        }
    }
}

/// Flags that describe the statements of one SQL text.
#[derive(Clone, Copy, Debug, Default)]
struct TextFlags {
    /// Whether a statement could write or used a savepoint.
    may_write: bool,
    /// Like `may_write`, but ignores savepoints and statements that only change TEMP objects.
    may_write_main: bool,
    /// Whether a function wrote within a statement that SQLite reports as read-only.
    function_wrote: bool,
    /// Whether the server, rather than SQLite, rejected a statement. SQLite has not rolled back the
    /// changes of such a statement.
    rejected_by_server: bool,
    /// Whether the result of the last statement is not reproducible. For example, EXPLAIN shows
    /// addresses and page numbers.
    irreproducible: bool,
}

impl Writer {
    /// Runs a request. An internal error, such as a panic, becomes the outcome of its statement,
    /// and the statement has no effect (see [`take_internal_error`](Self::take_internal_error)).
    ///
    /// # Errors
    ///
    /// Returns node-local failures, for which no reply may be sent. The open transaction is rolled
    /// back. If the request is not a single transaction, its earlier statements remain in the
    /// store's latest version, so the caller must abort the entry and open a new writer.
    pub fn run(
        &mut self,
        request: &Request,
        context: ExecutionContext,
        counters: &mut Counters,
    ) -> Result<Reply, SqlFailure> {
        self.discard_extension_state()?;
        let before = *counters;
        let mut outcomes = Vec::new();
        let result = self.catch_panic(|state, connection| {
            state.run_request(connection, request, context, counters, &mut outcomes)
        });
        // Evaluate this only once, because another thread may stop the writer at any time.
        let internal_error = result
            .as_ref()
            .is_err_and(|failure| self.is_internal_error(failure));
        self.state.spent |= internal_error;
        self.state.guard.enter_internal();
        self.state.charge_entry();
        let Err(failure) = result else {
            let mut reply = Reply { outcomes };
            self.state.report_counters(&self.connection, &mut reply);
            return Ok(reply);
        };
        let since_v2 = self.state.rules >= Rules::V2;
        if request.transaction || !internal_error || (since_v2 && request.is_transaction()) {
            *counters = before;
        }
        if !internal_error {
            // Report the original failure, even if the rollback fails too.
            drop(self.state.roll_back(&self.connection));
            return Err(failure);
        }
        outcomes.truncate(request.statements.len().saturating_sub(1));
        outcomes.push(Outcome::Failed(self.reopen(&failure)?));
        Ok(Reply { outcomes })
    }

    /// Starts a log entry. Its requests share limits on reply size, steps and pages. Which requests
    /// these limits reject depends only on the entry, and is therefore the same on every node.
    pub fn begin_entry(&mut self) {
        self.begin_entry_under(Rules::default());
    }

    /// Like [`begin_entry`](Self::begin_entry), for an entry that was proposed under `rules`.
    pub fn begin_entry_under(&mut self, rules: Rules) {
        self.select_dialect(rules);
        self.set_rules(rules);
        let state = &mut self.state;
        let each = state.settings.reply_bytes_max;
        state.entry_reply_bytes = each
            .saturating_mul(ENTRY_REPLY_FACTOR)
            .min(state.memory_limit());
        state.entry_steps = state.settings.steps_max.saturating_mul(ENTRY_WORK_FACTOR);
        state.entry_pages = u64::from(state.settings.transaction_pages_max) * ENTRY_WORK_FACTOR;
        // Discard the page count of an aborted entry.
        let _aborted = self.connection.take_pages_committed();
    }

    /// Switches to `rules`, and discards statements that were compiled under different rules.
    fn set_rules(&mut self, rules: Rules) {
        if self.state.rules != rules {
            self.state.clear_cache(&self.connection);
        }
        self.state.rules = rules;
        self.state.guard.set_rules(rules);
        self.state.apply_memory_limit(&self.connection);
        self.connection.set_trusted_schema(rules >= Rules::V6);
        self.connection.set_host_math(rules == Rules::V1);
    }

    /// Returns the latest version published since the last call.
    #[must_use]
    pub fn take_published(&self) -> Option<Version> {
        let closed = self.published.take();
        self.connection.take_published().or(closed)
    }
}

impl WriterState {
    fn run_request(
        &mut self,
        connection: &Connection,
        request: &Request,
        context: ExecutionContext,
        counters: &mut Counters,
        outcomes: &mut Vec<Outcome>,
    ) -> Result<(), SqlFailure> {
        self.clean(connection)?;
        self.set_context(connection, request, context)?;
        self.limit_time(request);
        let may_begin = crate::check_count(request, self.settings.statements_max)
            .and_then(|()| self.check_entry(connection));
        if let Err(halt) = may_begin {
            outcomes.push(crate::into_outcome(halt)?);
            return Ok(());
        }
        let checked = match self.check_outline(request) {
            Ok(checked) => checked,
            Err(halt) => {
                outcomes.push(crate::into_outcome(halt)?);
                return Ok(());
            }
        };
        let request = &*checked;
        if let Some(replay) = &request.replay {
            let reply = self.replay(connection, request, replay, counters)?;
            *outcomes = reply.outcomes;
            return Ok(());
        }
        if request.transaction {
            return self.run_transaction(connection, request, counters, outcomes);
        }
        let mut reused = None;
        for statement in &request.statements {
            match self.run_text(connection, statement, request, counters, &mut reused) {
                Ok(outcome) => outcomes.extend(outcome),
                Err(halt) => outcomes.push(crate::into_outcome(halt)?),
            }
            if self.spent {
                break;
            }
        }
        Ok(())
    }

    /// Runs a request atomically. If the COMMIT fails, its error replaces the last outcome.
    fn run_transaction(
        &mut self,
        connection: &Connection,
        request: &Request,
        counters: &mut Counters,
        outcomes: &mut Vec<Outcome>,
    ) -> Result<(), SqlFailure> {
        let before = *counters;
        let result = self.run_statements(connection, request, counters, outcomes);
        let Err(halt) = result else {
            return Ok(());
        };
        let failed = crate::into_outcome(halt)?;
        self.roll_back(connection)
            .map_err(|error| self.local_failure(connection, error))?;
        // The rollback may have reverted the schema that cached statements were compiled for.
        self.clear_cache(connection);
        *counters = before;
        outcomes.push(failed);
        self.report_as_rejected_request(outcomes);
        Ok(())
    }

    fn run_statements(
        &mut self,
        connection: &Connection,
        request: &Request,
        counters: &mut Counters,
        outcomes: &mut Vec<Outcome>,
    ) -> Result<(), Halt> {
        self.run_internal(connection, "BEGIN IMMEDIATE")
            .map_err(|error| self.local_failure(connection, error))?;
        let mut reused = None;
        for statement in &request.statements {
            outcomes.extend(self.run_text(
                connection,
                statement,
                request,
                counters,
                &mut reused,
            )?);
        }
        drop(reused);
        let ended = self
            .savepoints
            .check()
            .and_then(|()| self.commit(connection));
        ended.inspect_err(|_| drop(outcomes.pop()))
    }

    fn commit(&self, connection: &Connection) -> Result<(), Halt> {
        let broken = self.broken_references(connection)?;
        self.run_internal(connection, "COMMIT")
            .map_err(|error| self.classify(connection, error))?;
        for reference in broken {
            reference.warn();
        }
        Ok(())
    }

    /// Runs an SQL text, which may contain several statements, and returns the outcome of the last
    /// statement.
    fn run_text<'c, 'r>(
        &mut self,
        connection: &'c Connection,
        statement: &'r Statement,
        request: &Request,
        counters: &mut Counters,
        reused: &mut Option<ReusedStatement<'c, 'r>>,
    ) -> Result<Option<Outcome>, Halt> {
        if self.rules >= Rules::V6 {
            if statement.counters().is_some() {
                return Ok(None);
            }
            if self.apply_setting(&statement.sql, request) {
                return Ok(Some(written(*counters)));
            }
        }
        if self.keys.is_pending() {
            *reused = None;
            self.apply_enforcement(connection)?;
        }
        let mut arguments = Arguments::new(&statement.parameters);
        self.find_reusable(connection, &statement.sql, reused)?;
        if let Some(ReusedStatement {
            facts, statement, ..
        }) = reused
        {
            let mut call = StatementCall {
                connection,
                request,
                facts,
                arguments: &mut arguments,
                counters,
            };
            return self.run_statement(statement, &mut call).map(Some);
        }
        step::check_text(&statement.sql)?;
        let sqlite = connection.sqlite();
        let mut last = None;
        let mut count = 0;
        let mut keep = None;
        let text = compile::terminate(&statement.sql, self.rules);
        let mut batch = Batch::new(sqlite, &text);
        loop {
            let next = self.within_memory(connection, |state| {
                let next = compile::next(sqlite, &state.guard, &mut batch, &text, state.rules);
                let next = next.map_err(|error| state.classify(connection, error))?;
                if let Some((one, facts)) = &next {
                    state.check_targets(connection, one, facts)?;
                }
                Ok(next)
            })?;
            let Some((mut one, facts)) = next else {
                break;
            };
            count += 1;
            self.check_dependencies(connection, &one, &facts, &statement.sql)?;
            let vacuum = is_vacuum(&one, &facts);
            if vacuum
                && !(count == 1
                    && is_single_autocommit_text(request)
                    && matches!(batch.next(), Ok(None)))
            {
                return Err(reject(ffi::SQLITE_AUTH, vacuum_not_alone_message()));
            }
            let mut call = StatementCall {
                connection,
                request,
                facts: &facts,
                arguments: &mut arguments,
                counters,
            };
            let result = self.run_statement(&mut one, &mut call);
            // What is cached about shadow tables must not survive a change that is undone.
            let may_revert_schema = self.rules >= Rules::V11
                && matches!(facts.savepoint, Some(SavepointStep::RollBackTo(_)));
            if facts.changes_schema || vacuum || may_revert_schema {
                self.clear_cache(connection);
            }
            last = Some(result?);
            self.apply_enforcement(connection)?;
            self.savepoints.track(facts.savepoint.as_ref());
            keep = Some(facts).filter(|facts| count == 1 && facts.cacheable());
        }
        if let Some(facts) = keep {
            self.add_to_cache(connection, &statement.sql, facts);
        }
        Ok(last)
    }

    fn add_to_cache(&mut self, connection: &Connection, sql: &str, facts: Facts) {
        if self.cached_facts.len() >= STATEMENT_CACHE_CAPACITY {
            self.clear_cache(connection);
        }
        self.cached_bytes += sql.len();
        self.cached_facts.insert(sql.to_owned(), facts);
    }

    /// Clears the statement cache. A statement that was compiled for an older schema takes two
    /// extra steps to detect the change, which would affect the step budget.
    fn clear_cache(&mut self, connection: &Connection) {
        self.cached_facts.clear();
        self.cached_bytes = 0;
        self.obstacles = None;
        self.virtual_tables = None;
        connection.sqlite().flush_prepared_statement_cache();
    }

    fn classify(&self, connection: &Connection, error: rusqlite::Error) -> Halt {
        classify_error::classify(connection, &self.guard, error)
    }

    /// Runs one of the server's own statements.
    fn run_internal(&self, connection: &Connection, sql: &str) -> rusqlite::Result<()> {
        self.guard.enter_internal();
        let mut statement = connection.sqlite().prepare_cached(sql)?;
        statement.execute([]).map(drop)
    }

    fn roll_back(&self, connection: &Connection) -> rusqlite::Result<()> {
        if connection.sqlite().is_autocommit() {
            return Ok(());
        }
        self.run_internal(connection, "ROLLBACK")
    }

    /// Converts an error of one of the server's own statements, which is always a node-local
    /// failure.
    fn local_failure(&self, connection: &Connection, error: rusqlite::Error) -> SqlFailure {
        match self.classify(connection, error) {
            Halt::Failed(failure) => failure,
            Halt::Rejected(SqlError { code, message }) => SqlFailure::Sqlite { code, message },
        }
    }
}

/// The context in which one statement runs.
struct StatementCall<'a, 'p> {
    connection: &'a Connection,
    request: &'a Request,
    facts: &'a Facts,
    arguments: &'a mut Arguments<'p>,
    counters: &'a mut Counters,
}

fn is_single_autocommit_text(request: &Request) -> bool {
    !request.transaction && request.statements.len() == 1
}

fn written(counters: Counters) -> Outcome {
    Outcome::Written(Written {
        last_insert_id: counters.last_insert_id,
        rows_affected: counters.rows_affected,
        ..Written::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use sqlrep_disk::SimulatedDisk;
    use sqlrep_env::Env;
    use sqlrep_store::{Options, Store};

    /// Rule 36: a sort may spill to disk, and a full disk is a node-local failure rather than an
    /// SQL error.
    #[test]
    fn full_disk_during_a_sort_is_a_node_local_failure() {
        let disk = SimulatedDisk::new(1);
        let store = Store::open(Options {
            transaction_bytes_max: 0,
            ..Options::new(Arc::new(disk.clone()))
        });
        let (store, env) = (store.unwrap(), Env::inline(1));
        let mut writer = Writer::open(&store, &env, &SqlSettings::default()).unwrap();
        let context = ExecutionContext {
            now: UnixMillis(1),
            seed: 1,
        };
        let sql = "CREATE TABLE t AS WITH RECURSIVE i(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM i WHERE i < 9000) \
                   SELECT printf('%01000d', i) AS v FROM i ORDER BY v DESC";
        let (request, mut counters) = (Request::execute(sql), Counters::default());
        disk.set_free_bytes(Some(1 << 20));
        writer.begin_entry();
        let failure = writer.run(&request, context, &mut counters).unwrap_err();
        assert!(matches!(failure, SqlFailure::Store { .. }), "{failure}");
        assert!(!failure.is_final(), "a full disk is recoverable");
        disk.set_free_bytes(None);
        writer.begin_entry();
        let reply = writer.run(&request, context, &mut counters).unwrap();
        assert!(
            matches!(reply.outcomes[..], [Outcome::Written(_)]),
            "{reply:?}"
        );
    }

    /// Compiling costs more than inserting a row, and each change of the setting discards the
    /// compiled statements.
    #[test]
    fn requests_that_override_foreign_keys_keep_their_compiled_statements() {
        let store = Store::open(Options::new(Arc::new(SimulatedDisk::new(1)))).unwrap();
        let mut writer = Writer::open(&store, &Env::inline(1), &SqlSettings::default()).unwrap();
        let context = ExecutionContext {
            now: UnixMillis(1),
            seed: 1,
        };
        let request = |sql: &str| Request {
            statements: ["PRAGMA foreign_keys=ON", sql].map(Statement::text).into(),
            ..Request::default()
        };
        let mut counters = Counters::default();
        for sql in ["CREATE TABLE t(a)", "DELETE FROM t", "UPDATE t SET a = 1"] {
            writer.run(&request(sql), context, &mut counters).unwrap();
        }
        let mut session = OpenTransaction::begin(&mut writer, crate::Stop::default()).unwrap();
        let insert = request("INSERT INTO t VALUES (1)");
        session.run(&mut writer, &insert, || context).unwrap();
        assert_eq!(writer.state.cached_facts.len(), 3);
    }
}
