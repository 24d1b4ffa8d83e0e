//! Requests, statements and parameters.

use crate::control::{codec, text_bytes, unenforced_drop};
use crate::{Replay, Rules, SqlSettings, Value, outline};
use serde::{Deserialize, Serialize};
use sqlrep_lexer::{StatementKind, classify};
use std::time::Duration;

/// Maximum length of an INSERT whose literal values hardly affect its run time.
const SMALL_INSERT_BYTES_MAX: usize = 4096;

/// A bound value.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Parameter {
    /// Binds the next unbound parameter position.
    Positional(Value),
    /// Binds `:name`, `@name` and `$name`. The name excludes the prefix character.
    Named(String, Value),
}

/// SQL text with its parameters. The text may contain several statements separated by `;`. They
/// consume the positional parameters from left to right, and the result of the last statement is
/// the outcome.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Statement {
    /// The SQL text.
    #[serde(with = "codec")]
    pub sql: String,
    /// Bound values.
    pub parameters: Vec<Parameter>,
}

impl Statement {
    /// Creates a statement. Prefer this function to a struct literal if the text is untrusted: it
    /// also escapes the comments with the noncharacter U+FFFF that methods such as
    /// [`Request::with_timeout`] produce.
    #[must_use]
    pub fn new(sql: impl Into<String>, mut parameters: Vec<Parameter>) -> Self {
        text_bytes::escape(&mut parameters);
        unenforced_drop::escape(&mut parameters);
        let sql = codec::escape(sql.into());
        Self { sql, parameters }
    }

    /// Creates a statement without parameters.
    #[must_use]
    pub fn text(sql: impl Into<String>) -> Self {
        Self::new(sql, Vec::new())
    }

    /// Returns the part of the text that determines how long it runs. That is all of it, except for
    /// the literal values of a small INSERT, which a script has in place of parameters.
    #[must_use]
    pub fn significant_text(&self) -> &str {
        let (kind, mut tokens) = classify(&self.sql);
        if kind != StatementKind::Insert || self.sql.len() > SMALL_INSERT_BYTES_MAX {
            return &self.sql;
        }
        let is_literal = |token: &str| {
            matches!(token.as_bytes(), [b'0'..=b'9' | b'\'', ..] | [b'x' | b'X'])
                || matches!(token, "(" | ")" | "," | "." | "-" | "+" | ";")
                || token.eq_ignore_ascii_case("NULL")
        };
        match tokens.find(|token| token.eq_ignore_ascii_case("VALUES")) {
            Some(values) if tokens.all(is_literal) => {
                &self.sql[..values.as_ptr().addr() - self.sql.as_ptr().addr()]
            }
            _ => &self.sql,
        }
    }

    /// Returns the size of the text and the parameters in bytes.
    #[must_use]
    pub fn size_bytes(&self) -> usize {
        let parameter = |parameter: &Parameter| match parameter {
            Parameter::Positional(value) => 16 + value.heap_bytes(),
            Parameter::Named(name, value) => 16 + name.len() + value.heap_bytes(),
        };
        self.sql.len() + self.parameters.iter().map(parameter).sum::<usize>()
    }
}

/// Determines which statements of a request return rows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Shape {
    /// Only writes with a `RETURNING` clause return rows. A SELECT runs but returns counters.
    #[default]
    Execute,
    /// Every statement returns rows. A statement that would write is an error.
    Query,
    /// A statement returns rows if it has result columns, and counters otherwise.
    Request,
}

/// A list of statements that run either in one transaction or in one transaction each.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Request {
    /// The statements, in execution order.
    pub statements: Vec<Statement>,
    /// Whether the request is atomic. If so, the first error rolls it back and ends it.
    pub transaction: bool,
    /// Determines which statements return rows.
    pub shape: Shape,
    /// Whether to fill in [`Rows::tables`](crate::Rows::tables).
    pub qualify_columns: bool,
    /// Set if the request commits a session's transaction. The statements have run before, and are
    /// committed only if they produce the same results again.
    pub replay: Option<Box<Replay>>,
}

