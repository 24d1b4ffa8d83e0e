//! Rejects SQL that relies on a lasting connection. Every call and every transaction has its own
//! connection, so such SQL would otherwise succeed with another result than in SQLite.

use crate::error::{Error, Result};
use sqlrep_lexer::{Pragma, StatementKind, classify, statements, tokens, unquote};

/// Returns the kind of a statement, ignoring its WITH clause.
pub(crate) fn kind(sql: &str) -> StatementKind {
    match classify(sql) {
        (StatementKind::With, rest) => StatementKind::after_with(rest),
        (kind, _) => kind,
    }
}

pub(crate) fn is_select(sql: &str) -> bool {
    matches!(kind(sql), StatementKind::Select | StatementKind::Values)
}

pub(crate) fn has_keyword(sql: &str, keyword: &str) -> bool {
    tokens(sql).any(|token| token.eq_ignore_ascii_case(keyword))
}

pub(crate) fn begins_transaction(sql: &str) -> bool {
    matches!(kind(sql), StatementKind::Begin | StatementKind::Savepoint)
}

/// Returns whether `sql` may read the counters that an earlier statement has set.
pub(crate) fn counts(sql: &str) -> bool {
    let is_counter = |name: &str| matches!(name, "last_insert_rowid" | "changes");
    tokens(sql).any(|token| is_counter(&unquote(token).to_ascii_lowercase()))
}

/// Checks a statement that is a whole call outside a transaction.
pub(crate) fn check_alone(sql: &str) -> Result<()> {
    use StatementKind::{Begin, Commit, Release, Rollback, Savepoint};
    match kind(sql) {
        Begin | Commit | Rollback | Savepoint | Release => Err(Error::misuse(
            "a transaction can't span calls; use Database::transaction",
        )),
        _ if sqlrep_sql::makes_temporary(sql) => Err(temp_object_error()),
        _ => Ok(()),
    }
}

pub(crate) fn temp_object_error() -> Error {
    Error::misuse(
        "a TEMP object can't outlive its call; create it and drop it within one transaction or \
         one execute_batch",
    )
}

/// Checks a statement in the closure of a transaction.
pub(crate) fn check_in_transaction(sql: &str) -> Result<()> {
    let is_control = matches!(kind(sql), StatementKind::Begin | StatementKind::Commit);
    match is_control || sqlrep_connection::is_rollback(sql) {
        true => Err(Error::misuse(
            "BEGIN, COMMIT and ROLLBACK aren't allowed in a transaction; return Ok from the \
             closure to commit, or Err to roll back",
        )),
        false => Ok(()),
    }
}

/// Returns the name and the value, in lower case, if the statement sets a pragma.
fn assignment(sql: &str) -> Option<(String, String)> {
    let (StatementKind::Pragma, mut rest) = classify(sql) else {
        return None;
    };
    let pragma = Pragma::parse(&mut rest);
    let plain = |token| unquote(token).to_ascii_lowercase();
    Some((plain(pragma.name), plain(pragma.value?)))
}

/// Checks that the statements of a call leave the connection's pragmas at their defaults.
pub(crate) fn check_pragmas(sql: &str) -> Result<()> {
    let (mut foreign_keys, mut query_only) = (true, false);
    for (name, value) in statements(sql).filter_map(assignment) {
        match &*name {
            "foreign_keys" => foreign_keys = matches!(&*value, "on" | "yes" | "true" | "1"),
            "query_only" => query_only = !matches!(&*value, "off" | "no" | "false" | "0"),
            "busy_timeout" => {
                return Err(Error::misuse(
                    "PRAGMA busy_timeout can't outlive its call; use Database::with_timeout",
                ));
            }
            _ => {}
        }
    }
    let (name, default) = match (foreign_keys, query_only) {
        (false, _) => ("foreign_keys", "ON"),
        (_, true) => ("query_only", "OFF"),
        _ => return Ok(()),
    };
    Err(Error::Misuse(format!(
        "PRAGMA {name} can't outlive its call; put it in one execute_batch with the statements \
         that need it, and end that batch with PRAGMA {name} = {default}"
    )))
}

/// What the earlier statements of a connection have done.
#[derive(Default)]
pub(crate) struct History {
    inserted: bool,
    changed: bool,
    pub(crate) made_temp_object: bool,
}

impl History {
    /// Checks and records the next statement.
    pub(crate) fn admit(&mut self, sql: &str, is_autocommit: bool) -> Result<()> {
        let kind = kind(sql);
        if is_autocommit && assignment(sql).is_some_and(|(name, _)| name == "defer_foreign_keys") {
            return Err(Error::misuse(
                "set PRAGMA defer_foreign_keys inside the transaction",
            ));
        }
        // The body of a trigger or a view doesn't run yet.
        if kind != StatementKind::Create || has_keyword(sql, "TABLE") {
            self.check_counters(sql)?;
        }
        self.inserted |= kind == StatementKind::Insert;
        self.changed |= kind.changes_rows();
        self.made_temp_object |= sqlrep_sql::makes_temporary(sql);
        Ok(())
    }

    fn check_counters(&self, sql: &str) -> Result<()> {
        let mut window = [""; 3];
        for token in tokens(sql) {
            window = [window[1], window[2], token];
            let [name, "(", ")"] = window else { continue };
            let remedy = match &*unquote(name).to_ascii_lowercase() {
                "last_insert_rowid" if !self.inserted => "INSERT ... RETURNING, or a transaction",
                "changes" if !self.changed => "the result of execute",
                "total_changes" => "the results of execute",
                _ => continue,
            };
            return Err(Error::Misuse(format!(
                "{name}() can't see earlier calls; use {remedy}"
            )));
        }
        Ok(())
    }
}
