//! Decides which steps of a script may run, given the open transactions.
//!
//! One thread runs all connections, so no step may wait for another connection. The schedule also
//! avoids the one designed difference from SQLite: a transaction that doesn't begin with a write is
//! optimistic. Its writes take no lock, and a conflict is reported at COMMIT instead of at the
//! write. Such a transaction may therefore write only while no other connection does.
//!
//! The decisions depend only on the oracle's state, so any subset of a script is a valid script.

use super::script::{Action, Outcome, Statement};
use rusqlite::TransactionState;

/// The state of a connection's transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    Autocommit,
    /// The transaction has neither a snapshot nor a lock yet.
    Begun,
    /// The transaction began with a write, and holds the write lock on both sides.
    Locking,
    /// The transaction began with a query, and has the same snapshot on both sides.
    Reading,
    /// Like `Reading`, but another connection may have written since. It can only read.
    Stale,
    /// The locks or snapshots of the two sides may differ, so no other connection may write.
    Alone,
    /// Like `Alone`, but another connection was already writing. It can only roll back.
    Overlapping,
}

impl Phase {
    /// Returns the phase of a transaction that is open after `statement`. `state` is SQLite's lock
    /// on the main database.
    pub(super) fn after(
        self,
        statement: &Statement,
        outcome: &Outcome,
        state: TransactionState,
    ) -> Self {
        let is_busy = outcome.as_ref().is_err_and(|failure| failure.is_busy());
        match (self, state) {
            (Self::Autocommit | Self::Begun, _) => match state {
                TransactionState::Write => Self::Locking,
                TransactionState::Read if statement.starts_with(&["SELECT"]) => Self::Reading,
                TransactionState::None if is_busy || statement.controls_transaction() => {
                    Self::Begun
                }
                _ => Self::Alone,
            },
            (Self::Reading, _) if statement.may_write() => Self::Alone,
            _ => self,
        }
    }

    fn is_writer(self) -> bool {
        matches!(self, Self::Locking | Self::Alone)
    }
}

fn may_write(action: &Action) -> bool {
    match action {
        Action::Execute(statement) => statement.may_write(),
        Action::Sequence(statements) => statements.iter().any(Statement::may_write),
        Action::Batch(statements) => statements.iter().any(|(_, one)| one.may_write()),
        Action::Reconnect => false,
    }
}

/// Returns the action that connection `at` runs in place of `action`, if any.
pub(super) fn admit(phases: &[Phase], at: usize, action: &Action) -> Option<Action> {
    let other = |phase| (0..phases.len()).any(|one| one != at && phases[one] == phase);
    let is_admitted = match phases[at] {
        Phase::Overlapping => return Some(Action::Execute(Statement::new("ROLLBACK"))),
        _ if !may_write(action) => true,
        Phase::Stale => false,
        _ if other(Phase::Alone) => false,
        // This write is expected to fail with `SQLITE_BUSY`.
        _ if other(Phase::Locking) => {
            matches!(action, Action::Execute(_))
        }
        _ => true,
    };
    is_admitted.then(|| action.clone())
}

/// Updates the phases after connection `at` has run `action`.
pub(super) fn update(phases: &mut [Phase], at: usize, action: &Action) {
    let has_rival = (0..phases.len()).any(|one| one != at && phases[one].is_writer());
    match phases[at] {
        Phase::Reading if has_rival => phases[at] = Phase::Stale,
        Phase::Alone if has_rival => phases[at] = Phase::Overlapping,
        _ => {}
    }
    for (one, phase) in phases.iter_mut().enumerate() {
        if one != at && *phase == Phase::Reading && may_write(action) {
            *phase = Phase::Stale;
        }
    }
}
