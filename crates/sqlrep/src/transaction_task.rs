//! The task that owns a transaction's connection and decides whether the transaction is retried.
//!
//! The task runs on the node's threads, so it rolls back whatever happens to the caller's future.
//!
//! Invariant: once an attempt is lost, none of its statements runs and it isn't committed, even if
//! the application ignores the error.

use crate::backend::{Backend, QUEUED_TRANSACTIONS_MAX};
use crate::error::{Error, Result};
use crate::named::Named;
use crate::session::{BEGIN_READ, Session, Settings, Work};
use sqlrep_connection::Output;
use sqlrep_sql::Statement;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{SemaphorePermit, mpsc, oneshot};
use tokio::time::{Instant, timeout_at};

/// Time after the deadline in which the leader can still report that the wait for it has expired.
const BEGIN_GRACE: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    Read,
    Write,
}

pub(crate) enum Command {
    Run(Work, oneshot::Sender<Result<Output>>),
    End { commit: bool, next: NextSender },
}

/// What the caller does next.
#[derive(PartialEq, Eq)]
pub(crate) enum Next {
    RunClosure,
    Return,
}

pub(crate) type NextSender = oneshot::Sender<Result<Next>>;

pub(crate) struct TransactionTask {
    pub(crate) backend: Arc<Backend>,
    pub(crate) named: Arc<Named>,
    pub(crate) settings: Settings,
    pub(crate) access: Access,
}

impl TransactionTask {
    /// Runs attempts until one is final. A failed `send` means that the caller is gone.
    pub(crate) async fn run(self, mut commands: mpsc::Receiver<Command>, mut next: NextSender) {
        // The lock is unavailable only during a shutdown, which the closed channels report.
        let Ok(_call) = self.backend.calls.try_read() else {
            return;
        };
        let deadline = Instant::now() + self.settings.timeout;
        let mut failures = 0;
        let result = loop {
            let turn = tokio::select! {
                turn = self.wait_for_turn(failures, deadline) => turn,
                () = next.closed() => return,
            };
            let mut session = Session::new(&self.backend, self.settings);
            let begun = match &turn {
                Ok(_) => self.begin(&mut session, deadline).await,
                Err(error) => Err(error.clone()),
            };
            if begun.is_err() {
                break begun;
            }
            next.send(Ok(Next::RunClosure)).ok();
            let ended = serve(&mut session, &mut commands).await;
            session.roll_back().await;
            drop(turn);
            let Some((result, sender)) = ended else {
                return;
            };
            next = sender;
            let Err(error) = result else { break result };
            if let Err(error) = self.backend.back_off(error, failures, deadline).await {
                break Err(error);
            }
            failures += 1;
        };
        next.send(result.map(|()| Next::Return)).ok();
    }

    async fn wait_for_turn(
        &self,
        failures: u32,
        deadline: Instant,
    ) -> Result<Option<SemaphorePermit<'_>>> {
        let permits = match (self.access, failures) {
            (Access::Read, _) => return Ok(None),
            (Access::Write, 0) => 1,
            // Where transactions are optimistic, short ones could otherwise starve a long one.
            (Access::Write, _) => QUEUED_TRANSACTIONS_MAX,
        };
        let turns = &self.named.transactions;
        let turn = timeout_at(deadline, turns.acquire_many(permits)).await;
        Ok(Some(
            turn.map_err(|_| timed_out())?
                .expect("the semaphore is never closed"),
        ))
    }

    async fn begin(&self, session: &mut Session<'_>, deadline: Instant) -> Result<()> {
        let begin = async {
            session.select(&self.named).await?;
            if self.access == Access::Read {
                return session.send(&Statement::text(BEGIN_READ)).await;
            }
            session.wait_for_writer_until(deadline).await?;
            session.send(&Statement::text("BEGIN IMMEDIATE")).await
        };
        let begun = timeout_at(deadline + BEGIN_GRACE, begin).await;
        begun.map_err(|_| timed_out())?.map(drop)
    }
}

fn timed_out() -> Error {
    Error::Unavailable("timed out waiting for a leader or for other transactions".to_owned())
}

/// Runs the commands of one attempt, and returns its result. Returns `None` if the caller is gone.
async fn serve(
    session: &mut Session<'_>,
    commands: &mut mpsc::Receiver<Command>,
) -> Option<(Result<()>, NextSender)> {
    let mut lost: Option<Error> = None;
    loop {
        match commands.recv().await? {
            Command::Run(work, reply) => {
                let result = match &lost {
                    Some(error) => Err(error.clone()),
                    None => session.run(work).await,
                };
                if let (None, Err(error)) = (&lost, &result) {
                    lost = match error {
                        _ if session.is_autocommit() => Some(Error::RolledBack(error.to_string())),
                        Error::Sql { .. } | Error::Misuse(_) | Error::Conversion(_) => None,
                        _ => Some(error.clone()),
                    };
                }
                reply.send(result).ok();
            }
            Command::End { commit, next } => {
                let result = match lost {
                    Some(error) if commit || error.is_retryable() => Err(error),
                    None if commit => try_commit(session).await,
                    // The caller returns the closure's own error.
                    _ => Ok(()),
                };
                return Some((result, next));
            }
        }
    }
}

async fn try_commit(session: &mut Session<'_>) -> Result<()> {
    session.check_temp_objects().await?;
    session.send(&Statement::text("COMMIT")).await.map(drop)
}
