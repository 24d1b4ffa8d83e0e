//! Holds back every result that depends on an undecided commit (safety rule 51: commit chains).
//!
//! A transaction is *exposed* once it has read a page of such a commit. Page 1 counts only if a
//! query could tell it from the durable one. Before that, its results are those of the durable
//! state. Only a write may become exposed, so any other statement waits when it requests such a
//! page. In an exposed transaction, every step waits for the decision, apart from these:
//!
//! - a write that succeeds and changes a row, unless a cursor is open,
//! - the rows that a plain INSERT returns,
//! - a savepoint, and the end of the transaction, which waits by itself.
//!
//! After a loss, the waiting step and all later ones of the transaction are interrupted. A COMMIT
//! or ROLLBACK first takes effect, so that the connection stays usable.
//!
//! # Arming
//!
//! SQLite calls a progress handler only in a step that began while the handler was set. That is no
//! obstacle for BEGIN IMMEDIATE or a query, but a transaction that begins with a write chains only
//! if the handler was armed *in advance*. A process that has such writers therefore arms it at the
//! end of each transaction, and disarms it at the next lock unless that one is chained.

use super::Session;
use crate::application::ApplicationConnection;
use crate::error::Result;
use crate::snapshot::{self, Snapshot};
use crate::steps::{Kind, Statement, Step};

/// The number of the handler's calls after which a transaction waits for the decision, which costs
/// it less than further calls would.
const EFFORT_MAX: u32 = 100_000;

/// The number of calls that a search for the running statements counts as.
const SEARCH_EFFORT: u32 = 64;

/// The number of calls outside a transaction after which the handler steps aside. A BEGIN has
/// fewer.
const IDLE_CALLS_MAX: u32 = 32;

#[derive(Default)]
pub(super) struct Gate {
    is_exposed: bool,
    /// Whether the transaction has ended after a loss, and the followed statement has yet to fail.
    owes_error: bool,
    /// Whether SQLite may unlock the file, and lock it again within the same step of a write.
    pub may_restart: bool,
    /// The calls since the last lock or unlock.
    effort: u32,
}

impl Gate {
    /// Prepares for a transaction on undecided commits. Returns false if it can't be gated.
    pub(super) fn open(
        &mut self,
        has_same_header: bool,
        running: &[Statement],
        host: &dyn ApplicationConnection,
    ) -> bool {
        *self = Self {
            is_exposed: !has_same_header,
            ..Self::default()
        };
        let is_gated = match running.first().map(|it| it.kind) {
            // The busy handler may have replaced the progress handler.
            Some(Kind::Write) => host.is_armed(),
            Some(Kind::BeginImmediate) => true,
            _ => has_same_header,
        };
        is_gated && host.arm()
    }
}

impl Session {
    pub(super) fn is_undecided(&self) -> bool {
        self.snapshot.as_ref().is_some_and(Snapshot::is_undecided)
    }

    pub(super) fn is_lost(&self) -> bool {
        self.snapshot.as_ref().is_some_and(Snapshot::is_lost)
    }

    /// Returns whether the transaction that the `running` statements begin could be gated.
    pub(super) fn may_chain(
        &self,
        running: &[Statement],
        host: &dyn ApplicationConnection,
    ) -> bool {
        // Another file could commit rows of an undecided commit, whatever becomes of this one.
        if !self.client.contention().has_queued || !host.has_only_main() || !host.can_arm() {
            return false;
        }
        let kind = match running {
            // SQLite reads the schema while it prepares a statement.
            [] => Kind::Read,
            [only] => only.kind,
            _ => Kind::Other,
        };
        let is_explicit = kind == Kind::BeginImmediate || host.is_in_explicit_transaction();
        // Between two steps, the application could replace the handler unnoticed.
        if is_explicit && !host.is_wrapped() {
            return false;
        }
        match kind {
            Kind::Write => {
                let database = &self.client.database;
                database.with(|it| it.contention.begins_with_writes = true);
                host.is_armed()
            }
            Kind::Read | Kind::BeginImmediate => is_explicit,
            Kind::Control | Kind::Other => false,
        }
    }

    /// Waits for the decision, and keeps the writer. Fails after a loss.
    pub(crate) fn decide(&mut self, host: &dyn ApplicationConnection) -> Result<()> {
        if let Some(snapshot) = &mut self.snapshot {
            snapshot.decide(&mut self.client)?;
        }
        if self.is_lost() {
            return Err(snapshot::lost());
        }
        host.disarm();
        Ok(())
    }

