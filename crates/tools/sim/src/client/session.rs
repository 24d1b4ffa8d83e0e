//! Interactive transactions: the client reads values, computes new values from them, and writes
//! those in the same session.
//!
//! ```text
//!   open ─► SELECT ─► (pause) ─► UPDATE ─► (pause) ─► COMMIT, ROLLBACK, or abandon the session
//!                        └─ another client may continue from here, through its own node
//! ```
//!
//! If two sessions are not serialized, an update is lost or a counter value is returned twice. A
//! session can have an effect only if its COMMIT was sent. A COMMIT with an unknown outcome is
//! retried with the same session ID.

use super::{Client, RETRIES, first_error, integers, numbers};
use crate::history::{CallResult, Operation, SessionEnd};
use sqlrep_core::{ReadBound, ReadLevel, Retry, WriteError};
use sqlrep_node::WRITE_WAIT_MAX;
use sqlrep_service::{
    CommitOptions, Committed, End, RunOptions, SessionError, SessionId, SessionOptions,
    WRITER_WAIT_MAX,
};
use sqlrep_sql::{Begin, Reply, Request, Statement};
use std::time::Duration;

/// The counter names for the ways in which sessions end.
pub(crate) const SESSION_ENDINGS: [&str; 5] = [
    "sessions committed",
    "sessions committed by another client",
    "sessions in conflict",
    "sessions rolled back",
    "sessions abandoned",
];

/// An open session that another client may continue.
pub(crate) struct SharedSession {
    open: OpenSession,
    operation: Operation,
    call: usize,
}

/// A session that has completed its reads.
struct OpenSession {
    id: SessionId,
    total_max: Duration,
    /// The statements that remain to be executed.
    writes: Vec<String>,
    /// The result of the call if the session commits.
    done: CallResult,
}

/// Returns the queries that a session runs first.
pub(super) fn reads(operation: &Operation) -> Vec<String> {
    match operation {
        Operation::Transfer { from, to, .. } => [from, to]
            .map(|account| format!("SELECT balance FROM accounts WHERE id = {account}"))
            .into(),
        Operation::Count { .. } => vec!["SELECT v FROM counter".to_owned()],
        other => unreachable!("this operation does not use a session: {other:?}"),
    }
}

/// Returns the writes that follow from the values read, and the result of the call if they commit.
pub(super) fn writes(operation: &Operation, values: &[i64]) -> (Vec<String>, CallResult) {
    match (operation, values) {
        (
            Operation::Transfer {
                number,
                from,
                to,
                amount,
                ..
            },
            [left, right],
        ) => {
            let (left, right) = (left - amount, right + amount);
            let sql = vec![
                format!("UPDATE accounts SET balance = {left} WHERE id = {from}"),
                format!("UPDATE accounts SET balance = {right} WHERE id = {to}"),
                format!("INSERT INTO transfers VALUES ({number})"),
            ];
            (sql, CallResult::Done)
        }
        (Operation::Count { .. }, [count]) => {
            let next = count + 1;
            let value = u64::try_from(next).expect("the counter is never negative");
            let sql = vec![format!("UPDATE counter SET v = {next}")];
            (sql, CallResult::Value(value))
        }
        other => unreachable!("expected one row per query: {other:?}"),
    }
}

fn rejected(why: &impl ToString) -> CallResult {
    CallResult::Rejected(why.to_string())
}

impl Client {
    /// Runs a transfer or an increment in a session.
    pub(super) async fn session(&self, operation: Operation, ending: SessionEnd) {
        let call = self.record_start(&operation);
        let result = match self.open_and_read(&operation).await {
            Err(result) => result,
            Ok(open) if ending == SessionEnd::HandOver => {
                return self.world.lend(SharedSession {
                    open,
                    operation,
                    call,
                });
            }
            Ok(open) => self.finish(open, ending).await,
        };
        self.record_end(call, &operation, &result);
    }

    /// Runs `sql` in a session that continues after failed statements, and then `writes`, which
    /// must succeed.
    pub(super) async fn run_session(&self, sql: &[String], writes: Vec<String>) -> CallResult {
        let begin = *self.random.pick(&[Begin::Deferred, Begin::Immediate]);
        let (id, total_max) = match self.begin(begin, ReadLevel::Weak).await {
            Ok(begun) => begun,
            Err(result) => return result,
        };
        if let Err(why) = self.run_in(id, total_max, sql).await {
            self.world.note(format_args!("{} ignores {why}", self.name));
        }
        let open = OpenSession {
            id,
            total_max,
            writes,
            done: CallResult::Done,
        };
        let ending =
            [SessionEnd::Commit, SessionEnd::RollBack][usize::from(self.random.chance(20))];
        self.finish(open, ending).await
    }

    /// Finishes a session that another client started.
    pub(super) async fn take_over(&self, lent: SharedSession) {
        let result = self.finish(lent.open, SessionEnd::HandOver).await;
        self.record_end(lent.call, &lent.operation, &result);
    }

    /// Opens a session and runs its reads. On failure, returns the result to record for the call.
    async fn open_and_read(&self, operation: &Operation) -> Result<OpenSession, CallResult> {
        let begin = *self.random.pick(&[Begin::Deferred, Begin::Immediate]);
        let level = *self
            .random
            .pick(&[ReadLevel::Linearizable, ReadLevel::Weak, ReadLevel::None]);
        let (id, total_max) = self.begin(begin, level).await?;
        let values = self.run_in(id, total_max, &reads(operation)).await;
        let values = match values {
            Ok(reply) => reply.outcomes.iter().flat_map(integers).collect::<Vec<_>>(),
            Err(why) => return Err(self.roll_back(id, total_max, why).await),
        };
        self.pause().await;
        let (writes, done) = writes(operation, &values);
        Ok(OpenSession {
            id,
            total_max,
            writes,
            done,
        })
    }

