//! Execution of a single statement. Outside a transaction, each statement is its own database
//! request.

use crate::HranaError;
use crate::classify::{Change, Kind, only};
use crate::parameters;
use crate::request::Stmt;
use crate::result::{Column, Done};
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
pub(super) struct Sending {
    pub(super) statements: Vec<Statement>,
    /// Whether the first statement is an added `PRAGMA foreign_keys`.
    switched: bool,
}

impl Sending {
    /// Starts a list, with a pragma that applies the `foreign_keys` override if there is one.
    pub(super) fn new(foreign_keys: Option<bool>) -> Self {
        let switch = foreign_keys.map(switch);
        Self {
            switched: switch.is_some(),
            statements: switch.into_iter().collect(),
        }
    }

    pub(super) fn add(&mut self, kind: &Kind, statement: Statement) {
        self.statements.push(statement);
        if asks_rowid(kind) {
            self.statements.push(Statement::text(ROWID));
        }
    }

    /// Removes the outcome of the added pragma. If that outcome is an error, the whole request was
    /// rejected, and the error is attributed to the client's first statement.
    pub(super) fn strip(&self, outcomes: Vec<Outcome>) -> std::vec::IntoIter<Outcome> {
        let mut outcomes = outcomes.into_iter();
        if self.switched && !matches!(outcomes.as_slice().first(), Some(Outcome::Failed(_))) {
            outcomes.next();
        }
        outcomes
    }
}

/// Returns the statement that enables or disables foreign keys.
pub(super) fn switch(on: bool) -> Statement {
    Statement::text(format!(
        "PRAGMA foreign_keys={}",
        if on { "ON" } else { "OFF" }
    ))
}

const fn asks_rowid(kind: &Kind) -> bool {
    matches!(
        kind,
        Kind::Change(Change {
            inserts: true,
            returns: true
        })
    )
}

/// Consumes the outcomes that belong to one statement and converts them to its result.
pub(super) fn done(
    kind: &Kind,
    outcomes: &mut impl Iterator<Item = Outcome>,
) -> Result<Done, HranaError> {
    let change = match kind {
        Kind::Change(change) => Some(*change),
        _ => None,
    };
    let mut done = match outcomes.next() {
        None => Done::default(),
        Some(Outcome::Failed(error)) => return Err(error.into()),
        Some(Outcome::Rows(rows)) => {
            let mut done = Done::of_rows(rows);
            if change.is_some() {
                // RETURNING yields one row per changed row.
                done.affected = done.rows.len() as u64;
            }
            done
        }
        Some(Outcome::Written(written)) => Done {
            affected: change.map_or(0, |_| written.rows_affected),
            rowid: change
                .filter(|change| change.inserts)
                .map(|_| written.last_insert_id),
            took: written.took,
            ..Done::default()
        },
    };
    if asks_rowid(kind) {
        match outcomes.next() {
            Some(Outcome::Failed(error)) => return Err(error.into()),
            Some(Outcome::Rows(rows)) => done.rowid = rowid(&rows),
            Some(Outcome::Written(_)) | None => {}
        }
    }
    Ok(done)
}

