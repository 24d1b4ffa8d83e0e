//! Executes write requests deterministically, so that every node produces the same database bytes
//! and the same replies.
//!
//! Each request has a fixed time, a random seed, counters that start at zero, and a step budget.
//! Everything else depends only on the database and on what has run on this connection since it was
//! opened (safety rules 33 (reset points), 34 (random numbers), 35 (local values), 36 (replies and
//! failures), 37 (step budget), 38 (counters), 39 (time stamps) and 40 (transaction control)).
//!
//! 1. Every statement runs in a transaction that the server opens, so that its effects can be
//!    checked before the commit. The exception is VACUUM, which needs no such check. Requests that
//!    only change rows may share a transaction (see `shared`).
//! 2. A rejected transaction leaves nothing in the store, not even a version. A statement that
//!    fails outside a transaction leaves the same changes as it would in SQLite.
//! 3. No reply depends on a clock, a cache or thread scheduling.

mod again;
mod between;
mod draft;
mod effect;
mod foreign_keys;
mod held;
mod memory;
mod open;
mod repeatable;
mod replay;
mod savepoints;
mod shared;
mod temporary;
mod unforeseen;

pub use draft::Draft;
pub use effect::uses_fail;
pub use held::{Drafted, Held};
pub use shared::Shared;

use crate::budget::Budget;
use crate::compile;
use crate::drawn::Marks;
use crate::guard::{Facts, Guard, vacuum_alone};
use crate::step::{self, Arguments, Full, Room, StepError};
use crate::vacuum::is_vacuum;
use crate::verdict::{self, Halt, refuse};
use crate::{
    Outcome, Reply, Request, Rules, Shape, SqlError, SqlFailure, SqlSettings, Statement, Written,
};
use again::Again;
use effect::Effect;
use foreign_keys::ForeignKeys;
use open::Opening;
use rusqlite::fallible_iterator::FallibleIterator;
use rusqlite::{Batch, ErrorCode, ffi};
use savepoints::Savepoints;
use serde::{Deserialize, Serialize};
use sqlrep_env::{Clock, Moment, UnixMillis};
use sqlrep_store::Version;
use sqlrep_vfs::Connection;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Capacity of a writer's prepared statement cache.
const STATEMENTS_KEPT: usize = 256;

/// Limit on the total size of an entry's replies, as a multiple of `reply_bytes_max`. Every node
/// holds all of these replies in memory at the same time.
const ENTRY_REPLIES: u64 = 4;

/// Limits on an entry's total steps and changed pages, as a multiple of the limits of one request.
/// They keep an entry from running for hours or exhausting memory. The request that crosses a limit
/// completes, and later requests are not started.
const ENTRY_WORK: u64 = 2;

/// The current time and random seed with which a request runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Scene {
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
    run: Run,
    opening: Opening,
    /// The latest version published by a previous connection, which was closed after an internal
    /// error.
    published: Cell<Option<Version>>,
    /// The last internal error, until [`take_internal_error`](Self::take_internal_error) takes it.
    unforeseen: Option<String>,
}

/// The state of a writer, apart from its connection.
struct Run {
    /// Whether other nodes execute the same statements.
    replayed: bool,
    rules: Rules,
    guard: Guard,
    budget: Budget,
    marks: Arc<Marks>,
    clock: Arc<dyn Clock>,
    /// The start time of the next statement, which is taken to be the end time of the previous one.
    began: Moment,
    settings: SqlSettings,
    /// The cacheable single-statement texts, with the facts that the authorizer collected.
    known: BTreeMap<String, Facts>,
    /// Total length of those texts.
    known_bytes: usize,
    /// The limit of [`Writer::set_memory_limit`].
    memory_bytes_max: u64,
    /// The open savepoints of the current request.
    savepoints: Savepoints,
    keys: ForeignKeys,
    /// Whether several requests are running in one shared transaction.
    shares: bool,
    /// Caches whether the schema has virtual tables. Reset to `None` when the schema may have
    /// changed.
    virtual_tables: Option<bool>,
    /// Whether TEMP tables, views or triggers may exist.
    temporary: bool,
    room: Room,
    /// The byte allowance for result rows at the start of the request.
    room_given: u64,
    /// Bytes left for the replies of this entry.
    entry_room: u64,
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
    marked: Marked,
    /// Whether a statement of this request has set `last_insert_id` and `rows_affected`,
    /// respectively.
    set: (bool, bool),
}

