//! Scripts for several connections, the results of their steps, and the interface of a connection.

use rusqlite::types::Value;
use std::fmt;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Protocol {
    Http,
    WebSocket,
    Dqlite,
    Shell,
}

impl Protocol {
    pub(super) const ALL: [Self; 4] = [Self::Http, Self::WebSocket, Self::Dqlite, Self::Shell];

    pub(super) fn is_hrana(self) -> bool {
        matches!(self, Self::Http | Self::WebSocket)
    }
}

#[derive(Clone, Debug)]
pub(super) struct Script {
    /// The protocol of each connection.
    pub(super) protocols: Vec<Protocol>,
    pub(super) steps: Vec<Step>,
}

#[derive(Clone, Debug)]
pub(super) struct Step {
    pub(super) connection: usize,
    pub(super) action: Action,
}

#[derive(Clone, Debug)]
pub(super) enum Action {
    Execute(Statement),
    /// Statements that are sent as one text. They run until the first error, and return no rows.
    Sequence(Vec<Statement>),
    /// A Hrana batch.
    Batch(Vec<(Condition, Statement)>),
    /// Closes the connection and opens a new one.
    Reconnect,
}

/// The condition under which a statement of a batch runs. The numbers are positions in the batch.
#[derive(Clone, Copy, Debug)]
pub(super) enum Condition {
    Always,
    Succeeded(usize),
    NotSucceeded(usize),
}

#[derive(Clone, Debug)]
pub(super) struct Statement {
    pub(super) sql: String,
    pub(super) arguments: Vec<Value>,
}

impl Statement {
    pub(super) fn new(sql: impl Into<String>) -> Self {
        Self {
            sql: sql.into(),
            arguments: Vec::new(),
        }
    }

    pub(super) fn starts_with(&self, prefixes: &[&str]) -> bool {
        prefixes.iter().any(|prefix| self.sql.starts_with(prefix))
    }

    pub(super) fn is_insert(&self) -> bool {
        self.starts_with(&["INSERT", "REPLACE"])
    }

    pub(super) fn changes_rows(&self) -> bool {
        self.is_insert() || self.starts_with(&["UPDATE", "DELETE"])
    }

    pub(super) fn returns_rows(&self) -> bool {
        let reads_pragma = self.starts_with(&["PRAGMA"]) && !self.sql.contains('=');
        reads_pragma
            || self.starts_with(&["SELECT", "PRAGMA busy_timeout"])
            || self.sql.contains(" RETURNING ")
    }

    /// Returns whether the statement may need the write lock.
    pub(super) fn may_write(&self) -> bool {
        self.changes_rows()
            || self.starts_with(&["CREATE", "DROP", "ALTER", "PRAGMA user_version ="])
            || self.starts_with(&["BEGIN IMMEDIATE", "BEGIN EXCLUSIVE"])
    }

    pub(super) fn controls_transaction(&self) -> bool {
        self.starts_with(&["BEGIN", "COMMIT", "END", "ROLLBACK", "SAVEPOINT", "RELEASE"])
    }
}

/// Returns the text of an [`Action::Sequence`].
pub(super) fn join(statements: &[Statement]) -> String {
    let texts: Vec<&str> = statements.iter().map(|one| one.sql.as_str()).collect();
    texts.join("; ")
}

/// The result of a successful statement. A field is `None` if the protocol doesn't report it.
#[derive(Clone, Debug, Default)]
pub(super) struct Output {
    pub(super) columns: Option<Vec<String>>,
    pub(super) rows: Vec<Vec<Value>>,
    pub(super) changes: Option<u64>,
    pub(super) rowid: Option<i64>,
}

#[derive(Clone, Debug)]
pub(super) struct Failure {
    /// SQLite's extended result code, if the protocol reports it.
    pub(super) code: Option<i64>,
    pub(super) message: String,
}

impl Failure {
    pub(super) fn is_busy(&self) -> bool {
        self.message.starts_with("database is locked")
            && self.code.is_none_or(|code| code & 0xff == 5)
    }
}

pub(super) type Outcome = Result<Output, Failure>;

/// A connection to the cluster.
pub(super) trait Connection {
    fn execute(&mut self, statement: &Statement) -> Outcome;

    fn sequence(&mut self, sql: &str) -> Result<(), Failure>;

    /// Returns the outcome of each statement, or `None` for a statement that was skipped.
    fn batch(&mut self, _statements: &[(Condition, Statement)]) -> Vec<Option<Outcome>> {
        unreachable!("batches are generated only for Hrana")
    }

    /// Returns whether no transaction is open, if the protocol reports that.
    fn is_autocommit(&mut self) -> Option<bool>;

    /// Closes the connection, which rolls back its transaction.
    fn close(&mut self);
}

impl fmt::Display for Statement {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.arguments.is_empty() {
            true => write!(out, "{}", self.sql),
            false => write!(out, "{} with {:?}", self.sql, self.arguments),
        }
    }
}

impl fmt::Display for Action {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Execute(statement) => write!(out, "{statement}"),
            Self::Sequence(statements) => write!(out, "sequence: {}", join(statements)),
            Self::Batch(statements) => {
                write!(out, "batch:")?;
                let mut all = statements.iter().enumerate();
                all.try_for_each(|(at, (when, one))| write!(out, "\n      {at}. {when:?}: {one}"))
            }
            Self::Reconnect => write!(out, "reconnect"),
        }
    }
}
