//! The [`Database`] trait for queries and writes, with its options and responses.

use crate::monitor::Listing;
use crate::{Session, SessionError, SessionOptions, Sessions};
use async_trait::async_trait;
use sqlrep_core::{EntryId, IdempotencyKey, ReadBound, ReadError, ReadLevel, WriteError};
use sqlrep_sql::{Outcome, Reply, Request};
use std::time::Duration;

/// Options for a write.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct WriteOptions {
    /// Timeout for the write. `None` means 30 s. A request that has not been proposed when the
    /// timeout expires is guaranteed not to be executed.
    pub wait_max: Option<Duration>,
    /// Idempotency key. Requests with the same key are executed once and get the same response.
    pub key: Option<IdempotencyKey>,
}

/// Options for a query.
#[derive(Clone, Debug, PartialEq)]
pub struct QueryOptions {
    /// Read consistency level.
    pub level: ReadLevel,
    /// Limits on the staleness of the data.
    pub bound: ReadBound,
    /// Maximum execution time of the SQL. With `None`, only the node's own limit applies.
    pub run_max: Option<Duration>,
}

impl QueryOptions {
    /// Returns options for a linearizable read, which any node can serve, with the node's default
    /// limits.
    #[must_use]
    pub fn linearizable() -> Self {
        Self {
            level: ReadLevel::Linearizable,
            bound: ReadBound::default(),
            run_max: None,
        }
    }
}

/// The response to a query or a write: the SQL results and their position in the log.
#[derive(Clone, Debug, PartialEq)]
pub struct Response {
    /// One outcome per statement.
    pub reply: Reply,
    /// Log entry that contains the write, or the barrier entry of a strong read. `None` for a local
    /// read.
    pub entry: Option<EntryId>,
    /// Raft address of the leader that served the request, if this node forwarded it.
    pub served_by: Option<String>,
    /// Whether this is the stored response to an earlier request with the same idempotency key. If
    /// so, `entry` is the entry of that earlier request.
    pub replayed: bool,
}

/// The response to a write, and its effect on the database.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Executed {
    /// The response.
    pub answer: Response,
    /// Whether the request failed without changing anything. Errors in the reply don't imply this:
    /// `INSERT OR FAIL` keeps the rows before the error.
    pub failed: bool,
}

impl Executed {
    /// Derives the effect from a reply. `transaction` is [`Request::is_transaction`].
    #[must_use]
    pub fn new(mut answer: Response, transaction: bool) -> Self {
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

/// The cluster's database, accessible from any node and in either replication mode. Requests are
/// forwarded to the leader when necessary.
#[async_trait]
pub trait Database: Sessions {
    /// Replicates a request and returns after it is committed and applied.
    ///
    /// # Errors
    ///
    /// Returns a [`WriteError`], whose `retry` method indicates whether the write may have taken
    /// effect. SQL errors are not returned here; they are outcomes in the response.
    async fn execute(
        &self,
        request: Request,
        options: WriteOptions,
    ) -> Result<Response, WriteError>;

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

    /// Makes one attempt to execute independent requests in order, in a single log entry if
    /// possible.
    ///
    /// Returns results for a prefix of `writes`, with at least one result unless `writes` is empty.
    /// The remaining requests were not attempted. A request never overtakes an earlier request that
    /// can be retried. If a request [was not started](Reply::is_not_started), retry it under its
    /// key's [successor](IdempotencyKey::successor). Retry any other request under the same key.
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

    /// Lists a write that the caller has queued, so that an operator can see and cancel it. Returns
    /// `None` if the database has no such list.
    #[doc(hidden)]
    fn list_queued(&self, _request: &Request) -> Option<Listing> {
        None
    }

    /// Like [`execute_batch`](Self::execute_batch), for writes with their listings.
    #[doc(hidden)]
    async fn execute_listed(
        &self,
        writes: Vec<(Request, IdempotencyKey)>,
        _listed: Vec<Option<Listing>>,
    ) -> Vec<Result<Executed, WriteError>> {
        self.execute_batch(writes).await
    }

    /// Checks a request against the limits that can be verified without executing it.
    ///
    /// # Errors
    ///
    /// Fails with the limit that the request exceeds.
    fn check_limits(&self, _request: &Request) -> Result<(), WriteError> {
        Ok(())
    }

    /// Runs read-only statements. A statement that attempts to write gets an error outcome.
    ///
    /// # Errors
    ///
    /// Returns a [`ReadError`] if the node can't serve the read.
    async fn query(&self, request: Request, options: QueryOptions) -> Result<Response, ReadError>;

    /// Returns whether every statement is read-only. A statement that fails to prepare counts as
    /// read-only, because it fails with the same error on the read path and the write path.
    async fn is_read_only(&self, request: &Request) -> bool;

    /// Opens an interactive transaction that is owned by the returned handle.
    ///
    /// # Errors
    ///
    /// See [`Sessions::open`].
    async fn begin(&self, options: SessionOptions) -> Result<Box<dyn Session>, SessionError>;
}