/// Flags that describe the statements of one SQL text.
#[derive(Clone, Copy, Debug, Default)]
struct Marked {
    /// Whether a statement could write or used a savepoint.
    touched: bool,
    /// Like `may_write`, but ignores statements that only change TEMP objects.
    lasting: bool,
    /// Whether the server, rather than SQLite, rejected a statement. SQLite has not rolled back the
    /// changes of such a statement.
    ruled: bool,
    /// Whether the result of the last statement is not reproducible. For example, EXPLAIN shows
    /// addresses and page numbers.
    described: bool,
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
        scene: Scene,
        counters: &mut Counters,
    ) -> Result<Reply, SqlFailure> {
        let before = *counters;
        let mut outcomes = Vec::new();
        let ran = self.caught(|run, connection| {
            run.request(connection, request, scene, counters, &mut outcomes)
        });
        // Evaluate this only once, because another thread may stop the writer at any time.
        let unforeseen = ran
            .as_ref()
            .is_err_and(|failure| self.is_unforeseen(failure));
        self.run.spent |= unforeseen;
        self.run.guard.own();
        self.run.charge_entry();
        let Err(failure) = ran else {
            return Ok(Reply { outcomes });
        };
        let newest = self.run.rules >= Rules::V2;
        if request.transaction || !unforeseen || (newest && request.is_transaction()) {
            *counters = before;
        }
        if !unforeseen {
            // Report the original failure, even if the rollback fails too.
            drop(self.run.roll_back(&self.connection));
            return Err(failure);
        }
        outcomes.truncate(request.statements.len().saturating_sub(1));
        outcomes.push(Outcome::Failed(self.renew(&failure)?));
        Ok(Reply { outcomes })
    }

    /// Starts a log entry. Its requests share limits on reply size, steps and pages. Which requests
    /// these limits reject depends only on the entry, and is therefore the same on every node.
    pub fn begin_entry(&mut self) {
        self.begin_entry_under(Rules::default());
    }

    /// Like [`begin_entry`](Self::begin_entry), for an entry that was proposed under `rules`.
    pub fn begin_entry_under(&mut self, rules: Rules) {
        self.keep_to(rules);
        let run = &mut self.run;
        let each = run.settings.reply_bytes_max;
        run.entry_room = each.saturating_mul(ENTRY_REPLIES).min(run.memory_limit());
        run.entry_steps = run.settings.steps_max.saturating_mul(ENTRY_WORK);
        run.entry_pages = u64::from(run.settings.transaction_pages_max) * ENTRY_WORK;
        // Discard the page count of an aborted entry.
        let _given_up = self.connection.take_pages_committed();
    }

    /// Switches to `rules`, and discards statements that were compiled under different rules.
    fn keep_to(&mut self, rules: Rules) {
        if self.run.rules != rules {
            self.run.forget(&self.connection);
        }
        self.run.rules = rules;
        self.run.guard.keep_to(rules);
        self.run.apply_memory_limit(&self.connection);
        self.connection.set_host_math(rules == Rules::V1);
    }

    /// Returns the latest version published since the last call.
    #[must_use]
    pub fn take_published(&self) -> Option<Version> {
        let closed = self.published.take();
        self.connection.take_published().or(closed)
    }
}

impl Run {
    fn request(
        &mut self,
        connection: &Connection,
        request: &Request,
        scene: Scene,
        counters: &mut Counters,
        outcomes: &mut Vec<Outcome>,
    ) -> Result<(), SqlFailure> {
        self.begin(connection, request.transaction, scene)?;
        let may_begin = crate::check_count(request, self.settings.statements_max)
            .and_then(|()| self.check_entry(connection));
        if let Err(halt) = may_begin {
            outcomes.push(crate::failed(halt)?);
            return Ok(());
        }
        let outlined = match self.outlined(request) {
            Ok(outlined) => outlined,
            Err(halt) => {
                outcomes.push(crate::failed(halt)?);
                return Ok(());
            }
        };
        let request = &*outlined;
        if let Some(replay) = &request.replay {
            let reply = self.replay(connection, request, replay, counters)?;
            *outcomes = reply.outcomes;
            return Ok(());
        }
        if request.transaction {
            return self.transaction(connection, request, counters, outcomes);
        }
        let mut again = None;
        for statement in &request.statements {
            match self.text(connection, statement, request, counters, &mut again) {
                Ok(outcome) => outcomes.extend(outcome),
                Err(halt) => outcomes.push(crate::failed(halt)?),
            }
            if self.spent {
                break;
            }
        }
        Ok(())
    }

