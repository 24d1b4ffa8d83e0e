//! The errors that sqlrep may return where SQLite doesn't. `docs/testing.md` lists them too.
//!
//! A statement that fails with such an error is not run on the oracle, so the rest of the script
//! verifies that it had no effect.

use super::oracle::Oracle;
use super::script::{Failure, Statement};

/// Returns whether `failure` is the error with which SQLite refuses to start an INSERT, UPDATE or
/// DELETE. SQLite then resets `changes()`, while sqlrep leaves it unchanged.
pub(super) fn is_refused_write(oracle: &Oracle, statement: &Statement, failure: &Failure) -> bool {
    let is_expected = match failure.is_busy() {
        true => oracle.is_locked_out,
        false => {
            failure.message == "attempt to write a readonly database" && oracle.is_query_only()
        }
    };
    is_expected && statement.changes_rows()
}

/// Returns the name of the rule that allows `failure`, if there is one.
pub(super) fn rule(
    oracle: &Oracle,
    statement: &Statement,
    failure: &Failure,
) -> Option<&'static str> {
    let says = |text: &str| failure.message.contains(text);
    let only_looks_like_write = || statement.may_write() && !oracle.takes_write_lock(statement);
    let is_locked_out = failure.is_busy() && oracle.is_locked_out;
    if statement.starts_with(&["PRAGMA recursive_triggers ="])
        && (is_locked_out || (statement.sql.ends_with("ON") && says("recursive_triggers")))
    {
        Some("recursive_triggers is a setting of the cluster")
    } else if statement.may_write() && says("has no effect within a transaction") {
        Some("a cascade follows an ignored foreign_keys = OFF")
    } else if is_locked_out && only_looks_like_write() {
        Some("every write statement waits for the writer")
    } else if says("readonly database") && oracle.is_query_only() && only_looks_like_write() {
        Some("query_only rejects every write statement")
    } else {
        None
    }
}