    async fn begin(
        &self,
        begin: Begin,
        level: ReadLevel,
    ) -> Result<(SessionId, Duration), CallResult> {
        let (wait_max, total_max) = (
            self.random.millis(300, 6_000),
            self.random.millis(1_000, 10_000),
        );
        let options = SessionOptions {
            level,
            bound: ReadBound {
                wait_max: Some(wait_max),
                ..ReadBound::default()
            },
            idle_max: self.random.millis(300, 3_000),
            total_max,
            ..SessionOptions::new(begin)
        };
        let opening = self.database.open(options.into());
        // In page mode, opening a session waits for a leader and then for the write lock.
        let limit = wait_max.max(WRITER_WAIT_MAX);
        match self
            .with_timeout_check("session begin", limit, opening)
            .await
        {
            Ok(id) => Ok((id, total_max)),
            Err(error) => Err(rejected(&error)),
        }
    }

    async fn pause(&self) {
        tokio::time::sleep(self.random.millis(0, 60)).await;
    }

    /// Runs the writes and ends the session.
    async fn finish(&self, open: OpenSession, ending: SessionEnd) -> CallResult {
        if let Err(why) = self.run_in(open.id, open.total_max, &open.writes).await {
            return self.roll_back(open.id, open.total_max, why).await;
        }
        self.pause().await;
        match ending {
            SessionEnd::Commit => self.commit(open, "sessions committed").await,
            SessionEnd::HandOver => {
                self.commit(open, "sessions committed by another client")
                    .await
            }
            SessionEnd::RollBack => {
                self.world.count("sessions rolled back");
                let why = "rolled back".to_owned();
                self.roll_back(open.id, open.total_max, why).await
            }
            SessionEnd::Abandon => {
                self.world.count("sessions abandoned");
                rejected(&"abandoned")
            }
        }
    }

    /// Runs statements in a session. Fails if the call or any of the statements fails.
    async fn run_in(
        &self,
        id: SessionId,
        total_max: Duration,
        sql: &[String],
    ) -> Result<Reply, String> {
        let request = Request {
            statements: sql.iter().map(Statement::text).collect(),
            ..Request::default()
        };
        let running = self.database.run(id, request, RunOptions::default());
        let ran = self
            .with_timeout_check("session statement", total_max, running)
            .await;
        let reply = ran.map_err(|error| error.to_string())?;
        first_error(&reply).map_or(Ok(reply), Err)
    }

    /// Rolls back a session for which no COMMIT was sent.
    async fn roll_back(&self, id: SessionId, total_max: Duration, why: String) -> CallResult {
        let rolling = self.database.rollback(id);
        let back = self
            .with_timeout_check("session rollback", total_max, rolling)
            .await;
        if let Err(SessionError::Ended(end @ (End::Committed(_) | End::Unknown(_)))) = back {
            self.world.problem(format_args!(
                "{}: a session ended as committed or unknown although no COMMIT was sent: {end}",
                self.name
            ));
        }
        CallResult::Rejected(why)
    }

    /// Commits the session, and retries while the outcome is unknown. A retry reports how the
    /// session ended.
    async fn commit(&self, open: OpenSession, counted: &'static str) -> CallResult {
        let mut doubt = match self.send_commit(&open).await {
            Err(error) if error.retry() == Retry::Ambiguous => error,
            Err(error) => {
                if error == SessionError::Write(WriteError::Conflict) {
                    self.world.count("sessions in conflict");
                }
                return rejected(&error);
            }
            Ok(_) => {
                self.world.count(counted);
                return open.done;
            }
        };
        for _ in 0..RETRIES {
            match self.send_commit(&open).await {
                Ok(_) | Err(SessionError::Ended(End::Committed(_))) => return open.done,
                Err(SessionError::Ended(end)) if end.retry() == Retry::Safe => {
                    return rejected(&end);
                }
                Err(error) => doubt = error,
            }
        }
        CallResult::Unknown(doubt.to_string())
    }

    async fn send_commit(&self, open: &OpenSession) -> Result<Committed, SessionError> {
        let limit = open.total_max + WRITE_WAIT_MAX;
        let committing = self.database.commit(open.id, CommitOptions::default());
        self.with_timeout_check("session commit", limit, committing)
            .await
    }

    /// Reads the counter twice in one read-only session, and checks that both reads return the same
    /// value.
    pub(super) async fn counter(&self) -> CallResult {
        let (id, total_max) = match self.begin(Begin::Read, ReadLevel::Linearizable).await {
            Ok(begun) => begun,
            Err(result) => return result,
        };
        let sql = ["SELECT v FROM counter".to_owned()];
        let first = self.run_in(id, total_max, &sql).await;
        self.pause().await;
        let again = self.run_in(id, total_max, &sql).await;
        let result = self
            .roll_back(id, total_max, "rolled back".to_owned())
            .await;
        let value = |reply: &Reply| numbers(&reply.outcomes[0])[0];
        match (first.as_ref().map(value), again.as_ref().map(value)) {
            (Ok(first), Ok(again)) if first != again => {
                self.world.problem(format_args!(
                    "{}: a read-only session saw {first} and then {again}",
                    self.name
                ));
                result
            }
            (Ok(value), _) => CallResult::Value(value),
            (Err(why), _) => CallResult::Rejected(why.clone()),
        }
    }
}
