//! The connection of one call or one transaction.

use crate::backend::{Backend, Stage};
use crate::error::{Error, Result};
use crate::named::Named;
use crate::restrictions::{self, History, is_select};
use sqlrep_connection::{Connection, ConnectionError, Options, Output, Rows, State};
use sqlrep_core::{IdempotencyKey, ReadLevel, WriteError};
use sqlrep_lexer::{StatementKind, statements};
use sqlrep_sql::Statement;
use sqlrep_sql::binding::{BindError, Params, bind};
use std::time::Duration;
use tokio::time::Instant;

/// The SQL of one call.
pub(crate) enum Work {
    One(Statement),
    /// A write outside a transaction, with the application's idempotency key.
    Once(Statement, IdempotencyKey),
    Batch(String),
}

impl Work {
    fn statement(sql: &str, params: impl Params) -> Result<Statement> {
        let sql = sqlrep_connection::single_statement(sql).map_err(|error| match error {
            ConnectionError::ManyStatements => {
                Error::misuse("the SQL text has more than one statement; use execute_batch")
            }
            error => Error::Misuse(error.to_string()),
        })?;
        restrictions::check_pragmas(sql)?;
        bind(sql, params).map_err(|error| match error {
            BindError::Mismatch(message) => Error::Misuse(message),
            BindError::Conversion(message) => Error::Conversion(message),
        })
    }

    pub(crate) fn query(sql: &str, params: impl Params) -> Result<Self> {
        Ok(Self::One(Self::statement(sql, params)?.with_text_bytes()))
    }

    fn without_rows(sql: &str, params: impl Params) -> Result<Statement> {
        if restrictions::kind(sql).changes_rows() && restrictions::has_keyword(sql, "RETURNING") {
            return Err(Error::misuse(
                "not executed: RETURNING requires query or query_row",
            ));
        }
        Self::statement(sql, params)
    }

    pub(crate) fn execute(sql: &str, params: impl Params) -> Result<Self> {
        Self::without_rows(sql, params).map(Self::One)
    }

    pub(crate) fn once(key: &str, sql: &str, params: impl Params) -> Result<Self> {
        let key = IdempotencyKey::new(key).map_err(|error| Error::Misuse(error.to_string()))?;
        let statement = Self::without_rows(sql, params)?;
        // Any other statement may be compiled first, and then fail without a look at its key.
        if !restrictions::kind(&statement.sql).changes_rows() {
            return Err(Error::misuse(
                "execute_once requires an INSERT, UPDATE or DELETE",
            ));
        }
        Ok(Self::Once(statement, key))
    }

    pub(crate) fn batch(sql: &str) -> Result<Self> {
        restrictions::check_pragmas(sql)?;
        Ok(Self::Batch(sql.to_owned()))
    }

    pub(crate) fn sql(&self) -> &str {
        match self {
            Self::One(statement) | Self::Once(statement, _) => &statement.sql,
            Self::Batch(sql) => sql,
        }
    }
}

/// The options of a handle.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Settings {
    pub(crate) level: ReadLevel,
    pub(crate) timeout: Duration,
}

pub(crate) struct Session<'a> {
    backend: &'a Backend,
    settings: Settings,
    connection: Connection<'a>,
    history: History,
}

impl<'a> Session<'a> {
    pub(crate) fn new(backend: &'a Backend, settings: Settings) -> Self {
        let mut options = Options::default();
        options.client = "the embedding application".to_owned();
        let state = State::default().with_foreign_keys(true);
        let connection = backend.connector.connect(state, options);
        Self {
            backend,
            settings,
            connection,
            history: History::default(),
        }
    }

    /// Makes a new session use the database that has this name now.
    pub(crate) async fn select(&mut self, named: &Named) -> Result<()> {
        let deadline = Instant::now() + self.settings.timeout;
        let database = self.backend.open(&named.name, deadline).await?;
        self.connection.switch_to(database.sql).await;
        if let Some(index) = *self.backend.written.borrow() {
            self.connection.observe_index(index);
        }
        Ok(())
    }

