//! Classifies a statement by its leading keywords: transaction control, data change, or read.
//! Whether any other statement writes depends on the schema.

use crate::ConnectionError;
use crate::pragmas::Setting;
use sqlrep_lexer::{Pragma, StatementKind, classify, statements, tokens, unquote};

/// The transaction type that a BEGIN requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Begin {
    Deferred,
    /// IMMEDIATE or EXCLUSIVE, which are equivalent because writers never block readers.
    Immediate,
    Concurrent,
    /// READONLY, a libSQL extension.
    Read,
}

/// The properties of a statement that must be known before it runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Begin(Begin),
    Commit,
    Rollback,
    Savepoint(String),
    Release(String),
    RollbackTo(String),
    /// A pragma that sets or reads the state of the connection.
    Setting(Setting),
    /// INSERT, REPLACE, UPDATE or DELETE.
    Change(Change),
    /// SELECT or VALUES.
    Select,
    Explain,
    /// Any other pragma.
    Pragma {
        sets: bool,
    },
    /// VACUUM, which can't run inside a transaction.
    Vacuum,
    Other,
}

/// A statement that changes rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Change {
    /// Whether the statement inserts rows, and therefore has a `last_insert_rowid`.
    pub(crate) inserts: bool,
    /// Whether the statement has a RETURNING clause.
    pub(crate) returns: bool,
}

/// Returns the only statement in `sql`.
///
/// # Errors
///
/// Fails if `sql` contains no statement or more than one.
pub fn single_statement(sql: &str) -> Result<&str, ConnectionError> {
    // Fast path: without a semicolon there can't be a second statement.
    if !sql.contains(';') && tokens(sql).next().is_some() {
        return Ok(sql);
    }
    let mut all = statements(sql);
    let first = all.next().ok_or(ConnectionError::NoStatement)?;
    match all.next() {
        None => Ok(first),
        Some(_) => Err(ConnectionError::ManyStatements),
    }
}

/// Returns whether `sql` is a ROLLBACK of a whole transaction.
#[must_use]
pub fn is_rollback(sql: &str) -> bool {
    Kind::of(sql) == Kind::Rollback
}

/// Returns whether `sql` contains a statement that can commit a transaction.
#[must_use]
pub fn may_commit(sql: &str) -> bool {
    let commits = |sql| {
        let kind = StatementKind::of(sql);
        matches!(kind, StatementKind::Commit | StatementKind::Release)
    };
    commits(sql) || (sql.contains(';') && statements(sql).any(commits))
}

/// Returns whether `sql` is a CREATE, DROP or ALTER statement.
pub(crate) fn changes_schema(sql: &str) -> bool {
    let first = tokens(sql).find(|token| *token != ";").unwrap_or_default();
    ["CREATE", "DROP", "ALTER"]
        .iter()
        .any(|verb| is(first, verb))
}

/// Returns whether `sql` is a DROP TABLE statement.
pub(crate) fn drops_table(sql: &str) -> bool {
    let mut words = tokens(sql).filter(|token| *token != ";");
    let mut is_next = |word| words.next().is_some_and(|token| is(token, word));
    is_next("DROP") && is_next("TABLE")
}

/// Returns whether a pragma that is given a value writes to the database.
pub(crate) fn is_stored_pragma(sql: &str) -> bool {
    let name = unquote(Pragma::parse(&mut classify(sql).1).name);
    is(&name, "user_version") || is(&name, "application_id") || is(&name, "optimize")
}

pub(crate) fn is(token: &str, word: &str) -> bool {
    token.eq_ignore_ascii_case(word)
}

impl Kind {
    pub(crate) fn of(sql: &str) -> Self {
        let (kind, rest) = classify(sql);
        let mut words = rest.filter(|token| *token != ";");
        match kind {
            StatementKind::Begin => Self::Begin(begin(words)),
            StatementKind::Commit => Self::Commit,
            // `TRANSACTION` and a transaction name may precede `TO`.
            StatementKind::Rollback => match words.by_ref().take(3).any(|word| is(word, "TO")) {
                true => Self::RollbackTo(savepoint(words)),
                false => Self::Rollback,
            },
            StatementKind::Savepoint => Self::Savepoint(savepoint(words)),
            StatementKind::Release => Self::Release(savepoint(words)),
            StatementKind::Pragma => pragma(words),
            StatementKind::Explain => Self::Explain,
            StatementKind::Vacuum => Self::Vacuum,
            StatementKind::With => changes(StatementKind::after_with(words), sql),
            kind => changes(kind, sql),
        }
    }

    /// Returns whether the statement is known to be read-only from its text alone.
    pub(crate) const fn only_reads(&self) -> bool {
        matches!(self, Self::Select | Self::Explain)
    }

    /// Returns whether the statement can change the database.
    pub(crate) const fn may_write(&self) -> bool {
        matches!(
            self,
            Self::Change(_) | Self::Pragma { .. } | Self::Vacuum | Self::Other
        )
    }

    /// Returns whether the statement is SAVEPOINT, RELEASE or ROLLBACK TO.
    pub(crate) const fn is_savepoint_operation(&self) -> bool {
        matches!(
            self,
            Self::Savepoint(_) | Self::Release(_) | Self::RollbackTo(_)
        )
    }

    /// Returns whether the statement begins or ends a transaction.
    pub(crate) const fn is_control(&self) -> bool {
        matches!(self, Self::Begin(_) | Self::Commit | Self::Rollback)
    }
}

