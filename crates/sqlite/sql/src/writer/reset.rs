//! The transition between two requests on one connection. The finished request is charged to its
//! log entry, and the connection is reset so that the next request sees only the committed data.

use super::{ENTRY_WORK_FACTOR, Effect, ExecutionContext, WriterState};
use crate::classify_error::{Halt, reject};
use crate::reply::{NOT_STARTED, NOT_STARTED_BEFORE_V5};
use crate::step::ResultBudget;
use crate::{Request, Rules, SqlFailure};
use rusqlite::ffi;
use sqlrep_vfs::Connection;

impl WriterState {
    /// Charges the request's reply bytes and steps to its entry.
    pub(super) fn charge_entry(&mut self) {
        // Saturate, because a replay that ended early may have more bytes left than it was given.
        self.entry_reply_bytes -= self
            .result_bytes_given
            .saturating_sub(self.result_budget.bytes);
        let steps = self.budget.used(self.spent);
        self.entry_steps = self.entry_steps.saturating_sub(steps);
    }

    /// Checks that the entry's limits allow another request to start.
    pub(super) fn check_entry(&mut self, connection: &Connection) -> Result<(), Halt> {
        let pages = connection.take_pages_committed();
        self.entry_pages = self.entry_pages.saturating_sub(pages);
        self.request_pages = 0;
        if self.entry_pages > 0 && self.entry_steps > 0 {
            return Ok(());
        }
        self.spent = true;
        let message = match self.rules >= Rules::V5 {
            true => NOT_STARTED,
            false => NOT_STARTED_BEFORE_V5,
        };
        Err(reject(ffi::SQLITE_INTERRUPT, message))
    }

    /// Checks that a running request may start another transaction. Since [`Rules::V5`] only the
    /// request's own pages count, so that other clients can't cut a request short.
    pub(super) fn check_request(&mut self, connection: &Connection) -> Result<(), Halt> {
        if self.rules < Rules::V5 {
            return self.check_entry(connection);
        }
        let pages = connection.take_pages_committed();
        self.entry_pages = self.entry_pages.saturating_sub(pages);
        self.request_pages += pages;
        let max = u64::from(self.settings.transaction_pages_max) * ENTRY_WORK_FACTOR;
        if self.request_pages < max {
            return Ok(());
        }
        self.spent = true;
        Err(reject(
            ffi::SQLITE_INTERRUPT,
            format!(
                "the earlier statements of this request changed {max} or more pages \
                 (twice transaction_pages_max); they are committed, send the remaining \
                 statements in another request"
            ),
        ))
    }

    /// Starts the request's time limit, unless other nodes execute the request too.
    pub(super) fn limit_time(&mut self, request: &Request) {
        if let Some(timeout) = request.timeout().filter(|_| !self.replayed) {
            self.budget.set_deadline(self.began.after(timeout));
        }
    }

    /// Removes the state that the previous request or session left on the connection.
    pub(super) fn clean(&mut self, connection: &Connection) -> Result<(), SqlFailure> {
        self.guard.enter_internal();
        self.budget.refill();
        self.roll_back(connection)
            .map_err(|error| self.local_failure(connection, error))?;
        self.restore(connection)?;
        self.savepoints.clear();
        self.drop_temporary(connection)
    }

    /// Sets the time, seed, limits and counters of a request.
    pub(super) fn set_context(
        &mut self,
        connection: &Connection,
        request: &Request,
        context: ExecutionContext,
    ) -> Result<(), SqlFailure> {
        self.began = self.clock.now();
        self.guard.enter_internal();
        self.guard.begin(request.transaction);
        connection.set_time(Some(context.now));
        connection.set_random(Some(context.seed));
        self.budget.refill();
        self.spent = false;
        self.effect = Effect::None;
        self.counters_set = (false, false);
        self.result_bytes_given = self.reply_limit().0.min(self.entry_reply_bytes);
        self.result_budget = ResultBudget {
            rows: u64::MAX,
            bytes: self.result_bytes_given,
            shared: None,
        };
        let started = self.start_counters(connection, self.carried_by(request));
        connection.meter().begin_request();
        started
    }
}