    pub(crate) fn is_autocommit(&self) -> bool {
        self.connection.is_autocommit()
    }

    /// Runs a call that isn't part of a transaction.
    pub(crate) async fn run_alone(mut self, work: Work) -> Result<Output> {
        if let Work::One(statement) = &work {
            restrictions::check_alone(&statement.sql)?;
        }
        let result = self.run(work).await;
        if !self.is_autocommit() {
            self.roll_back().await;
            return result.and(Err(Error::misuse(
                "the batch left a transaction open, which was rolled back; end it with COMMIT",
            )));
        }
        let output = result?;
        // The batch has been committed, so no error may invite a retry.
        let checked = self.check_temp_objects().await;
        checked.map(|()| output).map_err(|error| match error {
            Error::Misuse(cause) => Error::Misuse(format!("the batch was executed, but {cause}")),
            _ => Error::ResultLost,
        })
    }

    pub(crate) async fn run(&mut self, work: Work) -> Result<Output> {
        match work {
            Work::One(statement) => {
                self.history.admit(&statement.sql, self.is_autocommit())?;
                self.send(&statement).await
            }
            Work::Once(statement, key) => {
                self.history.admit(&statement.sql, self.is_autocommit())?;
                self.send_with_key(&statement, Some(key)).await
            }
            Work::Batch(sql) => self.run_batch(&sql).await.map(|()| Output::default()),
        }
    }

