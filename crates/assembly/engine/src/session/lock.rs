//! Obtaining the leader's writer for a session, in either mode (safety rule 41: sessions).

use super::context::SessionContext;
use super::transaction::RunResult;
use crate::Mode;
use crate::machine::Machine;
use sqlrep_core::{ReadLevel, ReserveOptions, Reserved, WriteError};
use sqlrep_service::{End, SESSION_MAX, SessionError, SessionOptions, WRITER_WAIT_MAX, WriterWait};
use sqlrep_sql::{Outcome, Reply, Request, Statement, Written};
use std::time::Duration;

/// The description of a client that gave none.
const ANONYMOUS: &str = "session";

/// Returns the maximum time that [`lock_writer`] takes for a client with this busy timeout. The
/// busy timeout doesn't cover the ordinary writes that are ahead in the queue.
pub(super) fn lock_wait_max(busy_max: Duration) -> Duration {
    busy_max.min(SESSION_MAX) + WRITER_WAIT_MAX
}

/// Waits for the writer. `base` is the version that the transaction has read, if any.
pub(super) async fn lock_writer(
    context: &SessionContext,
    options: &SessionOptions,
    wait: Option<WriterWait>,
    base: Option<u64>,
) -> Result<Reserved<Machine>, WriteError> {
    let mut reserve = ReserveOptions::new(options.total_max.min(WRITER_WAIT_MAX));
    ANONYMOUS.clone_into(&mut reserve.client);
    if let Some(wait) = wait {
        reserve.wait_max = lock_wait_max(wait.wait_max);
        reserve.busy_max = Some(wait.wait_max);
        reserve.client = wait.client;
    }
    reserve.base = base;
    reserve.interactive = context.mode == Mode::Page;
    reserve.trusts_lease = !matches!(options.level, ReadLevel::Linearizable | ReadLevel::Strong);
    reserve.pipelined = context.shared_settings.get().pipelined_transactions;
    context.member.reserve_with(reserve).await
}

/// Returns the reason why a transaction ended when it lost the writer.
pub(super) fn lost(error: WriteError) -> End {
    match error {
        WriteError::NotLeader { .. } | WriteError::NotDone => End::LeaderChanged,
        WriteError::Stopped => End::NodeStopped,
        error => End::Failed(error.to_string()),
    }
}

/// Converts a write error into a session error. A loss of leadership ends the session.
pub(super) fn session_error(error: WriteError) -> SessionError {
    match error {
        WriteError::NotLeader { .. } | WriteError::NotDone => {
            SessionError::Ended(End::LeaderChanged)
        }
        error => error.into(),
    }
}

/// The connection pragmas that precede all other statements of a deferred transaction. They are
/// held back because running them would fix the transaction's snapshot too early.
#[derive(Default)]
pub(super) struct LeadingPragmas(Request);

impl LeadingPragmas {
    /// Holds back `request` if it only sets connection pragmas, and returns its result.
    pub(super) fn hold(&mut self, request: &mut Request) -> Option<RunResult> {
        if !request.only_sets_connection_pragmas() {
            return None;
        }
        let written = |_: &Statement| Outcome::Written(Written::default());
        let outcomes = request.statements.iter().map(written).collect();
        self.0.statements.append(&mut request.statements);
        let reply = Reply { outcomes };
        Some(RunResult { reply, over: None })
    }

    /// Returns how long to wait for the writer, if the pragmas or `request` set a busy timeout.
    pub(super) fn wait(&self, request: &Request) -> Option<WriterWait> {
        let busy_max = request.busy_timeout().or_else(|| self.0.busy_timeout())?;
        Some(WriterWait::new(busy_max, ANONYMOUS))
    }

    /// Moves the pragmas to the front of `request`, and returns their number.
    pub(super) fn prepend_to(&mut self, request: &mut Request) -> usize {
        let count = self.0.statements.len();
        request.statements.splice(..0, self.0.statements.drain(..));
        count
    }

    /// Removes the outcomes of `count` prepended pragmas. If a pragma failed, its error remains as
    /// the response.
    pub(super) fn strip(reply: &mut Reply, count: usize) {
        let is_done = |outcome: &&Outcome| !matches!(outcome, Outcome::Failed(_));
        let done = reply.outcomes.iter().take(count).take_while(is_done);
        reply.outcomes.drain(..done.count());
    }
}
