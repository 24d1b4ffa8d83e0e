//! Execution of a single statement. Outside a transaction, each statement is its own database
//! request.

use crate::HranaError;
use crate::classify::{Change, Kind, single_statement};
use crate::parameters;
use crate::request::Stmt;
use crate::result::{Column, StatementOutput};
use crate::stream::Stream;
use sqlrep_service::WriteOptions;
use sqlrep_sql::{Begin, Outcome, Request, Rows, Shape, Statement, Value, tokens};

/// Query that is appended to an INSERT with RETURNING, because a result with rows has no rowid
/// field.
const ROWID: &str = "SELECT last_insert_rowid()";

/// `SQLITE_ERROR`, the generic result code.
pub(super) const ERROR: i32 = 1;

/// The statements to send to the database: the client's statements plus auxiliary ones.
#[derive(Debug, Default)]
pub(super) struct OutgoingStatements {
    pub(super) statements: Vec<Statement>,
    /// Whether the first statement is an added `PRAGMA foreign_keys`.
    has_pragma: bool,
}

impl OutgoingStatements {
    /// Starts a list, with a pragma that applies the `foreign_keys` override if there is one.
    pub(super) fn new(foreign_keys: Option<bool>) -> Self {
        let pragma = foreign_keys.map(foreign_keys_pragma);
        Self {
            has_pragma: pragma.is_some(),
            statements: pragma.into_iter().collect(),
        }
    }

    pub(super) fn add(&mut self, kind: &Kind, statement: Statement) {
        self.statements.push(statement);
        if needs_rowid_query(kind) {
            self.statements.push(Statement::text(ROWID));
        }
    }

    /// Removes the outcome of the added pragma. If that outcome is an error, the whole request was
    /// rejected, and the error is attributed to the client's first statement.
    pub(super) fn strip(&self, outcomes: Vec<Outcome>) -> std::vec::IntoIter<Outcome> {
        let mut outcomes = outcomes.into_iter();
        if self.has_pragma && !matches!(outcomes.as_slice().first(), Some(Outcome::Failed(_))) {
            outcomes.next();
        }
        outcomes
    }
}

/// Returns the statement that enables or disables foreign keys.
pub(super) fn foreign_keys_pragma(on: bool) -> Statement {
    Statement::text(format!(
        "PRAGMA foreign_keys={}",
        if on { "ON" } else { "OFF" }
    ))
}

const fn needs_rowid_query(kind: &Kind) -> bool {
    matches!(
        kind,
        Kind::Change(Change {
            inserts: true,
            returns: true
        })
    )
}

/// Consumes the outcomes that belong to one statement and converts them to its result.
pub(super) fn take_result(
    kind: &Kind,
    outcomes: &mut impl Iterator<Item = Outcome>,
) -> Result<StatementOutput, HranaError> {
    let change = match kind {
        Kind::Change(change) => Some(*change),
        _ => None,
    };
    let mut output = match outcomes.next() {
        None => StatementOutput::default(),
        Some(Outcome::Failed(error)) => return Err(error.into()),
        Some(Outcome::Rows(rows)) => {
            let mut output = StatementOutput::from_rows(rows);
            if change.is_some() {
                // RETURNING yields one row per changed row.
                output.affected = output.rows.len() as u64;
            }
            output
        }
        Some(Outcome::Written(written)) => StatementOutput {
            affected: change.map_or(0, |_| written.rows_affected),
            rowid: change
                .filter(|change| change.inserts)
                .map(|_| written.last_insert_id),
            took: written.took,
            ..StatementOutput::default()
        },
    };
    if needs_rowid_query(kind) {
        match outcomes.next() {
            Some(Outcome::Failed(error)) => return Err(error.into()),
            Some(Outcome::Rows(rows)) => output.rowid = rowid(&rows),
            Some(Outcome::Written(_)) | None => {}
        }
    }
    Ok(output)
}

/// Like [`take_result`], for a statement that was sent on its own. The statement has taken effect
/// even if the query for its rowid fails, so that failure only omits the rowid.
pub(super) fn take_single_result(
    kind: &Kind,
    outcomes: impl Iterator<Item = Outcome>,
) -> Result<StatementOutput, HranaError> {
    let counts =
        |(index, outcome): &(usize, Outcome)| *index == 0 || !matches!(outcome, Outcome::Failed(_));
    take_result(
        kind,
        &mut outcomes
            .enumerate()
            .filter(counts)
            .map(|(_, outcome)| outcome),
    )
}

fn rowid(rows: &Rows) -> Option<i64> {
    match rows.values.first()?.first()? {
        // Nothing was inserted.
        Value::Integer(0) => None,
        Value::Integer(rowid) => Some(*rowid),
        _ => None,
    }
}

