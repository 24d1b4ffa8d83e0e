//! The application's side of a transaction.

use crate::Params;
use crate::Pending;
use crate::error::{Error, Result};
use crate::restrictions::check_in_transaction;
use crate::row::{self, Extract, Row};
use crate::session::Work;
use crate::transaction_task::{Command, Next, TransactionTask};
use sqlrep_connection::Output;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::sync::{mpsc, oneshot};

/// An open transaction, which [`Database::transaction`](crate::Database::transaction) passes to its
/// closure.
///
/// As in SQLite, most SQL errors undo only their statement, and savepoints work. After an error
/// that ends the transaction, all further statements and the commit fail.
#[derive(Debug)]
pub struct Transaction {
    commands: mpsc::Sender<Command>,
    /// Number of statements whose results the application hasn't received.
    unfinished: AtomicUsize,
}

impl Transaction {
    /// Like [`Database::execute`](crate::Database::execute), within the transaction.
    pub fn execute(&self, sql: &str, params: impl Params) -> Pending<'_, usize> {
        self.call(Work::execute(sql, params), row::CHANGES)
    }

    /// Like [`Database::execute_batch`](crate::Database::execute_batch), within the transaction.
    pub fn execute_batch(&self, sql: &str) -> Pending<'_, ()> {
        self.call(Work::batch(sql), |_| Ok(()))
    }

    /// Like [`Database::query`](crate::Database::query), within the transaction.
    pub fn query(&self, sql: &str, params: impl Params) -> Pending<'_, Vec<Row>> {
        self.call(Work::query(sql, params), row::ALL)
    }

    /// Like [`Database::query_row`](crate::Database::query_row), within the transaction.
    pub fn query_row(&self, sql: &str, params: impl Params) -> Pending<'_, Row> {
        self.call(Work::query(sql, params), row::FIRST)
    }

    /// Like [`Database::query_opt`](crate::Database::query_opt), within the transaction.
    pub fn query_opt(&self, sql: &str, params: impl Params) -> Pending<'_, Option<Row>> {
        self.call(Work::query(sql, params), row::OPTIONAL)
    }

    fn call<T: 'static>(&self, work: Result<Work>, extract: Extract<T>) -> Pending<'_, T> {
        Box::pin(async move { extract(self.run(work?).await?) })
    }

    fn run(&self, work: Work) -> Pending<'_, Output> {
        Box::pin(async move {
            sqlrep_lexer::statements(work.sql()).try_for_each(check_in_transaction)?;
            let (reply, result) = oneshot::channel();
            self.send(Command::Run(work, reply)).await?;
            self.unfinished.fetch_add(1, Ordering::Relaxed);
            let result = result.await;
            self.unfinished.fetch_sub(1, Ordering::Relaxed);
            result.unwrap_or(Err(Error::Stopped))
        })
    }

    async fn send(&self, command: Command) -> Result<()> {
        self.commands
            .send(command)
            .await
            .map_err(|_| Error::Stopped)
    }

    pub(crate) fn begin(task: TransactionTask) -> Pending<'static, Self> {
        Box::pin(async move {
            let (commands, received) = mpsc::channel(1);
            let (next, begun) = oneshot::channel();
            let runtime = task.backend.runtime.clone();
            runtime.spawn(task.run(received, next));
            begun.await.map_err(|_| Error::Stopped)??;
            let unfinished = AtomicUsize::new(0);
            Ok(Self {
                commands,
                unfinished,
            })
        })
    }

    /// Ends the current attempt, whose closure has `succeeded` or failed.
    pub(crate) fn end(&self, succeeded: bool) -> Pending<'_, Next> {
        Box::pin(async move {
            // The application can't know whether a statement that it has canceled took effect.
            let is_complete = self.unfinished.swap(0, Ordering::Relaxed) == 0;
            let commit = succeeded && is_complete;
            let (next, ended) = oneshot::channel();
            self.send(Command::End { commit, next }).await?;
            match ended.await {
                Ok(Ok(Next::Return)) if succeeded && !is_complete => Err(Error::RolledBack(
                    "the future of a running statement was dropped".to_owned(),
                )),
                Ok(next) => next,
                Err(_) if commit => Err(Error::interrupted(&Error::Stopped)),
                Err(_) => Err(Error::Stopped),
            }
        })
    }
}
