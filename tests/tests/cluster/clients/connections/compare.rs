//! Compares the outcome of a statement with SQLite's, as far as the protocol can express it.

use super::script::{Failure, Outcome, Output, Protocol, Statement};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rusqlite::types::Value;

/// Returns whether the outcomes match. `rowid_before` is the connection's last inserted rowid
/// before the statement.
pub(super) fn outcomes_match(
    protocol: Protocol,
    statement: &Statement,
    rowid_before: i64,
    found: &Outcome,
    expected: &Outcome,
) -> bool {
    match (found, expected) {
        (Ok(found), Ok(expected)) => {
            // Hrana may omit the rowid if the statement didn't change it.
            let rowid = found.rowid.or(protocol.is_hrana().then_some(rowid_before));
            (found.columns.is_none() || found.columns == expected.columns)
                && rows_match(protocol, found, expected)
                && (!statement.changes_rows()
                    || found.changes.is_none()
                    || found.changes == expected.changes)
                && (!statement.is_insert() || rowid.is_none() || rowid == expected.rowid)
        }
        (Err(found), Err(expected)) => failures_match(found, expected),
        _ => false,
    }
}

pub(super) fn failures_match(found: &Failure, expected: &Failure) -> bool {
    // sqlrep adds the reason to "database is locked".
    (found.is_busy() && expected.is_busy())
        || (found.message == expected.message
            && (found.code.is_none() || found.code == expected.code))
}

fn rows_match(protocol: Protocol, found: &Output, expected: &Output) -> bool {
    let row = |row: &Vec<Value>| row.iter().map(|value| as_sent(protocol, value)).collect();
    let expected: Vec<Vec<Value>> = expected.rows.iter().map(row).collect();
    // Unlike `==`, the text distinguishes 0.0 from -0.0.
    format!("{:?}", found.rows) == format!("{expected:?}")
}

/// Returns a value as the protocol's documentation says that it is sent.
fn as_sent(protocol: Protocol, value: &Value) -> Value {
    match (protocol, value) {
        (Protocol::Dqlite, Value::Text(text)) => {
            Value::Text(text.split('\0').next().unwrap().to_owned())
        }
        (Protocol::Shell, Value::Blob(bytes)) => Value::Text(STANDARD.encode(bytes)),
        _ => value.clone(),
    }
}
