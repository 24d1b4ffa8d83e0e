//! Builds the requests that are sent to the cluster, and converts their outcomes to results. A
//! request contains the client's statements and auxiliary ones, whose outcomes the client never
//! sees.

use crate::classify::{Change, Kind, drops_table};
use crate::output::Output;
use crate::pragmas::Setting;
use crate::{ConnectionError, State};
use sqlrep_sql::{Outcome, Request, Rows, Shape, Statement, Value};

/// Query that is appended to an INSERT with RETURNING, because a result with rows has no rowid
/// field.
const ROWID: &str = "SELECT last_insert_rowid()";

/// The statements of one request to the cluster.
#[derive(Debug)]
pub(crate) struct Outgoing {
    statements: Vec<Statement>,
    /// Number of auxiliary statements before the client's first statement.
    leading: usize,
}

/// Returns a request in which every statement with result columns returns rows.
pub(crate) fn request(statements: Vec<Statement>) -> Request {
    Request {
        statements,
        shape: Shape::Request,
        ..Request::default()
    }
}

impl Outgoing {
    /// Starts a request with auxiliary statements.
    pub(crate) const fn new(leading: Vec<Statement>) -> Self {
        Self {
            leading: leading.len(),
            statements: leading,
        }
    }

    /// Adds one of the client's statements.
    pub(crate) fn add(&mut self, state: &State, kind: &Kind, statement: Statement) {
        self.statements.push(match kind {
            // Outside a transaction, the connection executes this pragma itself.
            Kind::Setting(Setting::ForeignKeys(Some(on))) => {
                Statement::foreign_keys_in_transaction(*on)
            }
            Kind::Other if state.drop_keeps_rows && drops_table(&statement.sql) => {
                statement.with_unenforced_drop()
            }
            _ => statement,
        });
        if needs_rowid_query(kind) {
            self.statements.push(Statement::text(ROWID));
        }
    }

    pub(crate) fn take_statements(&mut self) -> Vec<Statement> {
        std::mem::take(&mut self.statements)
    }

    /// Returns whether the request was rejected before its leading statements ran.
    pub(crate) fn is_rejected(&self, outcomes: &[Outcome]) -> bool {
        self.leading > 0 && matches!(outcomes, [Outcome::Failed(_)])
    }

    /// Removes the outcomes of the leading statements. If one of them is an error, the whole
    /// request was rejected, and the error is attributed to the client's first statement.
    pub(crate) fn strip(&self, outcomes: Vec<Outcome>) -> std::vec::IntoIter<Outcome> {
        let mut outcomes = outcomes.into_iter();
        for _ in 0..self.leading {
            if let Some(Outcome::Failed(_)) = outcomes.as_slice().first() {
                break;
            }
            outcomes.next();
        }
        outcomes
    }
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
pub(crate) fn take_result(
    kind: &Kind,
    outcomes: &mut impl Iterator<Item = Outcome>,
) -> Result<Output, ConnectionError> {
    let change = match kind {
        Kind::Change(change) => Some(*change),
        _ => None,
    };
    let mut output = match outcomes.next() {
        None => Output::default(),
        Some(Outcome::Failed(error)) => return Err(error.into()),
        Some(Outcome::Rows(rows)) => {
            let mut output = Output::from_rows(rows);
            if change.is_some() {
                // RETURNING yields one row per changed row.
                output.affected = output.rows.len() as u64;
            }
            output
        }
        Some(Outcome::Written(written)) => Output {
            affected: change.map_or(0, |_| written.rows_affected),
            rowid: change
                .filter(|change| change.inserts)
                .map(|_| written.last_insert_id),
            took: written.took,
            ..Output::default()
        },
    };
    output.changes_rows = change.is_some();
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
pub(crate) fn take_single_result(
    kind: &Kind,
    outcomes: impl Iterator<Item = Outcome>,
) -> Result<Output, ConnectionError> {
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
        // The connection has not inserted a row yet.
        Value::Integer(0) => None,
        Value::Integer(rowid) => Some(*rowid),
        _ => None,
    }
}