/// Like [`done`], for a statement that was sent on its own. The statement has taken effect even if
/// the query for its rowid fails, so that failure only omits the rowid.
pub(super) fn done_alone(
    kind: &Kind,
    outcomes: impl Iterator<Item = Outcome>,
) -> Result<Done, HranaError> {
    let counts =
        |(index, outcome): &(usize, Outcome)| *index == 0 || !matches!(outcome, Outcome::Failed(_));
    done(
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
    pub(crate) async fn execute(&mut self, stmt: Stmt) -> Result<Done, HranaError> {
        let result = self.execute_current(stmt).await;
        self.advance(1);
        result
    }

    async fn execute_current(&mut self, mut stmt: Stmt) -> Result<Done, HranaError> {
        let sql = self.text(stmt.sql.take(), stmt.sql_id)?;
        self.told(stmt.replication_index);
        only(&sql)?;
        let kind = Kind::of(&sql);
        parameters::check(&sql, &stmt)?;
        let parameters = parameters::take(&mut stmt);
        let done = self.run(&kind, Statement { sql, parameters }).await?;
        self.fitting(done, stmt.want_rows)
    }

    /// Drops the rows if the client doesn't want them, and charges the remaining rows to the
    /// response's size limit.
    pub(super) fn fitting(
        &mut self,
        mut done: Done,
        want_rows: Option<bool>,
    ) -> Result<Done, HranaError> {
        if want_rows == Some(false) {
            done.rows = Vec::new();
        }
        let left = self.room.checked_sub(done.bytes());
        self.room = left.ok_or_else(|| {
            let most = self.hrana.limits.rows_bytes_max;
            let text = format!(
                "the statement was executed, but its rows exceed the response limit of {most} \
                 bytes; request fewer rows"
            );
            HranaError::request("RESPONSE_TOO_LARGE", text)
        })?;
        Ok(done)
    }

    pub(crate) async fn run(
        &mut self,
        kind: &Kind,
        statement: Statement,
    ) -> Result<Done, HranaError> {
        if self.begin_failed {
            // The statements that were sent with the BEGIN must not run in autocommit mode.
            self.begin_failed = !kind.is_control();
            self.rest.undone = true;
            if !matches!(kind, Kind::Begin(_) | Kind::Rollback) {
                let text = "not executed: the transaction failed to begin";
                return Err(HranaError::request("TRANSACTION_CLOSED", text));
            }
        }
        if *kind == Kind::Rollback {
            return self.roll_back().await.map(|()| Done::default());
        }
        self.rest.undone = false;
        if *kind == Kind::ForeignKeys(None)
            && let Some(on) = self.rest.foreign_keys
        {
            return Ok(answered(on));
        }
        match kind {
            Kind::Begin(begin) => {
                self.begin(*begin, false).await?;
                return Ok(Done::default());
            }
            Kind::Commit => return self.commit().await,
            _ if self.rest.transaction.is_some() => {}
            Kind::Savepoint(_) => self.begin(Begin::Deferred, true).await?,
            Kind::Release(name) | Kind::RollbackTo(name) => {
                return Err(HranaError::sqlite(
                    ERROR,
                    &format!("no such savepoint: {name}"),
                ));
            }
            Kind::ForeignKeys(Some(on)) => {
                self.set_foreign_keys(*on);
                return Ok(Done::default());
            }
            _ if self.needs_temporary(kind, &statement.sql) => {
                return self.apart(kind, statement).await;
            }
            _ => return self.alone(kind, statement).await,
        }
        self.within(kind, statement).await
    }

    /// Sets `foreign_keys` for this stream. No override is stored if the value matches the
    /// cluster's setting.
    pub(crate) fn set_foreign_keys(&mut self, on: bool) {
        let settings = self.hrana.admin.status().settings;
        let enforces = settings.get("foreign_keys").map(|value| value == "true");
        self.rest.foreign_keys = Some(on).filter(|_| enforces != Some(on));
    }

    /// Runs a statement in autocommit mode, as its own database request.
    pub(super) async fn alone(
        &mut self,
        kind: &Kind,
        statement: Statement,
    ) -> Result<Done, HranaError> {
        let mut request = Request {
            statements: vec![statement],
            shape: Shape::Request,
            ..Request::default()
        };
        if self
            .reads(kind.only_reads(), matches!(kind, Kind::Change(_)), &request)
            .await
        {
            let answer = self
                .hrana
                .database
                .query(request, self.query_options())
                .await?;
            return done(kind, &mut answer.reply.outcomes.into_iter());
        }
        let foreign_keys = self.rest.foreign_keys.filter(|_| *kind != Kind::Vacuum);
        let mut sending = Sending::new(foreign_keys);
        for statement in std::mem::take(&mut request.statements) {
            sending.add(kind, statement);
        }
        request.statements = std::mem::take(&mut sending.statements);
        let answer = self
            .hrana
            .database
            .execute(request, self.write_options())
            .await?;
        let at = self.saw_entry(answer.entry);
        let done = done_alone(kind, sending.strip(answer.reply.outcomes))?;
        Ok(Done { at, ..done })
    }

    /// Returns whether a request takes the read path. All requests of a read-only client do, and
    /// the read path rejects any write among them.
    pub(super) async fn reads(
        &self,
        certainly: bool,
        certainly_not: bool,
        request: &Request,
    ) -> bool {
        let writes = self.rights.write;
        // A retried schema change may no longer compile, but must still be looked up by its key.
        let certainly_not = certainly_not
            || (self.repeatable.is_some() && request.statements.iter().any(changes_schema));
        !writes || certainly || (!certainly_not && self.hrana.database.is_read_only(request).await)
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
fn answered(on: bool) -> Done {
    Done {
        columns: vec![Column {
            name: "foreign_keys".to_owned(),
            declared: None,
        }],
        rows: vec![vec![Value::Integer(on.into())]],
        ..Done::default()
    }
}