impl Stream<'_> {
    /// Runs one statement.
    ///
    /// # Errors
    ///
    /// [`HranaError::Protocol`] closes the stream. All other errors are returned to the client as
    /// the statement's result.
    pub(crate) async fn execute(&mut self, stmt: Stmt) -> Result<StatementOutput, HranaError> {
        let result = self.execute_current(stmt).await;
        self.advance(1);
        result
    }

    async fn execute_current(&mut self, mut stmt: Stmt) -> Result<StatementOutput, HranaError> {
        let sql = self.text(stmt.sql.take(), stmt.sql_id)?;
        self.observe_client_index(stmt.replication_index);
        single_statement(&sql)?;
        let kind = Kind::of(&sql);
        parameters::check(&sql, &stmt)?;
        let parameters = parameters::take(&mut stmt);
        let output = self.run(&kind, Statement { sql, parameters }).await?;
        self.limit_rows(output, stmt.want_rows)
    }

    /// Drops the rows if the client doesn't want them, and charges the remaining rows to the
    /// response's size limit.
    pub(super) fn limit_rows(
        &mut self,
        mut output: StatementOutput,
        want_rows: Option<bool>,
    ) -> Result<StatementOutput, HranaError> {
        if want_rows == Some(false) {
            output.rows = Vec::new();
        }
        let left = self.row_budget.checked_sub(output.bytes());
        self.row_budget = left.ok_or_else(|| {
            let limit = self.hrana.limits.rows_bytes_max;
            let text = format!(
                "the statement was executed, but its rows exceed the response limit of {limit} \
                 bytes; request fewer rows"
            );
            HranaError::request("RESPONSE_TOO_LARGE", text)
        })?;
        Ok(output)
    }

    pub(crate) async fn run(
        &mut self,
        kind: &Kind,
        statement: Statement,
    ) -> Result<StatementOutput, HranaError> {
        if self.begin_failed {
            // The statements that were sent with the BEGIN must not run in autocommit mode.
            self.begin_failed = !kind.is_control();
            self.state.undone = true;
            if !matches!(kind, Kind::Begin(_) | Kind::Rollback) {
                let text = "not executed: the transaction failed to begin";
                return Err(HranaError::request("TRANSACTION_CLOSED", text));
            }
        }
        if *kind == Kind::Rollback {
            return self.roll_back().await.map(|()| StatementOutput::default());
        }
        self.state.undone = false;
        if *kind == Kind::ForeignKeys(None)
            && let Some(on) = self.state.foreign_keys
        {
            return Ok(foreign_keys_result(on));
        }
        match kind {
            Kind::Begin(begin) => {
                self.begin(*begin, false).await?;
                return Ok(StatementOutput::default());
            }
            Kind::Commit => return self.commit().await,
            _ if self.state.transaction.is_some() => {}
            Kind::Savepoint(_) => self.begin(Begin::Deferred, true).await?,
            Kind::Release(name) | Kind::RollbackTo(name) => {
                return Err(HranaError::sqlite(
                    ERROR,
                    &format!("no such savepoint: {name}"),
                ));
            }
            Kind::ForeignKeys(Some(on)) => {
                self.set_foreign_keys(*on);
                return Ok(StatementOutput::default());
            }
            _ if self.needs_temporary(kind, &statement.sql) => {
                return self.run_in_implicit_transaction(kind, statement).await;
            }
            _ => return self.run_autocommit(kind, statement).await,
        }
        self.run_in_transaction(kind, statement).await
    }

    /// Sets `foreign_keys` for this stream. No override is stored if the value matches the
    /// cluster's setting.
    pub(crate) fn set_foreign_keys(&mut self, on: bool) {
        let settings = self.hrana.admin.status().settings;
        let enforces = settings.get("foreign_keys").map(|value| value == "true");
        self.state.foreign_keys = Some(on).filter(|_| enforces != Some(on));
    }

    /// Runs a statement in autocommit mode, as its own database request.
    pub(super) async fn run_autocommit(
        &mut self,
        kind: &Kind,
        statement: Statement,
    ) -> Result<StatementOutput, HranaError> {
        let mut request = Request {
            statements: vec![statement],
            shape: Shape::Request,
            ..Request::default()
        };
        if self
            .reads(kind.only_reads(), matches!(kind, Kind::Change(_)), &request)
            .await
        {
            let response = self
                .hrana
                .database
                .query(request, self.query_options())
                .await?;
            return take_result(kind, &mut response.reply.outcomes.into_iter());
        }
        let foreign_keys = self.state.foreign_keys.filter(|_| *kind != Kind::Vacuum);
        let mut outgoing = OutgoingStatements::new(foreign_keys);
        for statement in std::mem::take(&mut request.statements) {
            outgoing.add(kind, statement);
        }
        request.statements = std::mem::take(&mut outgoing.statements);
        let response = self
            .hrana
            .database
            .execute(request, self.write_options())
            .await?;
        let at = self.observe_entry(response.entry);
        let output = take_single_result(kind, outgoing.strip(response.reply.outcomes))?;
        Ok(StatementOutput { at, ..output })
    }

    /// Returns whether a request takes the read path. A read-only client's requests always take
    /// that path, which rejects any write.
    pub(super) async fn reads(&self, is_read: bool, is_write: bool, request: &Request) -> bool {
        let writes = self.rights.write;
        // A retried schema change may no longer compile, but must still be looked up by its key.
        let is_write = is_write
            || (self.repeatable.is_some() && request.statements.iter().any(changes_schema));
        !writes || is_read || (!is_write && self.hrana.database.is_read_only(request).await)
    }

    pub(super) fn write_options(&self) -> WriteOptions {
        WriteOptions {
            wait_max: None,
            key: self.key(),
        }
    }
}

fn changes_schema(statement: &Statement) -> bool {
    let first = tokens(&statement.sql).find(|token| *token != ";");
    let is_first = |verb: &&str| first.is_some_and(|first| first.eq_ignore_ascii_case(verb));
    ["CREATE", "DROP", "ALTER"].iter().any(is_first)
}

/// Returns the result of `PRAGMA foreign_keys` for a stream that overrides the setting.
fn foreign_keys_result(on: bool) -> StatementOutput {
    StatementOutput {
        columns: vec![Column {
            name: "foreign_keys".to_owned(),
            declared: None,
        }],
        rows: vec![vec![Value::Integer(on.into())]],
        ..StatementOutput::default()
    }
}
