//! The task of one session, which runs calls in order and ends the transaction when it times out.

use super::dedup::CallDedup;
use super::transaction::{RunResult, Transaction, end_of};
use sqlrep_core::{Cancellation, IdempotencyKey};
use sqlrep_service::{CallNumber, Committed, End, SessionError};
use sqlrep_sql::{Reply, Request};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

/// Maximum number of queued calls per session. A client normally sends one call at a time.
pub(super) const CALLS_MAX: usize = 4;

type Sender<T> = oneshot::Sender<Result<T, SessionError>>;

/// A call from the session's client.
pub(super) enum Call {
    Run(Request, Option<CallNumber>, Sender<Reply>),
    Commit(Option<IdempotencyKey>, Sender<Committed>),
    Rollback(Sender<()>),
}

/// Sends the response to the session's last call.
pub(super) type FinalResponse = Box<dyn FnOnce() + Send>;

/// The state of an open session.
pub(super) struct SessionTask {
    pub(super) transaction: Box<dyn Transaction>,
    pub(super) calls: mpsc::Receiver<Call>,
    pub(super) dedup: CallDedup,
    /// Becomes true, or is closed, when the node stops.
    pub(super) stopping: watch::Receiver<bool>,
    pub(super) cancellation: Cancellation,
    pub(super) idle_max: Duration,
    pub(super) until: Instant,
}

/// Returns a closure that sends `what`. The closure does nothing if the client has disconnected.
fn respond_with<T: Send + 'static>(to: Sender<T>, what: Result<T, SessionError>) -> FinalResponse {
    Box::new(move || drop(to.send(what)))
}

fn no_response() -> FinalResponse {
    Box::new(|| ())
}

/// Returns the end of a session that an operator or its own client has canceled.
pub fn canceled() -> End {
    End::Failed("the transaction was canceled".to_owned())
}

/// Waits until the node stops, or the session is canceled or reaches its total timeout.
async fn wait_for_cutoff(
    stopping: &mut watch::Receiver<bool>,
    until: Instant,
    cancellation: &Cancellation,
) -> End {
    tokio::select! {
        biased;
        _ = stopping.wait_for(|stopping| *stopping) => End::NodeStopped,
        () = cancellation.canceled() => canceled(),
        () = tokio::time::sleep_until(until) => End::Total,
    }
}

impl SessionTask {
    /// Runs the session until it ends. Returns the reason, and a closure that responds to the last
    /// call.
    pub(super) async fn run_to_end(&mut self) -> (End, FinalResponse) {
        loop {
            let call = match self.next().await {
                Ok(call) => call,
                Err(end) => return (end, no_response()),
            };
            let over = match call {
                Call::Run(request, number, to) => self.run(request, number, to).await,
                Call::Commit(key, to) => self.commit(key, to).await,
                Call::Rollback(to) => Some((End::RolledBack, respond_with(to, Ok(())))),
            };
            if let Some(over) = over {
                return over;
            }
        }
    }

    async fn next(&mut self) -> Result<Call, End> {
        tokio::select! {
            biased;
            end = wait_for_cutoff(&mut self.stopping, self.until, &self.cancellation) => Err(end),
            end = self.transaction.lost() => Err(end),
            call = self.calls.recv() => call.ok_or(End::RolledBack),
            () = tokio::time::sleep(self.idle_max) => Err(End::Idle),
        }
    }

    async fn run(
        &mut self,
        request: Request,
        number: Option<CallNumber>,
        to: Sender<Reply>,
    ) -> Option<(End, FinalResponse)> {
        if let Some(known) = number.and_then(|number| self.dedup.known(number)) {
            respond_with(to, known)();
            return None;
        }
        let ran = tokio::select! {
            biased;
            end = wait_for_cutoff(&mut self.stopping, self.until, &self.cancellation) => {
                Err(SessionError::Ended(end))
            }
            ran = self.transaction.run(request) => ran,
        };
        let (end, result) = match ran {
            Ok(RunResult { reply, over }) => (over, Ok(reply)),
            Err(SessionError::Ended(end)) => (Some(end.clone()), Err(SessionError::Ended(end))),
            Err(error) => (None, Err(error)),
        };
        if let Some(number) = number {
            self.dedup.keep(number, &result);
        }
        let respond = respond_with(to, result);
        match end {
            Some(end) => Some((end, respond)),
            None => {
                respond();
                None
            }
        }
    }

    async fn commit(
        &mut self,
        key: Option<IdempotencyKey>,
        to: Sender<Committed>,
    ) -> Option<(End, FinalResponse)> {
        let committed = self.transaction.commit(key).await;
        let end = end_of(&committed);
        let respond = respond_with(to, committed);
        match end {
            Some(end) => Some((end, respond)),
            None => {
                respond();
                None
            }
        }
    }
}