    /// Runs a request atomically. If the COMMIT fails, its error replaces the last outcome.
    fn transaction(
        &mut self,
        connection: &Connection,
        request: &Request,
        counters: &mut Counters,
        outcomes: &mut Vec<Outcome>,
    ) -> Result<(), SqlFailure> {
        let before = *counters;
        let ran = self.statements(connection, request, counters, outcomes);
        let Err(halt) = ran else {
            return Ok(());
        };
        let failed = crate::failed(halt)?;
        self.roll_back(connection)
            .map_err(|error| self.local(connection, error))?;
        // The rollback may have reverted the schema that cached statements were compiled for.
        self.forget(connection);
        *counters = before;
        outcomes.push(failed);
        Ok(())
    }

    fn statements(
        &mut self,
        connection: &Connection,
        request: &Request,
        counters: &mut Counters,
        outcomes: &mut Vec<Outcome>,
    ) -> Result<(), Halt> {
        self.own(connection, "BEGIN IMMEDIATE")
            .map_err(|error| self.local(connection, error))?;
        let mut again = None;
        for statement in &request.statements {
            outcomes.extend(self.text(connection, statement, request, counters, &mut again)?);
        }
        drop(again);
        let ended = self
            .savepoints
            .check()
            .and_then(|()| self.commit(connection));
        ended.inspect_err(|_| drop(outcomes.pop()))
    }

    fn commit(&self, connection: &Connection) -> Result<(), Halt> {
        self.own(connection, "COMMIT")
            .map_err(|error| self.judge(connection, error))
    }

    /// Runs an SQL text, which may contain several statements, and returns the outcome of the last
    /// statement.
    fn text<'c, 'r>(
        &mut self,
        connection: &'c Connection,
        statement: &'r Statement,
        request: &Request,
        counters: &mut Counters,
        again: &mut Option<Again<'c, 'r>>,
    ) -> Result<Option<Outcome>, Halt> {
        let mut arguments = Arguments::new(&statement.parameters);
        self.find(connection, &statement.sql, again)?;
        if let Some(Again {
            facts, statement, ..
        }) = again
        {
            let mut call = Call {
                connection,
                request,
                facts,
                arguments: &mut arguments,
                counters,
            };
            return self.one(statement, &mut call).map(Some);
        }
        step::check_text(&statement.sql)?;
        let sqlite = connection.sqlite();
        let mut last = None;
        let mut count = 0;
        let mut keep = None;
        let mut batch = Batch::new(sqlite, &statement.sql);
        loop {
            let next = self.within_memory(connection, |run| {
                let next = compile::next(sqlite, &run.guard, &mut batch, run.rules);
                next.map_err(|error| run.judge(connection, error))
            })?;
            let Some((mut one, facts)) = next else {
                break;
            };
            count += 1;
            let vacuum = is_vacuum(&one, &facts);
            if vacuum && !(count == 1 && stands_alone(request) && matches!(batch.next(), Ok(None)))
            {
                return Err(refuse(ffi::SQLITE_AUTH, vacuum_alone()));
            }
            let mut call = Call {
                connection,
                request,
                facts: &facts,
                arguments: &mut arguments,
                counters,
            };
            let ran = self.one(&mut one, &mut call);
            if facts.changes_schema || vacuum {
                self.forget(connection);
            }
            last = Some(ran?);
            self.savepoints.track(facts.savepoint.as_ref());
            keep = Some(facts).filter(|facts| count == 1 && facts.cacheable());
        }
        if let Some(facts) = keep {
            self.remember(connection, &statement.sql, facts);
        }
        Ok(last)
    }

    fn remember(&mut self, connection: &Connection, sql: &str, facts: Facts) {
        if self.known.len() >= STATEMENTS_KEPT {
            self.forget(connection);
        }
        self.known_bytes += sql.len();
        self.known.insert(sql.to_owned(), facts);
    }

    /// Clears the statement cache. A statement that was compiled for an older schema takes two
    /// extra steps to detect the change, which would affect the step budget.
    fn forget(&mut self, connection: &Connection) {
        self.known.clear();
        self.known_bytes = 0;
        self.virtual_tables = None;
        connection.sqlite().flush_prepared_statement_cache();
    }