impl Request {
    /// Creates a write request with one statement and no parameters.
    #[must_use]
    pub fn execute(sql: impl Into<String>) -> Self {
        Self {
            statements: vec![Statement::text(sql)],
            ..Self::default()
        }
    }

    /// Creates a read request with one statement and no parameters.
    #[must_use]
    pub fn query(sql: impl Into<String>) -> Self {
        Self {
            shape: Shape::Query,
            ..Self::execute(sql)
        }
    }

    /// Whether the request is atomic, because `transaction` is set or because BEGIN and COMMIT
    /// enclose its statements.
    #[must_use]
    pub fn is_transaction(&self) -> bool {
        self.transaction || outline::is_enclosed(&self.statements)
    }

    /// Whether the request only sets `PRAGMA foreign_keys`, which affects subsequent writes.
    #[must_use]
    pub fn only_sets_foreign_keys(&self) -> bool {
        self.counters().is_none() && outline::only_sets_foreign_keys(&self.statements)
    }

    /// Whether the request only sets pragmas that belong to a connection, such as `foreign_keys`
    /// and `busy_timeout`. Such a request neither reads nor writes the database.
    #[must_use]
    pub fn only_sets_connection_pragmas(&self) -> bool {
        self.counters().is_none() && outline::only_sets_connection_pragmas(&self.statements)
    }

    /// Returns the value of the last `PRAGMA busy_timeout=N` among the connection pragmas that
    /// precede all other statements. As in SQLite, a negative or malformed value means zero.
    #[must_use]
    pub fn busy_timeout(&self) -> Option<Duration> {
        outline::busy_timeout(&self.statements)
    }

    /// Returns the oldest version of the rules that executes this request correctly.
    #[must_use]
    pub fn oldest_rules(&self, settings: &SqlSettings) -> Rules {
        let is_marked = |one: &Statement| unenforced_drop::is_marked(&one.parameters);
        if self.statements.iter().any(is_marked) {
            return Rules::V9;
        }
        let enforces = settings.foreign_keys;
        // A replay is not checked as a whole, so earlier rules would let it lose rows.
        if self.replay.is_some() && outline::disables_foreign_keys_late(&self.statements, enforces)
        {
            return Rules::V6;
        }
        let own = !self.transaction && outline::is_enclosed(&self.statements);
        match own || outline::sets_foreign_keys(&self.statements, enforces) {
            true => Rules::V2,
            false => Rules::V1,
        }
    }

    /// Returns the size of all texts and parameters in bytes. Request size limits apply to this
    /// value.
    #[must_use]
    pub fn size_bytes(&self) -> usize {
        self.statements.iter().map(Statement::size_bytes).sum()
    }
}

/// The kind of transaction that a session opens (<https://sqlite.org/lang_transaction.html>).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Begin {
    /// Starts as a read transaction and becomes a write transaction at its first write.
    Deferred,
    /// Starts as a write transaction.
    Immediate,
    /// A read-only transaction on a pinned version.
    Read,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_literal_values_of_a_small_insert_are_insignificant() {
        let literals = Statement::text("insert into t values (-1.5, 'a)', x'00'), (NULL, 2, 3);");
        assert_eq!(literals.significant_text(), "insert into t ");
        let large = format!("INSERT INTO t VALUES ('{}')", "x".repeat(5000));
        for sql in [
            "INSERT INTO t VALUES (zeroblob(9))",
            "INSERT INTO t VALUES ((SELECT 1))",
            "INSERT INTO t VALUES (1); DELETE FROM t",
            "INSERT INTO t SELECT 1",
            "VALUES (1)",
            &large,
        ] {
            assert_eq!(Statement::text(sql).significant_text(), sql);
        }
    }
}
