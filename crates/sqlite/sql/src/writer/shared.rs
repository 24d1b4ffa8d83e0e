//! Runs several requests in one SQLite transaction, because BEGIN and COMMIT cost more than
//! inserting a row.
//!
//! ```text
//!   BEGIN ─► request, request, … ─► COMMIT ─► one reply per request
//!                 └─ any SQL error ─► ROLLBACK ─► each request runs separately
//! ```
//!
//! After an error, the failing request and the requests before it therefore run twice.
//!
//! Invariant 1 (safety rule 44: shared transactions): each request gets the reply that it would get
//! separately. It has its own time, seed, counters and budget, and a shared transaction never
//! returns an SQL error. The only difference is that the entry may reach its page limit later,
//! because a page that several requests change counts once.
//!
//! Invariant 2: the choice of requests that share a transaction depends only on the entry, the
//! database and the cluster settings. The choice affects the bytes of the database, so changing it
//! requires new [`Rules`].

use super::{Counters, ExecutionContext, Writer, WriterState};
use crate::classify_error::{Halt, reject};
use crate::pragma::Setting;
use crate::{Reply, Request, Rules, Shape, SqlFailure, Statement, text, tokens};
use rusqlite::ffi;
use sqlrep_vfs::Connection;

/// Maximum number of statements in a shared transaction.
const STATEMENTS_MAX: usize = 1024;

/// The properties of a schema that prevent sharing.
#[derive(Clone, Copy, Debug)]
pub(super) struct Obstacles {
    /// A full-text index flushes one request's buffered changes during the next request, which
    /// alters that request's counters.
    virtual_tables: bool,
    /// A deferred foreign key is checked at COMMIT, by which time a later request may have fixed
    /// the violation. A check after each request isn't possible: SQLite doesn't report a negative
    /// count of violations, which would hide a violation of the next request. `None` until a
    /// request enforces foreign keys.
    deferred_keys: Option<bool>,
}

/// The result of [`Writer::run_shared`].
#[derive(Debug)]
pub enum SharedOutcome {
    /// The leading requests were committed. There is one reply for each, and none contains an
    /// error.
    Done(Vec<Reply>),
    /// Nothing was committed. The caller must run this many leading requests separately with
    /// [`Writer::run`].
    Apart(usize),
    /// A node-local failure, as from [`Writer::run`]. Nothing was committed, and no reply may be
    /// sent.
    Failed {
        /// The index of the request that was running.
        place: usize,
        /// The failure.
        failure: SqlFailure,
    },
}

impl Writer {
    /// Runs the longest possible prefix of `requests` in one transaction. `context_at` returns the
    /// execution context of the request at an index.
    pub fn run_shared(
        &mut self,
        requests: &[Request],
        context_at: impl FnMut(usize) -> ExecutionContext,
        counters: &mut Counters,
    ) -> SharedOutcome {
        let Some(sharing) = self.shareable_prefix(requests) else {
            return SharedOutcome::Apart(requests.len().min(1));
        };
        let before = (
            *counters,
            self.state.entry_reply_bytes,
            self.state.entry_steps,
        );
        let mut replies = Vec::with_capacity(sharing.len());
        self.state.shares = true;
        let result = self.catch_panic(|state, connection| {
            let Err(halt) =
                state.run_shared(connection, sharing, context_at, counters, &mut replies)
            else {
                return Ok(true);
            };
            crate::into_outcome(halt)?;
            let undone = state.roll_back(connection).map(|()| false);
            undone.map_err(|error| state.local_failure(connection, error))
        });
        self.state.shares = false;
        self.state.guard.enter_internal();
        if let Ok(true) = result {
            return SharedOutcome::Done(replies);
        }
        (
            *counters,
            self.state.entry_reply_bytes,
            self.state.entry_steps,
        ) = before;
        let place = replies.len().min(sharing.len() - 1);
        match result.map(drop).or_else(|failure| self.recover(failure)) {
            Ok(()) => SharedOutcome::Apart(sharing.len()),
            Err(failure) => SharedOutcome::Failed { place, failure },
        }
    }

    /// Returns the prefix of `requests` that may share a transaction, or `None` if sharing would
    /// not save a transaction.
    ///
    /// Application-defined functions disable sharing, because they may have side effects and a
    /// request may run twice. Before [`Rules::V6`], so do foreign keys. A commit observer disables
    /// sharing because it would see only the combined effect of the requests.
    fn shareable_prefix<'r>(&self, requests: &'r [Request]) -> Option<&'r [Request]> {
        let (rules, enforces) = (self.state.rules, self.state.settings.foreign_keys);
        if rules < Rules::V4
            || (rules < Rules::V6 && enforces)
            || !self.parameters.functions.is_empty()
            || self.parameters.observer.is_some()
        {
            return None;
        }
        let mut statements = 0;
        let shares = |request: &&Request| {
            let body = split_settings(request, rules).1;
            statements += body.len();
            statements <= STATEMENTS_MAX
                && request.replay.is_none()
                && only_changes_rows(body, rules)
        };
        let sharing = &requests[..requests.iter().take_while(shares).count()];
        match sharing {
            [] => None,
            [one] if one.transaction || split_settings(one, rules).1.len() == 1 => None,
            _ => Some(sharing),
        }
    }

    /// Recovers from an internal error by reopening the connection. The error recurs when its
    /// request runs separately, and then becomes that request's outcome.
    fn recover(&mut self, failure: SqlFailure) -> Result<(), SqlFailure> {
        if self.is_internal_error(&failure) {
            return self.reopen(&failure).map(drop);
        }
        // Report the original failure, even if the rollback fails too.
        drop(self.state.roll_back(&self.connection));
        Err(failure)
    }
}

