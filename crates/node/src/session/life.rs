//! The task of one session, which runs calls in order and ends the transaction when it times out.

use super::once::Once;
use super::transaction::{Ran, Transaction, end_of};
use sqlrep_core::IdempotencyKey;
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
pub(super) type Parting = Box<dyn FnOnce() + Send>;

/// The state of an open session.
pub(super) struct Life {
    pub(super) transaction: Box<dyn Transaction>,
    pub(super) calls: mpsc::Receiver<Call>,
    pub(super) once: Once,
    /// Becomes true, or is closed, when the node stops.
    pub(super) stopping: watch::Receiver<bool>,
    pub(super) idle_max: Duration,
    pub(super) until: Instant,
}

/// Returns a closure that sends `what`. It does nothing if the client has disconnected.
fn tell<T: Send + 'static>(to: Sender<T>, what: Result<T, SessionError>) -> Parting {
    Box::new(move || drop(to.send(what)))
}

fn nobody() -> Parting {
    Box::new(|| ())
}

/// Waits until the node stops or the session reaches its total timeout.
async fn cut(stopping: &mut watch::Receiver<bool>, until: Instant) -> End {
    tokio::select! {
        biased;
        _ = stopping.wait_for(|stopping| *stopping) => End::NodeStopped,
        () = tokio::time::sleep_until(until) => End::Total,
    }
}

impl Life {
    /// Runs the session until it ends. Returns the reason, and a closure that responds to the last
    /// call.
    pub(super) async fn live(&mut self) -> (End, Parting) {
        loop {
            let call = match self.next().await {
                Ok(call) => call,
                Err(end) => return (end, nobody()),
            };
            let over = match call {
                Call::Run(request, number, to) => self.run(request, number, to).await,
                Call::Commit(key, to) => self.commit(key, to).await,
                Call::Rollback(to) => Some((End::RolledBack, tell(to, Ok(())))),
            };
            if let Some(over) = over {
                return over;
            }
        }
    }

    async fn next(&mut self) -> Result<Call, End> {
        tokio::select! {
            biased;
            end = cut(&mut self.stopping, self.until) => Err(end),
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
    ) -> Option<(End, Parting)> {
        if let Some(known) = number.and_then(|number| self.once.known(number)) {
            tell(to, known)();
            return None;
        }
        let ran = tokio::select! {
            biased;
            end = cut(&mut self.stopping, self.until) => Err(SessionError::Ended(end)),
            ran = self.transaction.run(request) => ran,
        };
        let (end, answer) = match ran {
            Ok(Ran { reply, over }) => (over, Ok(reply)),
            Err(SessionError::Ended(end)) => (Some(end.clone()), Err(SessionError::Ended(end))),
            Err(error) => (None, Err(error)),
        };
        if let Some(number) = number {
            self.once.keep(number, &answer);
        }
        let parting = tell(to, answer);
        match end {
            Some(end) => Some((end, parting)),
            None => {
                parting();
                None
            }
        }
    }

    async fn commit(
        &mut self,
        key: Option<IdempotencyKey>,
        to: Sender<Committed>,
    ) -> Option<(End, Parting)> {
        let committed = self.transaction.commit(key).await;
        let end = end_of(&committed);
        let parting = tell(to, committed);
        match end {
            Some(end) => Some((end, parting)),
            None => {
                parting();
                None
            }
        }
    }
}
