//! Reading and writing.

use crate::{Session, SessionError, SessionOptions, Sessions};
use async_trait::async_trait;
use sqlrep_core::{EntryId, IdempotencyKey, ReadBound, ReadError, ReadLevel, WriteError};
use sqlrep_sql::{Outcome, Reply, Request};
use std::time::Duration;

/// How a write is to be treated.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct WriteOptions {
    /// How long the caller waits. None: 30 s. A request still unproposed then is certainly not done.
    pub wait_max: Option<Duration>,
    /// Makes a repetition of the request known again: it is done once, and answered alike.
    pub key: Option<IdempotencyKey>,
}

/// How a read is to be treated.
#[derive(Clone, Debug, PartialEq)]
pub struct QueryOptions {
    /// How fresh the answer has to be.
    pub level: ReadLevel,
    /// How old what it shows may be.
    pub bound: ReadBound,
    /// How long its SQL may run. None: no limit but the node's.
    pub run_max: Option<Duration>,
}

impl QueryOptions {
    /// Strict, on any node, with the limits of the node.
    #[must_use]
    pub fn linearizable() -> Self {
        Self {
            level: ReadLevel::Linearizable,
            bound: ReadBound::default(),
            run_max: None,
        }
    }
}

/// A reply and where it stands.
#[derive(Clone, Debug, PartialEq)]
pub struct Answer {
    /// One outcome per statement.
    pub reply: Reply,
    /// The entry that holds the write, or a read's barrier; none for a local read.
    pub entry: Option<EntryId>,
    /// Raft address of the leader that answered, if this node forwarded.
    pub served_by: Option<String>,
    /// Whether an earlier request under the same key did it: `entry` is where that stands.
    pub replayed: bool,
}

/// The response to a write, and its effect on the database.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Executed {
    /// The response.
    pub answer: Answer,
    /// Whether the request failed without changing anything. Errors in the reply don't imply this:
    /// `INSERT OR FAIL` keeps the rows before the error.
    pub failed: bool,
}

impl Executed {
    /// Derives the effect from a reply. `transaction` is [`Request::is_transaction`].
    #[must_use]
    pub fn new(mut answer: Answer, transaction: bool) -> Self {
        let reply = &mut answer.reply;
        let partly_applied = reply.take_partly_applied();
        let is_error = |outcome| matches!(outcome, &Outcome::Failed(_));
        let failed = match transaction {
            true => reply.outcomes.iter().any(is_error),
            false => reply.all_failed() && !partly_applied,
        };
        Self { answer, failed }
    }
}

/// A database of this cluster, whatever node and mode. Forwards to the leader where that is needed.
#[async_trait]
pub trait Database: Sessions {
    /// Replicates a request and answers once it is committed and applied.
    ///
    /// # Errors
    ///
    /// [`WriteError`]; its `retry` tells whether the write may have happened. An SQL error is an outcome in the answer.
    async fn execute(&self, request: Request, options: WriteOptions) -> Result<Answer, WriteError>;

    /// Like [`execute`](Self::execute), and also reports whether the request failed without effect.
    ///
    /// # Errors
    ///
    /// As [`execute`](Self::execute).
    async fn execute_with_effect(
        &self,
        request: Request,
        options: WriteOptions,
    ) -> Result<Executed, WriteError> {
        let transaction = request.is_transaction();
        let answer = self.execute(request, options).await?;
        Ok(Executed::new(answer, transaction))
    }

    /// Makes one attempt to execute independent requests in order, if possible in one log entry.
    ///
    /// Returns the results of the first requests, at least one unless `writes` is empty. The other
    /// requests were not attempted. No request overtakes an earlier one that can be retried. A
    /// request that [was not started](Reply::is_not_started) is retried under its key's
    /// [successor](IdempotencyKey::successor), any other request under the same key.
    async fn execute_batch(
        &self,
        writes: Vec<(Request, IdempotencyKey)>,
    ) -> Vec<Result<Executed, WriteError>> {
        let Some((request, key)) = writes.into_iter().next() else {
            return Vec::new();
        };
        let options = WriteOptions {
            wait_max: None,
            key: Some(key),
        };
        vec![self.execute_with_effect(request, options).await]
    }

    /// Checks a request against the limits that can be verified without executing it.
    ///
    /// # Errors
    ///
    /// The limit that the request exceeds.
    fn check_limits(&self, _request: &Request) -> Result<(), WriteError> {
        Ok(())
    }

    /// Runs statements that only read; one that would write is an outcome of its own.
    ///
    /// # Errors
    ///
    /// [`ReadError`].
    async fn query(&self, request: Request, options: QueryOptions) -> Result<Answer, ReadError>;

    /// Whether every statement only reads. A statement that doesn't even prepare counts as reading: its
    /// error is the same either way.
    async fn is_read_only(&self, request: &Request) -> bool;

    /// Opens an interactive transaction for one user.
    ///
    /// # Errors
    ///
    /// As [`Sessions::open`].
    async fn begin(&self, options: SessionOptions) -> Result<Box<dyn Session>, SessionError>;
}
