//! Optimistic session transactions, which run on a private writer over a pinned version and block
//! no other writer.
//!
//! ```text
//!   run    ─► executes privately; records each SQL text, its context and a digest of its outcome
//!   commit ─► commits privately; returns the record as a request for the log
//! ```
//!
//! A read-only text that exceeded a server limit is not recorded, because replaying it would
//! validate nothing.
//!
//! Invariant: replaying the recorded statements on the pinned version produces the recorded digest.

mod idle;

pub use idle::IdleDraft;

use super::replay::TextResult;
use super::{Counters, ExecutionContext, OpenTransaction, TransactionReply, Writer};
use crate::budget::Stop;
use crate::control::text_bytes;
use crate::pragma::Role;
use crate::replay::{Digest, Replay};
use crate::{
    Functions, Request, Rules, Shape, SqlError, SqlFailure, SqlSettings, Statement, memory,
};
use rusqlite::InterruptHandle;
use sqlrep_env::Env;
use sqlrep_store::{Pin, Store};
use sqlrep_vfs::{Kind, MemoryPool};
use std::fmt;
use std::sync::Arc;

/// An optimistic transaction that has not been written to the log yet.
pub struct Draft {
    writer: Writer,
    base: Base,
    transaction: OpenTransaction,
    is_committed: bool,
    record: Record,
    stop: Stop,
    /// The oldest rules under which the replay may run.
    replay_rules: Rules,
}

/// The version on which the transaction runs.
struct Base {
    pin: Arc<Pin>,
    schema_cookie: i32,
}

/// The record of the transaction that is proposed at commit.
#[derive(Default)]
struct Record {
    request: Request,
    replay: Replay,
    digest: Digest,
    bytes: usize,
    wrote: bool,
}

impl Record {
    fn add(&mut self, statement: &Statement, context: ExecutionContext, text: &TextResult) {
        self.digest.add(text.validated_outcome());
        self.bytes += statement.size_bytes();
        self.request.statements.push(statement.clone());
        self.replay.scenes.push(context.into());
        self.wrote |= text.flags.may_write_main;
    }
}

impl Draft {
    /// Begins a transaction on `pin` in statement mode. `settings` must be the cluster's settings.
    ///
    /// # Errors
    ///
    /// [`SqlFailure::Connection`], or [`SqlFailure::Setting`] for invalid settings.
    pub fn begin(
        store: &Arc<Store>,
        env: &Env,
        settings: &SqlSettings,
        pin: Arc<Pin>,
    ) -> Result<Self, SqlFailure> {
        settings.check()?;
        let private = (Kind::Private(pin.clone()), Role::Writer);
        let writer = Writer::open_kind(store, env, settings, private, Stop::default())?;
        Self::of(writer, pin)
    }

    /// Begins a transaction on `pin` in page mode, with application-defined functions.
    ///
    /// # Errors
    ///
    /// As [`begin`](Self::begin).
    pub fn lead(
        store: &Arc<Store>,
        env: &Env,
        settings: &SqlSettings,
        pin: Arc<Pin>,
        functions: &Functions,
    ) -> Result<Self, SqlFailure> {
        settings.check()?;
        let private = (Kind::Private(pin.clone()), Role::Leader);
        let writer = Writer::open_kind(store, env, settings, private, Stop::default())?;
        Self::of(writer.with_functions(functions)?, pin)
    }

    fn of(mut writer: Writer, pin: Arc<Pin>) -> Result<Self, SqlFailure> {
        writer.state.drops.is_disabled = true;
        let stop = Stop::default();
        let transaction = OpenTransaction::begin(&mut writer, stop.clone())?;
        let schema_cookie = writer.read_schema_cookie()?;
        let request = Request {
            transaction: true,
            shape: Shape::Request,
            ..Request::default()
        };
        let record = Record {
            request,
            ..Record::default()
        };
        Ok(Self {
            writer,
            base: Base { pin, schema_cookie },
            transaction,
            is_committed: false,
            record,
            stop,
            replay_rules: Rules::default(),
        })
    }

    /// Limits the transaction's memory to `bytes_max`, the same limit that applies to its replay,
    /// and reserves that memory from `pool`.
    #[must_use]
    pub fn with_memory(mut self, bytes_max: u64, pool: &Arc<MemoryPool>) -> Self {
        self.writer.set_memory_limit(bytes_max);
        self.writer.connection.join_pool(pool);
        self
    }

