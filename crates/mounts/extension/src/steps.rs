//! The statements of an application's connection, as the gate observes and fails them.

use sqlrep_lexer::{StatementKind, classify};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A query.
    Read,
    /// An INSERT, UPDATE or DELETE.
    Write,
    /// A BEGIN that takes the write lock.
    BeginImmediate,
    /// A COMMIT, ROLLBACK, SAVEPOINT or RELEASE.
    Control,
    Other,
}

impl Kind {
    pub(crate) fn of(sql: &str, is_read_only: bool) -> Self {
        use StatementKind::{Begin, Commit, Delete, Insert, Release, Rollback};
        use StatementKind::{Savepoint, Select, Update, Values, With};
        match (StatementKind::of(sql), is_read_only) {
            (Select | Values | With, true) => Self::Read,
            (Insert | Update | Delete | With, false) => Self::Write,
            (Begin, false) => Self::BeginImmediate,
            (Commit | Rollback | Savepoint | Release, _) => Self::Control,
            _ => Self::Other,
        }
    }
}

/// Returns whether `sql` is an INSERT whose RETURNING clause can show no existing row.
pub(crate) fn is_plain_insert(sql: &str) -> bool {
    let (kind, mut tokens) = classify(sql);
    // `x IN table` reads that table, and an upsert returns the row that it has found.
    let words = ["SELECT", "IN", "CONFLICT"];
    let reads = |token: &str| words.iter().any(|it| token.eq_ignore_ascii_case(it));
    kind == StatementKind::Insert && !tokens.any(reads)
}

/// A statement that has been started, and has neither finished nor been reset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Statement {
    pub kind: Kind,
    /// Whether it has returned a row or an error, or is about to.
    pub is_paused: bool,
    /// Whether it has paused with the row of a [plain INSERT](is_plain_insert).
    pub has_own_row: bool,
}

/// The state of the statement that is being followed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Running,
    /// It has an error, but hasn't halted yet.
    Failing,
    /// It is about to return a row.
    Row,
    /// It is about to report its success. The connection's last write has changed this many rows.
    Done(u32),
    /// It is about to return an error.
    Failed,
}

/// SQLite's progress handler, through which the gate sees every step.
pub(crate) trait Steps {
    fn statements(&self) -> Vec<Statement>;

    /// Returns whether this SQLite behaves as the gate expects, and the application has no progress
    /// handler of its own on this connection.
    fn can_arm(&self) -> bool;

    /// Returns whether the extension learns of it before the application replaces the handler.
    fn is_wrapped(&self) -> bool;

    /// Returns whether the handler is called for each instruction of a step that begins now.
    fn is_armed(&self) -> bool;

    /// Sets the handler if that is possible, and returns whether it was.
    fn arm(&self) -> bool;

    /// Removes the handler if it is set, and follows no statement any longer.
    fn disarm(&self);

    /// Makes SQLite skip the handler for the rest of this step.
    fn step_aside(&self);

    /// Follows the statement of this kind that is executing, if there is one. Its step must have
    /// begun with the handler armed, so that the handler sees it return.
    fn follow(&self, kind: Kind);

    /// Returns the kind and the state of the statement that is being followed.
    fn followed(&self) -> Option<(Kind, Step)>;

    /// Stops following a statement. This must happen before it returns to the application.
    fn unfollow(&self);

    /// Like [`unfollow`](Self::unfollow), for a statement that the handler is about to interrupt.
    /// Its own error message would otherwise remain.
    fn discard_followed(&self);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_insert_of_values_is_plain() {
        assert!(is_plain_insert(
            "/* select */ INSERT INTO \"in\" (a) VALUES ('select'), (?) RETURNING id"
        ));
        for sql in [
            "INSERT INTO t select * FROM u RETURNING a",
            "INSERT INTO t VALUES (1) RETURNING (SELECT max(a) FROM t)",
            "INSERT INTO t VALUES (1 IN u) RETURNING a",
            "INSERT INTO t VALUES (1) ON CONFLICT DO UPDATE SET b = b RETURNING b",
            "WITH c AS (VALUES (1)) INSERT INTO t VALUES (1) RETURNING a",
            "UPDATE t SET a = 1 RETURNING b",
        ] {
            assert!(!is_plain_insert(sql), "{sql}");
        }
    }
}