    /// Runs one statement. It gets its own transaction unless the request is transactional or
    /// shares a transaction.
    fn one(
        &mut self,
        statement: &mut rusqlite::Statement<'_>,
        call: &mut Call<'_, '_>,
    ) -> Result<Outcome, Halt> {
        let connection = call.connection;
        let reads = call.facts.reads(statement);
        if call.request.shape == Shape::Query && !reads {
            return Err(crate::would_write());
        }
        let touches = !reads || call.facts.savepoint.is_some();
        self.marked.touched |= touches;
        self.marked.lasting |= touches && !call.facts.changes_only_temporary();
        self.marked.described = call.facts.answers_apart();
        if let Some(outcome) = self.carry_out(call)? {
            return Ok(outcome);
        }
        self.within_memory(connection, |_| call.arguments.bind(statement))?;
        self.temporary |= call.facts.temporary;
        self.guard.own();
        let is_within = self.shares || call.request.transaction;
        let own_transaction = !is_within && !is_vacuum(statement, call.facts);
        if own_transaction {
            self.check_request(connection)?;
            self.own(connection, "BEGIN IMMEDIATE")
                .map_err(|error| self.local(connection, error))?;
        }
        let total = connection.total_changes();
        let ran = self.stepped(statement, call);
        if !own_transaction {
            return ran.map(|(outcome, after)| {
                *call.counters = after;
                outcome
            });
        }
        let ran = ran.and_then(|ran| self.commit(connection).map(|()| ran));
        match ran {
            Ok((outcome, after)) => {
                *call.counters = after;
                self.note_commit(call, reads, total);
                Ok(outcome)
            }
            Err(halt) => Err(self.end_refused(connection, total, halt)),
        }
    }

    /// Ends the transaction of a failed statement as SQLite would in autocommit mode. `OR FAIL`
    /// keeps the rows before the failing row, and the changes that triggers made for that row. With
    /// ABORT, SQLite has already undone the statement, so the commit changes nothing.
    fn end_refused(&mut self, connection: &Connection, total: u64, halt: Halt) -> Halt {
        let keeps = matches!(&halt, Halt::Refused(error) if error.code & 0xff == ffi::SQLITE_CONSTRAINT)
            && connection.total_changes() != total
            && !self.refused_rowid();
        if keeps && !connection.sqlite().is_autocommit() {
            match self.commit(connection) {
                Ok(()) => {
                    self.note_commit_after_error(connection);
                    return halt;
                }
                Err(Halt::Failed(failure)) => return failure.into(),
                Err(Halt::Refused(_)) => {}
            }
        }
        match self.roll_back(connection) {
            Ok(()) => halt,
            Err(error) => self.local(connection, error).into(),
        }
    }

    fn stepped(
        &mut self,
        statement: &mut rusqlite::Statement<'_>,
        call: &mut Call<'_, '_>,
    ) -> Result<(Outcome, Counters), Halt> {
        let connection = call.connection;
        connection.begin_statement();
        self.marks.begin();
        let vacuum = is_vacuum(statement, call.facts);
        let rows = self.run_limited(connection, vacuum, |run| {
            run.guard.run(vacuum);
            run.budget.begin(statement);
            let ran = if answers_rows(call.request.shape, statement) {
                step::rows(statement, call.request.qualify_columns, &mut run.room).map(Some)
            } else {
                step::run(statement).map(|()| None)
            };
            let enough = run.budget.end(statement);
            run.guard.own();
            run.judge_end(connection, ran, enough)
        })?;
        let checked = self.check_bytes(call);
        if let Err(halt) = checked.and_then(|()| self.check_columns(rows.as_ref())) {
            self.marked.ruled = true;
            return Err(halt);
        }
        let counters = self.counted(call);
        let outcome = rows.map_or_else(|| written(counters), Outcome::Rows);
        let now = self.clock.now();
        let took = now.since(std::mem::replace(&mut self.began, now));
        Ok((crate::timed(outcome, took), counters))
    }

    /// Determines the result of a statement. A node-local failure takes precedence over the step
    /// budget, and the budget over SQLite's error, because each is deterministic only if none of
    /// the preceding conditions occurred.
    fn judge_end<T>(
        &mut self,
        connection: &Connection,
        ran: Result<T, StepError>,
        enough: bool,
    ) -> Result<T, Halt> {
        let ran = ran.map_err(|error| match error {
            StepError::Sqlite(error) if !enough && is_interrupt(&error) => self.spend(),
            StepError::Sqlite(error) => self.judge(connection, error),
            StepError::Full(full) => self.too_much(full),
        });
        match ran {
            Err(Halt::Failed(failure)) => Err(failure.into()),
            _ if !enough => Err(self.spend()),
            ran => ran,
        }
    }

