//! The handle through which an application runs SQL.

use crate::Params;
use crate::Pending;
use crate::backend::{Backend, Lifecycle, wait_for_end};
use crate::error::{Error, Result};
use crate::named::Named;
use crate::restrictions::is_select;
use crate::row::{self, Extract, Row};
use crate::session::{Session, Settings, Work};
use crate::transaction::Transaction;
use crate::transaction_task::{Access, Next, TransactionTask};
use sqlrep_connection::Output;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

pub(crate) const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);

/// The longest timeout. It keeps deadlines from overflowing.
const TIMEOUT_MAX: Duration = Duration::from_secs(24 * 3600);

tokio::task_local! {
    /// The databases whose transactions' closures are running.
    static IN_TRANSACTION: Vec<Database>;
}

/// How recent the data of a SELECT must be. At every level, it includes the earlier writes through
/// the same [`Node`](crate::Node) value. After a restart, the level `None` includes older writes
/// only once [`Node::ready`](crate::Node::ready) has returned.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReadLevel {
    /// Reads this node's copy, which may be stale. This level works without a leader.
    None,
    /// Reads the leader's copy, and relies on the leader's lease instead of contacting a majority.
    Weak,
    /// Sees every write that was committed, through any node, before the read began.
    #[default]
    Linearizable,
    /// Like `Linearizable`, but slower, because the read is ordered through the Raft log.
    Strong,
}

/// A handle to the replicated database. It is cheap to clone, and many tasks can use it at once.
///
/// Like a connection pool, it gives every call and every transaction a connection of its own, with
/// foreign keys enforced. SQL that needs a longer-lived connection, such as a lone BEGIN, fails
/// with [`Error::Misuse`].
///
/// Calls wait for a leader and continue after a failover, without applying a write twice. If you
/// drop a call's future, its write may or may not be committed.
#[derive(Clone)]
pub struct Database {
    node: Lifecycle,
    named: Arc<Named>,
    pub(crate) settings: Settings,
}

impl Database {
    pub(crate) fn new(node: Lifecycle, named: Arc<Named>) -> Self {
        let settings = Settings {
            level: sqlrep_core::ReadLevel::Linearizable,
            timeout: DEFAULT_TIMEOUT,
        };
        Self {
            node,
            named,
            settings,
        }
    }

    /// Returns a handle whose SELECT statements and read transactions use `level`.
    #[must_use]
    pub fn with_read_level(&self, level: ReadLevel) -> Self {
        let mut handle = self.clone();
        handle.settings.level = match level {
            ReadLevel::None => sqlrep_core::ReadLevel::None,
            ReadLevel::Weak => sqlrep_core::ReadLevel::Weak,
            ReadLevel::Linearizable => sqlrep_core::ReadLevel::Linearizable,
            ReadLevel::Strong => sqlrep_core::ReadLevel::Strong,
        };
        handle
    }