    async fn run_batch(&mut self, sql: &str) -> Result<()> {
        let (mut completed, is_alone) = (0, self.is_autocommit());
        let all: Vec<&str> = statements(sql).collect();
        let counts = std::sync::LazyLock::new(|| restrictions::counts(sql));
        while let Some(first) = all.get(completed) {
            let rest = &all[completed..];
            let result = match self.is_autocommit() && restrictions::begins_transaction(first) {
                // A repetition would lose the TEMP objects and counters of earlier statements.
                true => {
                    let has_state = self.history.made_temp_object || *counts;
                    (self.run_transaction(rest, completed == 0 || !has_state)).await
                }
                false => self.run_text(first).await.map(|()| 1),
            };
            match result {
                Ok(count) => completed += count,
                // The application's transaction is lost as a whole.
                Err(error) if !is_alone => return Err(error),
                Err(error @ (Error::Unavailable(_) | Error::Stopped)) if completed > 0 => {
                    let cause = error.to_string();
                    return Err(Error::IncompleteBatch { completed, cause });
                }
                // By itself, this error would say that the whole batch was executed.
                Err(error @ Error::ResultLost) if completed + 1 < all.len() => {
                    let (completed, cause) = (completed + 1, error.to_string());
                    return Err(Error::IncompleteBatch { completed, cause });
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    async fn run_text(&mut self, sql: &str) -> Result<()> {
        self.history.admit(sql, self.is_autocommit())?;
        self.send(&Statement::text(sql)).await.map(drop)
    }

    /// Runs the transaction with which `statements` start, and returns its number of statements.
    async fn run_transaction(&mut self, statements: &[&str], may_repeat: bool) -> Result<usize> {
        let deadline = Instant::now() + self.settings.timeout;
        let mut failures = 0;
        loop {
            let error = match self.attempt_transaction(statements, deadline).await {
                Err(error) if may_repeat && error.is_retryable() => error,
                result => return result,
            };
            // Unlike a reset of the connection, this keeps the batch's pragmas.
            if !self.is_autocommit() && self.run_text("ROLLBACK").await.is_err() {
                return Err(error);
            }
            self.backend.back_off(error, failures, deadline).await?;
            failures += 1;
        }
    }

    async fn attempt_transaction(&mut self, all: &[&str], deadline: Instant) -> Result<usize> {
        self.wait_for_writer_until(deadline).await?;
        for (count, sql) in (1..).zip(all) {
            match self.run_text(sql).await {
                // A batch returns no rows, so only the fact of the commit matters.
                Ok(()) | Err(Error::ResultLost) if self.is_autocommit() => return Ok(count),
                result => result?,
            }
        }
        Ok(all.len())
    }

    /// Makes the next transaction wait for the writer once, which keeps its position in the queue.
    pub(crate) async fn wait_for_writer_until(&mut self, deadline: Instant) -> Result<()> {
        let left = deadline.saturating_duration_since(Instant::now());
        let wait = format!("PRAGMA busy_timeout = {}", left.as_millis() + 1);
        self.send(&Statement::text(wait)).await.map(drop)
    }

    /// Runs a statement. Outside a transaction, it is retried while that is safe.
    pub(crate) async fn send(&mut self, statement: &Statement) -> Result<Output> {
        self.send_with_key(statement, None).await
    }

    async fn send_with_key(
        &mut self,
        statement: &Statement,
        key: Option<IdempotencyKey>,
    ) -> Result<Output> {
        let deadline = Instant::now() + self.settings.timeout;
        if !self.is_autocommit() {
            return self.attempt(statement, self.settings.level, deadline).await;
        }
        // Any other statement may write, so it must not be compiled with a stale schema.
        let (level, stage) = match self.settings.level {
            level if only_reads(&statement.sql) => (level, Stage::Joined),
            _ => (ReadLevel::Linearizable, Stage::CaughtUp),
        };
        self.backend.wait_for(stage, deadline).await?;
        let mut failures = 0;
        loop {
            self.connection.options_mut().write_key = match stage {
                Stage::CaughtUp => key.clone().or_else(|| self.backend.write_key()),
                _ => None,
            };
            match self.attempt(statement, level, deadline).await {
                Ok(output) => return Ok(output),
                Err(error) => self.backend.back_off(error, failures, deadline).await?,
            }
            failures += 1;
        }
    }

    async fn attempt(
        &mut self,
        statement: &Statement,
        level: ReadLevel,
        deadline: Instant,
    ) -> Result<Output> {
        let left = deadline.saturating_duration_since(Instant::now());
        let may_commit = match self.is_autocommit() {
            true => restrictions::kind(&statement.sql) != StatementKind::Begin,
            false => sqlrep_connection::may_commit(&statement.sql),
        };
        let options = self.connection.options_mut();
        options.level = Some(level);
        options.wait_max = Some(left);
        options.bound.wait_max = Some(left);
        self.connection.start_request(true);
        let result = Box::pin(self.connection.run(statement.clone(), Rows::Keep)).await;
        // A statement that fails can still have written, as with `OR FAIL`.
        let seen = match &result {
            Err(ConnectionError::Write(WriteError::ReplyNotKept { at })) => Some(at.index),
            _ => self.connection.observed_index(),
        };
        if seen > *self.backend.written.borrow() {
            self.backend
                .written
                .send_modify(|newest| *newest = seen.max(*newest));
        }
        result.map_err(|error| match Error::from_connection(error) {
            // The transaction is never committed after this error, so the outcome is known.
            Error::UnknownOutcome(_) if !(may_commit && self.is_autocommit()) => {
                Error::Unavailable("the connection to the leader was lost".to_owned())
            }
            error => error,
        })
    }

    pub(crate) async fn roll_back(&mut self) {
        self.connection.reset().await;
    }

    /// Fails if a TEMP object remains. Later calls would miss its triggers, or use a table of the
    /// same name instead.
    pub(crate) async fn check_temp_objects(&mut self) -> Result<()> {
        if !self.history.made_temp_object {
            return Ok(());
        }
        let objects = "SELECT 1 FROM sqlite_temp_master WHERE name NOT GLOB 'sqlite_*'";
        match self.send(&Statement::text(objects)).await?.rows.is_empty() {
            true => Ok(()),
            false => Err(restrictions::temp_object_error()),
        }
    }
}

/// The statement that begins a read-only transaction.
pub(crate) const BEGIN_READ: &str = "BEGIN READONLY";

fn only_reads(sql: &str) -> bool {
    sql == BEGIN_READ || is_select(sql)
}

#[cfg(test)]
mod tests;
