//! Runs the shell's statements on a node without Hrana, such as rqlite.
//!
//! Each statement is an independent request of rqlite's API, so there are no transactions.

use super::error::ShellError;
use super::format::Rows;
use super::level::Level;
use super::link::Link;
use rusqlite::types::Value;
use serde_json::{Value as Json, json};
use sqlrep_lexer::{StatementKind, classify};

pub(super) const WARNING: &str = "this node doesn't support libSQL's protocol, so there are no \
    transactions, pragmas and TEMP tables don't last, and dates and BLOBs may be converted";

pub(super) fn execute(
    link: &impl Link,
    sql: &str,
    parameters: &[&str],
    level: Level,
) -> Result<Rows, ShellError> {
    use StatementKind::{Begin, Commit, Release, Rollback, Savepoint};
    if let (Begin | Commit | Rollback | Savepoint | Release, _) = classify(sql) {
        let text = "transactions require a node that supports libSQL's protocol; upgrade the \
                    node, or use the shell of its own release";
        return Err(ShellError::Sql(text.to_owned()));
    }
    let statement = [&[sql], parameters].concat();
    let outcomes = link.request(&json!([statement]), level)?;
    let outcome = outcomes.into_iter().next().unwrap_or_default();
    if let Some(error) = outcome.error {
        return Err(ShellError::Sql(error));
    }
    let row = |row: Vec<Json>| row.into_iter().map(value).collect();
    Ok(Rows {
        columns: outcome.columns.unwrap_or_default(),
        values: outcome.values.into_iter().map(row).collect(),
    })
}

fn value(json: Json) -> Value {
    match json {
        Json::Null => Value::Null,
        Json::Bool(is_true) => Value::Integer(is_true.into()),
        Json::String(text) => Value::Text(text),
        other => match (other.as_i64(), other.as_f64()) {
            (Some(integer), _) => Value::Integer(integer),
            (None, Some(real)) => Value::Real(real),
            (None, None) => Value::Text(other.to_string()),
        },
    }
}