    /// Returns a handle whose statements and transactions wait and retry for `timeout` instead of
    /// 30 seconds, up to one day. The timeout doesn't interrupt SQL or a transaction that is
    /// running. A single write that outlasts it fails with [`Error::UnknownOutcome`].
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        let mut handle = self.clone();
        handle.settings.timeout = timeout.min(TIMEOUT_MAX);
        handle
    }

    /// Runs one statement that returns no rows. Returns the number of rows that it inserted,
    /// updated or deleted.
    pub fn execute(&self, sql: &str, params: impl Params) -> Pending<'static, usize> {
        self.call(Work::execute(sql, params), row::CHANGES)
    }

    /// Like [`execute`](Self::execute) for an INSERT, UPDATE or DELETE, but a repetition with the
    /// same `key`, through any node, executes nothing and returns the first result. You can
    /// therefore repeat the call after [`Error::UnknownOutcome`], or after a crash of the process.
    ///
    /// A key has 1 to 64 printable ASCII characters, and lasts for a million log entries, or for at
    /// least five minutes if the keys exceed their memory. The call fails with [`Error::Rejected`]
    /// if the key belongs to another statement or to other parameters.
    pub fn execute_once(
        &self,
        key: &str,
        sql: &str,
        params: impl Params,
    ) -> Pending<'static, usize> {
        self.call(Work::once(key, sql, params), row::CHANGES)
    }

    /// Runs several statements without parameters, such as a schema, and stops at the first error.
    /// Each statement is committed separately, unless BEGIN and COMMIT enclose it.
    pub fn execute_batch(&self, sql: &str) -> Pending<'static, ()> {
        self.call(Work::batch(sql), |_| Ok(()))
    }

    /// Runs one statement, which may be a write with RETURNING, and returns all its rows.
    pub fn query(&self, sql: &str, params: impl Params) -> Pending<'static, Vec<Row>> {
        self.call(Work::query(sql, params), row::ALL)
    }

    /// Like [`query`](Self::query), but returns the first row or [`Error::NoRows`]. The statement
    /// runs to its end, so give it a LIMIT if it can have many rows.
    pub fn query_row(&self, sql: &str, params: impl Params) -> Pending<'static, Row> {
        self.call(Work::query(sql, params), row::FIRST)
    }

    /// Like [`query_row`](Self::query_row), but returns `None` if there is no row.
    pub fn query_opt(&self, sql: &str, params: impl Params) -> Pending<'static, Option<Row>> {
        self.call(Work::query(sql, params), row::OPTIONAL)
    }

    /// Runs `body`, written as `async |tx| { … }`, in a serializable transaction. The transaction
    /// is committed if `body` returns `Ok`, and rolled back if it fails, panics or is dropped.
    ///
    /// After a conflict or a failover, a new clone of `body` runs, so it should have no effects
    /// outside the database. It can borrow variables, but not mutably: return its results instead.
    ///
    /// Like BEGIN IMMEDIATE, a transaction makes other writers wait. It is rolled back after 10
    /// seconds without a statement, or after 5 minutes.
    ///
    /// # Errors
    ///
    /// Returns the error of `body`, or the reason why the transaction failed to begin or commit.
    // With `AsyncFn` or `AsyncFnMut`, the compiler can't prove that the future is `Send` if the
    // closure captures a reference.
    pub async fn transaction<T, E: From<Error>>(
        &self,
        body: impl AsyncFnOnce(&Transaction) -> Result<T, E> + Clone,
    ) -> Result<T, E> {
        self.repeat(Access::Write, body).await
    }

    /// Like [`transaction`](Self::transaction), but only reads one snapshot, and blocks no writer.
    ///
    /// # Errors
    ///
    /// Returns the error of `body`, or the reason why the snapshot is unavailable.
    pub async fn read_transaction<T, E: From<Error>>(
        &self,
        body: impl AsyncFnOnce(&Transaction) -> Result<T, E> + Clone,
    ) -> Result<T, E> {
        self.repeat(Access::Read, body).await
    }

    async fn repeat<T, E: From<Error>>(
        &self,
        access: Access,
        body: impl AsyncFnOnce(&Transaction) -> Result<T, E> + Clone,
    ) -> Result<T, E> {
        let task = TransactionTask {
            backend: self.backend()?,
            named: self.named.clone(),
            settings: self.settings,
            access,
        };
        let transaction = Transaction::begin(task).await?;
        let mut open = IN_TRANSACTION.try_with(Vec::clone).unwrap_or_default();
        open.push(self.clone());
        loop {
            let attempt = body.clone()(&transaction);
            let result = IN_TRANSACTION.scope(open.clone(), attempt).await;
            if transaction.end(result.is_ok()).await? == Next::Return {
                return result;
            }
        }
    }

    pub(crate) fn name(&self) -> &str {
        &self.named.name
    }

    pub(crate) fn backend(&self) -> Result<Arc<Backend>> {
        // A write would wait for the transaction that awaits it, and a read would miss its changes.
        let is_same = |it: &Self| it.node.same_channel(&self.node) && it.name() == self.name();
        if IN_TRANSACTION.try_with(|open| open.iter().any(is_same)) == Ok(true) {
            return Err(Error::misuse(
                "the Database was used inside its own transaction; use the closure's argument",
            ));
        }
        self.node.borrow().clone()
    }

    fn call<T: 'static>(&self, work: Result<Work>, extract: Extract<T>) -> Pending<'static, T> {
        let handle = self.clone();
        Box::pin(async move { extract(handle.run(work?).await?) })
    }

    fn run(self, work: Work) -> Pending<'static, Output> {
        Box::pin(async move {
            let (backend, settings) = (self.backend()?, self.settings);
            let only_reads = matches!(&work, Work::One(statement) if is_select(&statement.sql));
            let (own, named) = (backend.clone(), self.named);
            let call = backend.run(Box::pin(async move {
                let _call = own.calls.try_read().map_err(|_| Error::Stopped)?;
                let mut session = Session::new(&own, settings);
                session.select(&named).await?;
                session.run_alone(work).await
            }));
            match call.await {
                Some(result) => result,
                None if only_reads => Err(wait_for_end(self.node).await),
                None => Err(Error::interrupted(&wait_for_end(self.node).await)),
            }
        })
    }
}

impl fmt::Debug for Database {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Database").field(&self.settings).finish()
    }
}
