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
use crate::{Reply, Request, Rules, SqlFailure, text};
use rusqlite::ffi;
use sqlrep_vfs::Connection;

/// Maximum number of statements in a shared transaction.
const STATEMENTS_MAX: usize = 1024;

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
    /// Foreign keys disable sharing, because a deferred constraint is checked at COMMIT, by which
    /// time a later request may have fixed the violation. Application-defined functions disable
    /// sharing, because they may have side effects and a request may run twice.
    fn shareable_prefix<'r>(&self, requests: &'r [Request]) -> Option<&'r [Request]> {
        let WriterState {
            rules, settings, ..
        } = &self.state;
        if *rules < Rules::V4 || settings.foreign_keys || !self.parameters.functions.is_empty() {
            return None;
        }
        let mut statements = 0;
        let shares = |request: &&Request| {
            statements += request.statements.len();
            statements <= STATEMENTS_MAX && only_changes_rows(request)
        };
        let sharing = &requests[..requests.iter().take_while(shares).count()];
        match sharing {
            [] => None,
            [one] if one.transaction || one.statements.len() == 1 => None,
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

fn only_changes_rows(request: &Request) -> bool {
    let mut texts = request.statements.iter().map(|one| &*one.sql);
    request.replay.is_none() && texts.len() > 0 && texts.all(text::is_one_change)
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
        if self.has_virtual_tables(connection)? {
            return Err(reject(
                ffi::SQLITE_ERROR,
                "a shared transaction is not possible with virtual tables",
            ));
        }
        self.run_internal(connection, "BEGIN IMMEDIATE")
            .map_err(|error| self.local_failure(connection, error))?;
        let mut reused = None;
        for (place, request) in requests.iter().enumerate() {
            self.set_context(connection, request.transaction, context_at(place))?;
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
            replies.push(Reply { outcomes });
        }
        drop(reused);
        self.commit(connection)
    }

    /// Returns whether the schema has virtual tables, which disable sharing. A full-text index
    /// flushes one request's buffered changes during the next request, which alters that request's
    /// counters.
    fn has_virtual_tables(&mut self, connection: &Connection) -> Result<bool, SqlFailure> {
        if let Some(cached_facts) = self.virtual_tables {
            return Ok(cached_facts);
        }
        let sql = "SELECT 1 FROM sqlite_schema WHERE type = 'table' AND ifnull(rootpage, 0) = 0";
        let found = connection.sqlite().prepare(sql);
        let found = found.and_then(|mut look| look.exists([]));
        let found = found.map_err(|error| self.local_failure(connection, error))?;
        Ok(*self.virtual_tables.insert(found))
    }
}