    fn spend(&mut self) -> Halt {
        self.spent = true;
        self.marked.ruled = true;
        let max = self.settings.steps_max;
        refuse(
            ffi::SQLITE_INTERRUPT,
            format!(
                "the request takes more than {max} steps of SQLite's virtual machine (steps_max); split it, or add an index"
            ),
        )
    }

    fn too_much(&mut self, full: Full) -> Halt {
        debug_assert_eq!(full, Full::Bytes);
        self.marked.ruled = true;
        let (max, setting) = self.reply_limit();
        refuse(
            ffi::SQLITE_TOOBIG,
            format!(
                "the request answers with more than {max} bytes ({setting}); ask for less, or send a query"
            ),
        )
    }

    fn counted(&mut self, call: &Call<'_, '_>) -> Counters {
        let connection = call.connection;
        let mut counters = *call.counters;
        if let Some(rowid) = connection.inserted_rowid() {
            counters.last_insert_id = rowid;
            self.set.0 = true;
        } else if !self.replayed && self.marks.largest_rowid() {
            // The VFS uses this rowid to mean "nothing inserted", so it cannot report it.
            counters.last_insert_id = i64::MAX;
            self.set.0 = true;
        }
        if call.facts.changes_rows && !call.facts.changes_schema {
            counters.rows_affected = connection.changes();
            self.set.1 = true;
        }
        counters
    }

    fn judge(&self, connection: &Connection, error: rusqlite::Error) -> Halt {
        verdict::judge(connection, &self.guard, error)
    }

    /// Runs one of the server's own statements.
    fn own(&self, connection: &Connection, sql: &str) -> rusqlite::Result<()> {
        self.guard.own();
        let mut statement = connection.sqlite().prepare_cached(sql)?;
        statement.execute([]).map(drop)
    }

    fn roll_back(&self, connection: &Connection) -> rusqlite::Result<()> {
        if connection.sqlite().is_autocommit() {
            return Ok(());
        }
        self.own(connection, "ROLLBACK")
    }

    /// Converts an error of one of the server's own statements, which is always a node-local
    /// failure.
    fn local(&self, connection: &Connection, error: rusqlite::Error) -> SqlFailure {
        match self.judge(connection, error) {
            Halt::Failed(failure) => failure,
            Halt::Refused(SqlError { code, message }) => SqlFailure::Sqlite { code, message },
        }
    }
}

/// The context in which one statement runs.
struct Call<'a, 'p> {
    connection: &'a Connection,
    request: &'a Request,
    facts: &'a Facts,
    arguments: &'a mut Arguments<'p>,
    counters: &'a mut Counters,
}

fn stands_alone(request: &Request) -> bool {
    !request.transaction && request.statements.len() == 1
}

fn answers_rows(shape: Shape, statement: &rusqlite::Statement<'_>) -> bool {
    match shape {
        Shape::Query => true,
        Shape::Request => statement.column_count() > 0,
        Shape::Execute => statement.column_count() > 0 && !step::reads(statement),
    }
}

fn written(counters: Counters) -> Outcome {
    Outcome::Written(Written {
        last_insert_id: counters.last_insert_id,
        rows_affected: counters.rows_affected,
        ..Written::default()
    })
}

fn is_interrupt(error: &rusqlite::Error) -> bool {
    error.sqlite_error_code() == Some(ErrorCode::OperationInterrupted)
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
        let scene = Scene {
            now: UnixMillis(1),
            seed: 1,
        };
        let sql = "CREATE TABLE t AS WITH RECURSIVE i(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM i WHERE i < 9000) \
                   SELECT printf('%01000d', i) AS v FROM i ORDER BY v DESC";
        let (request, mut counters) = (Request::execute(sql), Counters::default());
        disk.set_free_bytes(Some(1 << 20));
        writer.begin_entry();
        let failure = writer.run(&request, scene, &mut counters).unwrap_err();
        assert!(matches!(failure, SqlFailure::Store { .. }), "{failure}");
        assert!(!failure.is_final(), "a full disk is recoverable");
        disk.set_free_bytes(None);
        writer.begin_entry();
        let reply = writer.run(&request, scene, &mut counters).unwrap();
        assert!(
            matches!(reply.outcomes[..], [Outcome::Written(_)]),
            "{reply:?}"
        );
    }
}