    /// Declares the oldest rules under which the transaction may be replayed. The transaction
    /// ignores the control data that those rules ignore, such as a connection's counters, because
    /// its replay would otherwise have different results.
    #[must_use]
    pub fn replayed_under(mut self, rules: Rules) -> Self {
        self.replay_rules = rules;
        self
    }

    /// Returns a handle that interrupts the running statement from any thread. Interrupting a write
    /// ends the transaction.
    #[must_use]
    pub fn interrupt_handle(&self) -> InterruptHandle {
        self.writer.connection.interrupt_handle()
    }

    /// Returns a token that stops a long statement, which ends the transaction. Unlike an
    /// interrupt, it also affects a statement that hasn't started yet.
    #[must_use]
    pub fn stop_token(&self) -> Stop {
        self.stop.clone()
    }

    /// Returns the number of SQL texts recorded for the commit.
    #[must_use]
    pub fn texts(&self) -> usize {
        self.record.request.statements.len()
    }

    /// Returns the size of the recorded texts, as [`Request::size_bytes`] computes it.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.record.bytes
    }

    /// Runs the statements of `request`, each with a new context from `next_context`. Every
    /// statement with result columns returns rows. The reply size limit applies to each call, and
    /// the step budget applies to the whole transaction.
    ///
    /// # Errors
    ///
    /// Returns node-local failures, which end the transaction.
    pub fn run(
        &mut self,
        request: &Request,
        next_context: impl FnMut() -> ExecutionContext,
    ) -> Result<TransactionReply, SqlFailure> {
        let Self {
            writer,
            transaction,
            record,
            replay_rules,
            ..
        } = self;
        let statements = match *replay_rules < Rules::V6 {
            true => request.sql_statements(),
            false => &request.statements,
        };
        let wants_bytes = |statement: &Statement| text_bytes::is_requested(&statement.parameters);
        let must_strip = *replay_rules < Rules::V6
            || *replay_rules < Rules::V8 && statements.iter().any(wants_bytes);
        let statements = statements.iter().cloned();
        let stripped = must_strip.then(|| Request {
            statements: statements.map(Statement::without_text_bytes).collect(),
            qualify_columns: request.qualify_columns,
            ..Request::default()
        });
        let request = stripped.as_ref().unwrap_or(request);
        let reply =
            transaction.run_texts(writer, request, next_context, |statement, context, text| {
                record.add(statement, context, text);
            })?;
        memory::release(&writer.connection)?;
        Ok(reply)
    }

    /// Commits privately and returns the request to replicate, or `None` if no page has changed
    /// and no statement could have written anything but TEMP objects.
    ///
    /// After an SQL error, such as a deferred constraint violation, the transaction stays open if
    /// it would in SQLite. See [`is_open`](Self::is_open).
    ///
    /// # Errors
    ///
    /// Returns node-local failures, which end the transaction.
    pub fn commit(&mut self) -> Result<Result<Option<Request>, SqlError>, SqlFailure> {
        // A private commit must not affect the database's replicated counters.
        let mut ignored = Counters::default();
        if let Err(error) = self.transaction.commit(&mut self.writer, &mut ignored)? {
            return Ok(Err(error));
        }
        self.is_committed = true;
        // BEGIN IMMEDIATE itself creates the first page of an empty database.
        let was_empty = self.base.pin.end().pages.0 == 0;
        let changed = self.writer.connection.take_pages_committed() > u64::from(was_empty);
        // A write that changed nothing on the pinned version must still be validated.
        if !changed && !self.record.wrote {
            return Ok(Ok(None));
        }
        let Record {
            mut request,
            mut replay,
            digest,
            ..
        } = std::mem::take(&mut self.record);
        replay.digest = digest.finish();
        request.replay = Some(Box::new(replay));
        Ok(Ok(Some(request)))
    }

    /// Whether the transaction can still be committed.
    #[must_use]
    pub const fn is_open(&self) -> bool {
        self.transaction.is_open()
    }
}

impl fmt::Debug for Draft {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Draft")
            .field("texts", &self.texts())
            .field("open", &self.is_open())
            .finish_non_exhaustive()
    }
}