    pub(super) fn before_undecided_read(&mut self, host: &dyn ApplicationConnection) -> Result<()> {
        if host.followed().is_none()
            && matches!(host.statements()[..], [only] if only.kind == Kind::Write)
        {
            host.follow(Kind::Write);
        }
        let is_write = matches!(host.followed(), Some((Kind::Write, Step::Running)));
        if !is_write || !host.has_only_main() {
            return self.decide(host);
        }
        self.gate.is_exposed = true;
        Ok(())
    }

    /// A commit reports its own outcome, which may be unknown, so nothing may replace its error.
    /// The exception is a statement with `OR FAIL`, whose error would keep its message.
    pub(super) fn before_commit(&mut self, host: &dyn ApplicationConnection) -> Result<()> {
        if self.is_lost() || matches!(host.followed(), Some((_, Step::Failing))) {
            return self.decide(host);
        }
        host.disarm();
        Ok(())
    }

    /// Arranges for the error of a transaction that has ended without a commit, because SQLite
    /// ignores the result of an unlock.
    pub(super) fn note_end(&mut self, was_undecided: bool, host: &dyn ApplicationConnection) {
        if !self.is_lost() {
            return;
        }
        if was_undecided && host.followed().is_none() {
            host.follow(Kind::Control);
        }
        self.gate.owes_error = host.followed().is_some();
    }

    /// Puts the handler into its state between transactions.
    pub(super) fn rest_gate(&mut self, host: &dyn ApplicationConnection) {
        if self.gate.owes_error {
            return;
        }
        // Arming within the step of the next write wouldn't be in advance.
        let is_wanted = !std::mem::take(&mut self.gate).may_restart
            && self.client.contention().begins_with_writes
            && host.has_only_main();
        if !(is_wanted && host.arm()) {
            host.disarm();
        }
    }

    /// Handles a call of the progress handler. An error interrupts the statement.
    pub(crate) fn on_progress(&mut self, host: &dyn ApplicationConnection) -> Result<()> {
        self.gate.effort = self.gate.effort.saturating_add(1);
        let is_tired = self.gate.effort > EFFORT_MAX && self.is_undecided();
        match host.followed() {
            Some((_, Step::Running | Step::Failing)) => {
                // This may be the call of a nested statement, so the error has to come later.
                if is_tired && let Err(error) = self.decide(host) {
                    self.record_error(&error);
                }
                Ok(())
            }
            Some((kind, step)) => self.on_return(kind, step, host),
            None if is_tired => self.decide(host),
            None if self.is_lost() || (self.is_undecided() && self.gate.is_exposed) => {
                self.on_other_step(host)
            }
            None => {
                if !self.is_undecided() && self.gate.effort.is_multiple_of(IDLE_CALLS_MAX) {
                    host.step_aside();
                }
                Ok(())
            }
        }
    }

    /// Judges the result that the followed statement is about to return.
    fn on_return(
        &mut self,
        kind: Kind,
        step: Step,
        host: &dyn ApplicationConnection,
    ) -> Result<()> {
        let is_independent = match (kind, step) {
            (Kind::Control, Step::Done(_)) => true,
            // A cursor's next step might return before it calls the handler.
            (Kind::Write, Step::Done(1..)) => host.statements().is_empty(),
            (Kind::Write, Step::Row) => has_only_own_row(&host.statements(), host),
            _ => false,
        };
        let result = if std::mem::take(&mut self.gate.owes_error) {
            Err(snapshot::lost())
        } else if is_independent && !self.is_lost() {
            Ok(())
        } else {
            self.decide(host)
        };
        match result {
            Ok(()) => host.unfollow(),
            Err(_) => host.discard_followed(),
        }
        if self.snapshot.is_none() {
            self.rest_gate(host);
        }
        result
    }

    /// Judges a step that isn't followed, before it has read anything.
    fn on_other_step(&mut self, host: &dyn ApplicationConnection) -> Result<()> {
        self.gate.effort = self.gate.effort.saturating_add(SEARCH_EFFORT);
        let running = host.statements();
        let executing = running.iter().filter(|it| !it.is_paused);
        let executing = Vec::from_iter(executing.map(|it| it.kind));
        match (&executing[..], running.len()) {
            // SQLite is preparing a statement, or catching up with the calls for the last one.
            (_, 0) | ([Kind::BeginImmediate], 1) => {}
            ([Kind::Control], _) => host.follow(Kind::Control),
            _ if self.is_lost() => return Err(snapshot::lost()),
            ([Kind::Write], 1) => host.follow(Kind::Write),
            _ if has_only_own_row(&running, host) => {}
            _ => return self.decide(host),
        }
        Ok(())
    }
}

/// The transaction outlasts a step that returns a row, like an explicit one.
fn has_only_own_row(running: &[Statement], host: &dyn ApplicationConnection) -> bool {
    matches!(running, [only] if only.has_own_row) && host.is_wrapped()
}