/// Parses the transaction type, which defaults to DEFERRED.
fn begin<'a>(words: impl Iterator<Item = &'a str>) -> Begin {
    let known = |word: &str| match word.to_ascii_uppercase().as_str() {
        "IMMEDIATE" | "EXCLUSIVE" => Some(Begin::Immediate),
        "CONCURRENT" => Some(Begin::Concurrent),
        "READONLY" => Some(Begin::Read),
        _ => None,
    };
    words.take(2).find_map(known).unwrap_or(Begin::Deferred)
}

/// Parses a savepoint name, which may be preceded by the keyword SAVEPOINT.
fn savepoint<'a>(words: impl Iterator<Item = &'a str>) -> String {
    let mut words = words.peekable();
    let first = words.next().unwrap_or_default();
    let name = match words.peek() {
        Some(name) if is(first, "SAVEPOINT") => name,
        _ => first,
    };
    unquote(name)
}

fn pragma<'a>(mut words: impl Iterator<Item = &'a str>) -> Kind {
    let pragma = Pragma::parse(&mut words);
    let value = pragma.value.map(|first| match first {
        "-" => format!("-{}", words.next().unwrap_or_default()),
        "+" => words.next().unwrap_or_default().to_owned(),
        value => unquote(value),
    });
    let other = Kind::Pragma {
        sets: pragma.is_assignment,
    };
    Setting::parse(pragma.name, value.as_deref()).map_or(other, Kind::Setting)
}

fn changes(kind: StatementKind, sql: &str) -> Kind {
    match kind {
        StatementKind::Select | StatementKind::Values => Kind::Select,
        kind if kind.changes_rows() => Kind::Change(Change {
            inserts: kind == StatementKind::Insert,
            returns: tokens(sql).any(|token| is(token, "RETURNING")),
        }),
        _ => Kind::Other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn leading_keywords_determine_the_kind() {
        let change = |inserts, returns| Kind::Change(Change { inserts, returns });
        let name = |name: &str| name.to_owned();
        for (sql, kind) in [
            ("begin", Kind::Begin(Begin::Deferred)),
            (
                "-- x\nBEGIN DEFERRED TRANSACTION;",
                Kind::Begin(Begin::Deferred),
            ),
            ("BEGIN TRANSACTION READONLY", Kind::Begin(Begin::Read)),
            ("BEGIN READONLY", Kind::Begin(Begin::Read)),
            ("BEGIN EXCLUSIVE", Kind::Begin(Begin::Immediate)),
            ("END TRANSACTION", Kind::Commit),
            ("ROLLBACK TRANSACTION", Kind::Rollback),
            (
                "ROLLBACK TRANSACTION TO SAVEPOINT \"A\"",
                Kind::RollbackTo(name("A")),
            ),
            ("ROLLBACK TRANSACTION t TO a", Kind::RollbackTo(name("a"))),
            ("ROLLBACK TO a", Kind::RollbackTo(name("a"))),
            ("SAVEPOINT savepoint", Kind::Savepoint(name("savepoint"))),
            ("RELEASE SAVEPOINT a;", Kind::Release(name("a"))),
            ("RELEASE \"a\"\"b'\"", Kind::Release(name("a\"b'"))),
            (
                "PRAGMA main.foreign_keys = 'OFF'",
                Kind::Setting(Setting::ForeignKeys(Some(false))),
            ),
            (
                "PRAGMA foreign_keys",
                Kind::Setting(Setting::ForeignKeys(None)),
            ),
            (
                "PRAGMA \"Query_Only\"(2)",
                Kind::Setting(Setting::QueryOnly(Some(true))),
            ),
            (
                "PRAGMA busy_timeout = -1",
                Kind::Setting(Setting::BusyTimeout(Some(0))),
            ),
            (
                "PRAGMA busy_timeout = '0x10'",
                Kind::Setting(Setting::BusyTimeout(Some(16))),
            ),
            ("BEGIN CONCURRENT", Kind::Begin(Begin::Concurrent)),
            ("PRAGMA table_info(t)", Kind::Pragma { sets: false }),
            ("PRAGMA user_version=3", Kind::Pragma { sets: true }),
            ("WITH a AS (DELETE) SELECT 'INSERT'", Kind::Select),
            (
                "WITH a(b) AS (SELECT 1) INSERT INTO t SELECT * FROM a",
                change(true, false),
            ),
            ("UPDATE t SET a = 1 returning *", change(false, true)),
            ("EXPLAIN DELETE FROM t", Kind::Explain),
            ("CREATE TABLE t (a)", Kind::Other),
            ("", Kind::Other),
        ] {
            assert_eq!(Kind::of(sql), kind, "{sql}");
        }
    }

    #[test]
    fn sql_must_contain_exactly_one_statement() {
        assert_eq!(single_statement(" SELECT 1; -- x").ok(), Some(" SELECT 1;"));
        let trigger = "CREATE TRIGGER g AFTER INSERT ON t BEGIN SELECT 1; END;";
        assert_eq!(single_statement(trigger).ok(), Some(trigger));
        for (sql, error) in [
            ("; /* a */", ConnectionError::NoStatement),
            ("SELECT 1; SELECT 2", ConnectionError::ManyStatements),
        ] {
            assert_eq!(single_statement(sql), Err(error));
        }
    }

    proptest! {
        #[test]
        fn arbitrary_sql_does_not_panic(sql in "(BEGIN|;|WITH|PRAGMA|ROLLBACK|TO|SAVEPOINT|=|\\(|\\)| |'|\"|\\PC){0,12}") {
            let _one = single_statement(&sql);
            let _kind = Kind::of(&sql);
        }
    }
}
