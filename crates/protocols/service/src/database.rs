//! The [`Database`] trait for queries and writes, with its options and responses.

use crate::monitor::{Caller, Listing};
use crate::{Session, SessionError, SessionOptions, Sessions};
use async_trait::async_trait;
use sqlrep_core::{EntryId, IdempotencyKey, ReadBound, ReadError, ReadLevel, WriteError};
use sqlrep_sql::{Reply, Request};
use std::time::Duration;

/// Options for a write.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct WriteOptions {
    /// Timeout for the write. `None` means 30 s. A request that has not been proposed when the
    /// timeout expires is guaranteed not to be executed.
    pub wait_max: Option<Duration>,
    /// Idempotency key. Requests with the same key are executed once and get the same response.
    pub key: Option<IdempotencyKey>,
    /// Maximum execution time of the SQL. It applies only in page mode, where one node executes it.
    pub run_max: Option<Duration>,
    /// The client that has sent the write.
    pub caller: Caller,
}

/// One write of a [batch](Database::execute_batch).
#[derive(Clone)]
pub struct BatchedWrite {
    /// The statements.
    pub request: Request,
    /// The idempotency key, with which the batch can be repeated.
    pub key: IdempotencyKey,
    /// See [`WriteOptions::run_max`].
    pub run_max: Option<Duration>,
    /// The result of [`Database::list_queued`], if the write has waited in a queue.
    pub listing: Option<Listing>,
}

impl BatchedWrite {
    /// Returns a write without a time limit or a listing.
    #[must_use]
    pub const fn new(request: Request, key: IdempotencyKey) -> Self {
        Self {
            request,
            key,
            run_max: None,
            listing: None,
        }
    }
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
    /// The client that has sent the query.
    pub caller: Caller,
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
            caller: Caller::default(),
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
    /// Whether this is a write that failed without changing anything. Errors in the reply don't
    /// imply this: `INSERT OR FAIL` keeps the rows before the error.
    pub failed: bool,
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

    /// Makes one attempt to execute independent requests in order, in a single log entry if
    /// possible.
    ///
    /// Returns results for a prefix of `writes`, with at least one result unless `writes` is empty.
    /// The remaining requests were not attempted. A request never overtakes an earlier request that
    /// can be retried. If a request [was not started](Reply::is_not_started), retry it under its
    /// key's [successor](IdempotencyKey::successor). Retry any other request under the same key.
    async fn execute_batch(&self, writes: Vec<BatchedWrite>) -> Vec<Result<Response, WriteError>> {
        let Some(first) = writes.into_iter().next() else {
            return Vec::new();
        };
        let options = WriteOptions {
            key: Some(first.key),
            run_max: first.run_max,
            ..WriteOptions::default()
        };
        vec![self.execute(first.request, options).await]
    }

    /// Lists a write that the caller has queued, so that an operator can see and cancel it. Returns
    /// `None` if the database has no such list.
    fn list_queued(&self, _request: &Request, _caller: &Caller) -> Option<Listing> {
        None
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
