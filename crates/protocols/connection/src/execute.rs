//! Execution of statements and scripts. Outside a transaction, each statement is its own request to
//! the cluster.

use crate::classify::{Begin, Kind, changes_schema, is, is_stored_pragma, single_statement};
use crate::outgoing::{Outgoing, request, take_result, take_single_result};
use crate::output::{Output, Rows};
use crate::transaction::no_such_savepoint;
use crate::{Connection, ConnectionError};
use sqlrep_core::WriteError;
use sqlrep_lexer::{statements, tokens};
use sqlrep_service::{End, Response, SessionError, WriteOptions};
use sqlrep_sql::{Request, Statement};
use std::time::Duration;

/// Time that a write has to commit after it has waited for `PRAGMA busy_timeout`.
const COMMIT_WAIT_MAX: Duration = Duration::from_secs(30);

impl Connection<'_> {
    /// Runs one statement.
    ///
    /// # Errors
    ///
    /// Returns the statement's error.
    pub async fn run(
        &mut self,
        statement: Statement,
        rows: Rows,
    ) -> Result<Output, ConnectionError> {
        let result = self.run_counted(statement).await;
        self.skip(1);
        self.limit_rows(result?, rows)
    }

    /// Runs the statements in `sql` one at a time, and discards their rows.
    ///
    /// # Errors
    ///
    /// Stops at the first statement that fails, and returns its error.
    pub async fn run_script(&mut self, sql: &str) -> Result<(), ConnectionError> {
        let mut statements = statements(sql);
        while let Some(statement) = statements.next() {
            match self.run(Statement::text(statement), Rows::Discard).await {
                Ok(_) => {}
                // An earlier attempt ran the statement, and a script needs no results.
                Err(ConnectionError::Session(SessionError::Ended(End::Committed(_))))
                    if self.repeats_commit() => {}
                Err(error) => {
                    self.skip(statements.count());
                    return Err(error);
                }
            }
        }
        Ok(())
    }

    /// Drops the rows if the client doesn't want them, and charges the remaining rows to the
    /// request's size limit.
    pub(crate) fn limit_rows(
        &mut self,
        mut output: Output,
        rows: Rows,
    ) -> Result<Output, ConnectionError> {
        if rows == Rows::Discard {
            output.rows = Vec::new();
        }
        let limit = self.connector.limits.rows_bytes_max;
        let total = self.row_bytes.saturating_add(output.bytes());
        if total > limit {
            return Err(ConnectionError::RowsTooLarge { limit });
        }
        self.row_bytes = total;
        Ok(output)
    }

    /// Runs a statement. As in SQLite, a valid change that can't get the writer resets `changes()`.
    async fn run_counted(&mut self, statement: Statement) -> Result<Output, ConnectionError> {
        let kind = Kind::of(single_statement(&statement.sql)?);
        let change = matches!(kind, Kind::Change(_)).then(|| statement.sql.clone());
        let result = self.dispatch(kind, statement).await;
        if let (Some(sql), Err(error)) = (change, &result)
            && (error.is_locked() || *error == ConnectionError::read_only())
            && Box::pin(self.describe(&sql)).await.is_ok()
        {
            self.state.counters.0.changes = Some(0);
        }
        result
    }

    async fn dispatch(
        &mut self,
        kind: Kind,
        statement: Statement,
    ) -> Result<Output, ConnectionError> {
        if self.begin_failed {
            // The statements that were sent with the BEGIN must not run in autocommit mode.
            self.begin_failed = !kind.is_control();
            self.state.undone = true;
            if !matches!(kind, Kind::Begin(_) | Kind::Rollback) {
                return Err(ConnectionError::BeginFailed);
            }
        }
        if kind == Kind::Rollback {
            return self.roll_back().await.map(|()| Output::default());
        }
        self.check_temp_tables()?;
        self.check_pragma_functions(&statement.sql)?;
        self.state.undone = false;
        if let Kind::Setting(setting) = kind
            && let Some(output) = self.apply_setting(setting)
        {
            return Ok(output);
        }
        if self.state.pragmas.query_only && self.writes(&kind, &statement).await {
            // In SQLite, the statement has begun and ended a transaction.
            self.state.pragmas.defer_foreign_keys &= !self.is_autocommit();
            return Err(ConnectionError::read_only());
        }
        match &kind {
            Kind::Begin(begin) => {
                return self.begin(*begin, false).await.map(|()| Output::default());
            }
            Kind::Commit => return self.commit().await,
            Kind::Savepoint(_) if self.is_autocommit() => self.begin(Begin::Deferred, true).await?,
            Kind::Release(name) | Kind::RollbackTo(name) if self.is_autocommit() => {
                return Err(no_such_savepoint(name));
            }
            _ if self.is_autocommit() => {
                let ends_deferral = self.state.pragmas.defer_foreign_keys
                    && accesses_database(&kind, &statement.sql);
                let result = self.run_outside_transaction(&kind, statement).await;
                self.state.pragmas.defer_foreign_keys &= !ends_deferral;
                return result;
            }
            _ if self.state.is_deferred() && is_connection_pragma(&kind, &statement.sql) => {
                return self.run_autocommit(&kind, statement).await;
            }
            _ => {}
        }
        self.run_in_transaction(&kind, statement, true).await
    }

    /// Runs a statement that isn't part of the client's transaction.
    pub(crate) async fn run_outside_transaction(
        &mut self,
        kind: &Kind,
        statement: Statement,
    ) -> Result<Output, ConnectionError> {
        match self.uses_temp_tables(kind, &statement.sql) {
            true => Box::pin(self.run_in_implicit_transaction(kind, statement)).await,
            false => self.run_autocommit(kind, statement).await,
        }
    }

    /// Runs a statement as its own request to the cluster.
    pub(crate) async fn run_autocommit(
        &mut self,
        kind: &Kind,
        statement: Statement,
    ) -> Result<Output, ConnectionError> {
        // The cluster ignores or rejects such a pragma, and needs no writer for either.
        let sets_option = is_connection_pragma(kind, &statement.sql);
        let plain = request(vec![statement]);
        if sets_option || self.reads(std::slice::from_ref(kind), &plain).await {
            let response = self.query(plain.clone()).await?;
            if !(response.reply.needs_writer() && self.accepts_writes()) {
                return take_result(kind, &mut response.reply.outcomes.into_iter());
            }
        }
        let mut outgoing = Outgoing::new(match kind {
            // VACUUM must be the only statement of its request.
            Kind::Vacuum => Vec::new(),
            _ => self.leading_pragmas(!matches!(kind, Kind::Pragma { .. })),
        });
        for statement in plain.statements {
            outgoing.add(&self.state, kind, statement);
        }
        let request = request(outgoing.take_statements());
        let response = match kind {
            Kind::Vacuum => self.write(request).await?,
            _ => self.write_counted(request).await?,
        };
        let at = self.observe_entry(response.entry);
        let output = take_single_result(kind, outgoing.strip(response.reply.outcomes))?;
        Ok(Output { at, ..output })
    }

    /// Returns whether the user's permissions and the connection's pragmas allow writes.
    pub(crate) const fn accepts_writes(&self) -> bool {
        self.may_write && !self.state.pragmas.query_only
    }

    /// Returns whether a request, whose statements have these `kinds`, takes the read path. A
    /// read-only client's requests always take that path, which rejects any write.
    pub(crate) async fn reads(&self, kinds: &[Kind], request: &Request) -> bool {
        let only_reads = |kind: &Kind| match kind {
            Kind::Setting(setting) => setting.column().is_some(),
            kind => kind.only_reads(),
        };
        if !self.may_write || kinds.iter().all(only_reads) {
            return true;
        }
        let writes = |kind: &Kind| matches!(kind, Kind::Change(_) | Kind::Setting(_));
        // A retried schema change may no longer compile, but must still be looked up by its key.
        let mut texts = request.statements.iter().map(|statement| &*statement.sql);
        let is_write =
            kinds.iter().any(writes) || (self.deduplication.is_some() && texts.any(changes_schema));
        !is_write && self.connector.database.is_read_only(request).await
    }

    /// Returns whether a statement writes. The result must not depend on this node's schema, which
    /// lacks the changes of the open transaction and the TEMP tables.
    pub(crate) async fn writes(&self, kind: &Kind, statement: &Statement) -> bool {
        match kind {
            Kind::Change(_) | Kind::Vacuum | Kind::Begin(Begin::Immediate) => true,
            Kind::Pragma { .. } if is_connection_pragma(kind, &statement.sql) => false,
            Kind::Other if changes_schema(&statement.sql) => true,
            Kind::Other | Kind::Pragma { .. } => {
                let request = request(vec![statement.clone()]);
                !self.connector.database.is_read_only(&request).await
            }
            _ => false,
        }
    }

    /// Executes a write request under the current statement's idempotency key.
    pub(crate) async fn write(&self, request: Request) -> Result<Response, ConnectionError> {
        let is_set = self.state.pragmas.busy_timeout.is_some();
        let default = is_set.then(|| self.busy_timeout() + COMMIT_WAIT_MAX);
        let options = WriteOptions {
            wait_max: self.options.wait_max.or(default),
            key: self.key(),
            run_max: self.options.run_max,
            caller: self.options.caller.clone(),
        };
        let written = self.connector.database.execute(request, options).await;
        written.map_err(|error| match error {
            WriteError::KeyExpired if self.deduplication.is_some() => ConnectionError::StateExpired,
            error => error.into(),
        })
    }
}

/// Returns whether a statement is a pragma that involves only the connection, and therefore doesn't
/// start a deferred transaction.
fn is_connection_pragma(kind: &Kind, sql: &str) -> bool {
    match kind {
        Kind::Setting(_) => true,
        Kind::Pragma { sets: true } => !is_stored_pragma(sql) && !takes_object_name(sql),
        _ => false,
    }
}

/// Returns whether the value of a pragma is the name of a table or index, as in `table_info = t`.
fn takes_object_name(sql: &str) -> bool {
    let mut names = tokens(sql).take_while(|token| *token != "=");
    let ends = ["_info", "_xinfo", "_list", "_check"];
    names.any(|name| {
        ends.iter()
            .any(|end| name.to_ascii_lowercase().ends_with(end))
    })
}

/// Returns whether SQLite would start a transaction for a statement in autocommit mode.
fn accesses_database(kind: &Kind, sql: &str) -> bool {
    match kind {
        Kind::Select => tokens(sql).any(|token| is(token, "FROM")),
        Kind::Explain => false,
        Kind::Pragma { .. } => is_stored_pragma(sql) || takes_object_name(sql),
        kind => !is_connection_pragma(kind, sql),
    }
}
