//! The errors that sqlrep may return where SQLite doesn't.
//!
//! A statement that fails with such an error is not run on the oracle, so the rest of the script
//! verifies that it had no effect.
//!
//! A write that fails to compile, has nothing to do or changes only TEMP objects may be treated as
//! a write before it is compiled. It then waits for the writer, and `query_only` rejects it.
//!
//! sqlrep is more permissive in two cases that follow an error. A BEGIN IMMEDIATE that fails inside
//! a transaction doesn't take the write lock, and the final ROLLBACK of an atomic batch succeeds
//! even if `OR ROLLBACK` has already ended the transaction.

use super::oracle::Oracle;
use super::schedule::Phase;
use super::script::{Condition, Failure, Outcome, Statement};

/// Returns the name of the rule that allows the `outcome` of a step in a batch, if there is one. A
/// batch that is a whole transaction runs as one request, which is rejected or rolled back whole.
pub(super) fn batch_rule(
    oracle: &Oracle,
    batch: &[(Condition, Statement)],
    condition: Condition,
    outcome: &Outcome,
) -> Option<&'static str> {
    let contains = |text: &str| batch.iter().any(|(_, step)| step.sql.contains(text));
    match (condition, outcome) {
        (Condition::Succeeded(0), Err(failure))
            if contains("recursive_triggers = ON")
                && failure.message.contains("recursive_triggers") =>
        {
            Some("recursive_triggers is a setting of the cluster")
        }
        (Condition::NotSucceeded(_), Ok(_))
            if contains("OR ROLLBACK") && oracle.phase == Phase::Autocommit =>
        {
            Some("the ROLLBACK of a batch succeeds after OR ROLLBACK")
        }
        _ => None,
    }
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