/// Splits a request into the connection's leading settings and the statements that SQLite runs.
fn split_settings(request: &Request, rules: Rules) -> (&[Statement], &[Statement]) {
    if rules < Rules::V6 || request.shape == Shape::Query {
        return (&[], &request.statements);
    }
    let all = request.sql_statements();
    let is_setting = |one: &&Statement| Setting::parse(&one.sql).is_some();
    all.split_at(all.iter().take_while(is_setting).count())
}

/// Whether the statements change rows and do nothing else. Since [`Rules::V6`] they may also read.
fn only_changes_rows(statements: &[Statement], rules: Rules) -> bool {
    let mut changes = false;
    let all = statements.iter().all(|Statement { sql, .. }| {
        let is_change = text::is_one_change(sql);
        changes |= is_change;
        is_change || (rules >= Rules::V6 && text::is_one_select(sql))
    });
    all && changes
}

impl WriterState {
    /// Runs the requests and commits, stopping at the first SQL error. After an error, the
    /// transaction may still be open.
    fn run_shared(
        &mut self,
        connection: &Connection,
        requests: &[Request],
        mut context_at: impl FnMut(usize) -> ExecutionContext,
        counters: &mut Counters,
        replies: &mut Vec<Reply>,
    ) -> Result<(), Halt> {
        self.clean(connection)?;
        let enforces = requests.iter().any(|one| self.enforces_foreign_keys(one));
        let obstructed = self.has_obstacle(connection, enforces);
        if obstructed.map_err(|error| self.local_failure(connection, error))? {
            return Err(reject(
                ffi::SQLITE_ERROR,
                "a shared transaction is not possible with this schema",
            ));
        }
        self.run_internal(connection, "BEGIN IMMEDIATE")
            .map_err(|error| self.local_failure(connection, error))?;
        let mut reused = None;
        for (place, request) in requests.iter().enumerate() {
            self.restore(connection)?;
            self.set_context(connection, request, context_at(place))?;
            self.limit_time(request);
            crate::check_count(request, self.settings.statements_max)?;
            self.check_entry(connection)?;
            let mut outcomes = Vec::with_capacity(request.statements.len());
            for statement in &request.statements {
                outcomes.extend(self.run_text(
                    connection,
                    statement,
                    request,
                    counters,
                    &mut reused,
                )?);
                // Stop early. Otherwise the page limit would be checked only at COMMIT, after all
                // requests have run.
                if connection.has_spilled_too_much() {
                    return Err(reject(
                        ffi::SQLITE_FULL,
                        "the shared transaction changes too many pages",
                    ));
                }
            }
            self.charge_entry();
            let mut reply = Reply { outcomes };
            self.report_counters(connection, &mut reply);
            replies.push(reply);
        }
        drop(reused);
        self.commit(connection)
    }

    fn enforces_foreign_keys(&self, request: &Request) -> bool {
        let mut settings = split_settings(request, self.rules).0.iter().rev();
        let last = settings.find_map(|one| match Setting::parse(&one.sql)? {
            Setting::ForeignKeys(on) => Some(on),
            Setting::IgnoredForeignKeys(_) | Setting::BusyTimeout => None,
        });
        last.unwrap_or(self.settings.foreign_keys)
    }

    /// Returns whether the schema prevents sharing. `enforces` is whether any of the requests
    /// enforces foreign keys.
    fn has_obstacle(&mut self, connection: &Connection, enforces: bool) -> rusqlite::Result<bool> {
        let sqlite = connection.sqlite();
        let known = match &mut self.obstacles {
            Some(known) => known,
            unknown => unknown.insert(Obstacles {
                virtual_tables: has_virtual_tables(sqlite)?,
                deferred_keys: None,
            }),
        };
        if enforces && known.deferred_keys.is_none() {
            known.deferred_keys = Some(has_deferred_keys(sqlite)?);
        }
        Ok(known.virtual_tables || (enforces && known.deferred_keys == Some(true)))
    }
}

fn has_virtual_tables(sqlite: &rusqlite::Connection) -> rusqlite::Result<bool> {
    let sql = "SELECT 1 FROM sqlite_schema WHERE type = 'table' AND ifnull(rootpage, 0) = 0";
    sqlite.prepare(sql)?.exists([])
}

/// No pragma reports whether a foreign key is deferred, so this function searches the schema's SQL.
fn has_deferred_keys(sqlite: &rusqlite::Connection) -> rusqlite::Result<bool> {
    let sql =
        "SELECT sql FROM sqlite_schema WHERE type = 'table' AND instr(lower(sql), 'deferred')";
    let mut statement = sqlite.prepare(sql)?;
    let mut rows = statement.query([])?;
    while let Some(row) = rows.next()? {
        let sql = String::from_utf8_lossy(row.get_ref(0)?.as_bytes()?);
        let mut pairs = tokens(&sql).zip(tokens(&sql).skip(1));
        if pairs.any(|(first, second)| {
            first.eq_ignore_ascii_case("INITIALLY") && second.eq_ignore_ascii_case("DEFERRED")
        }) {
            return Ok(true);
        }
    }
    Ok(false)
}
