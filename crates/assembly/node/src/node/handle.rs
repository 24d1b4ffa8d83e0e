//! The public handle of a running node.

use crate::directory::DirectoryLock;
use crate::service::NodeService;
use crate::{Failure, JoinState, Mode, NodeError};
use futures_util::future::LocalBoxFuture;
use sqlrep_core::{IdempotencyKey, LogStore, MemberError, NodeId, ReadError, WriteError};
use sqlrep_disk::Disk;
use sqlrep_engine::machine::Machine;
use sqlrep_env::Env;
use sqlrep_page_server::PagesStop;
use sqlrep_raft_log::RaftLog;
use sqlrep_service::{
    Admin, Database, QueryOptions, Response, Session, SessionError, SessionOptions, Status,
    WriteOptions,
};
use sqlrep_sql::Request;
use sqlrep_state_machine::LocalReader;
use sqlrep_uploader::BackupThread;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;

/// A running node.
///
/// Dropping it without calling [`stop`](Self::stop) is equivalent to a crash: it stops serving,
/// also through the handles that remain, and another node can open its data directory immediately.
pub struct Node {
    pub(super) service: Arc<NodeService>,
    pub(super) machine: Arc<Machine>,
    pub(super) log: Arc<RaftLog>,
    pub(super) env: Env,
    pub(super) join_state: watch::Receiver<JoinState>,
    /// Receivers for fatal failures, one from the log and one from the checks of the cluster.
    pub(super) failed: [watch::Receiver<Option<Failure>>; 2],
    pub(super) tasks: JoinSet<()>,
    pub(super) pages_stop: PagesStop,
    pub(super) backup: Option<BackupThread>,
    pub(super) disk: Arc<dyn Disk>,
    pub(super) _lock: DirectoryLock,
    /// Whether the node has left its cluster. If so, stopping the node empties the data directory.
    pub(super) left: AtomicBool,
    /// Whether the node's options would make it form a new cluster on an empty directory.
    pub(super) forms_alone: bool,
}

impl Node {
    /// Returns the mode of the cluster that this node failed to join, if that mode differs from the
    /// node's and the node has never been part of a cluster. To join that cluster, stop the node,
    /// [discard](crate::directory::discard) its directory and start it in that mode.
    #[must_use]
    pub fn required_mode(&self) -> Option<Mode> {
        let is_rejected = matches!(*self.join_state.borrow(), JoinState::Rejected(_));
        let log = self.log.state();
        let is_empty = log.last.is_none() && log.vote.is_none_or(|vote| vote.term.0 == 0);
        let mode = self.service.peers.tcp.as_ref()?.other_mode()?;
        mode.parse().ok().filter(|_| is_rejected && is_empty)
    }

    /// Returns the interface for reads and writes.
    #[must_use]
    pub fn database(&self) -> Arc<dyn Database> {
        self.service.database.clone()
    }

    /// Returns the interface for status, membership and health checks.
    #[must_use]
    pub fn admin(&self) -> Arc<dyn Admin> {
        self.service.clone()
    }

    /// Returns this node's user-visible ID.
    #[must_use]
    pub fn id(&self) -> NodeId {
        self.service.peers.node.name()
    }

    /// Returns the `host:port` at which other nodes reach this node.
    #[must_use]
    pub fn raft_address(&self) -> &str {
        &self.service.members.raft_address
    }

    /// Waits until the node has formed or joined a cluster.
    ///
    /// # Errors
    ///
    /// Returns [`NodeError::Rejected`] with the reason if the node cannot join.
    pub async fn entered(&self) -> Result<(), NodeError> {
        let mut join_state = self.join_state.clone();
        let decided = join_state.wait_for(|now| *now != JoinState::Waiting).await;
        match decided.as_deref() {
            Ok(JoinState::Rejected(what)) => Err(NodeError::rejected(what.clone())),
            Ok(_) => Ok(()),
            Err(_) => Err(NodeError::rejected("the node has stopped")),
        }
    }

    /// Waits until this node can serve writes and linearizable reads.
    ///
    /// # Errors
    ///
    /// Fails like [`entered`](Self::entered), or if the node is not ready within `wait_max`.
    pub async fn ready(&self, wait_max: Duration) -> Result<(), NodeError> {
        let serve = async {
            self.entered().await?;
            loop {
                let health = self.service.health(true, wait_max).await;
                if health.store && health.sync == Some(Ok(())) {
                    return Ok(());
                }
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(wait_max, serve)
            .await
            .unwrap_or_else(|_| {
                Err(NodeError::rejected(format!(
                    "the node is not ready after {wait_max:?}"
                )))
            })
    }

    /// Executes and replicates a write request.
    ///
    /// # Errors
    ///
    /// See [`Database::execute`].
    pub async fn execute(&self, request: Request) -> Result<Response, WriteError> {
        self.service
            .database
            .execute(request, WriteOptions::default())
            .await
    }

    /// Executes a write request with an idempotency key. If the request is sent again with the same
    /// key, through any node, it is not executed again and returns the same response.
    ///
    /// # Errors
    ///
    /// See [`Database::execute`].
    pub async fn execute_once(
        &self,
        request: Request,
        key: IdempotencyKey,
    ) -> Result<Response, WriteError> {
        let options = WriteOptions {
            key: Some(key),
            ..WriteOptions::default()
        };
        self.service.database.execute(request, options).await
    }

    /// Opens an interactive transaction.
    ///
    /// # Errors
    ///
    /// See [`Database::begin`].
    pub async fn begin(&self, options: SessionOptions) -> Result<Box<dyn Session>, SessionError> {
        self.service.database.begin(options).await
    }

    /// Runs a query.
    ///
    /// # Errors
    ///
    /// See [`Database::query`].
    pub async fn query(
        &self,
        request: Request,
        options: QueryOptions,
    ) -> Result<Response, ReadError> {
        self.service.database.query(request, options).await
    }

    /// Returns the status of this node.
    #[must_use]
    pub fn status(&self) -> Status {
        self.service.status()
    }

    /// Returns a reader that runs queries directly on the caller's thread. It sees this node's
    /// committed state, which may be stale (consistency level `none`).
    #[must_use]
    pub fn reader(&self) -> LocalReader {
        self.service.database.storage.reader()
    }

    /// Returns the alarm with which a long-lived task of a server can fail this node.
    #[must_use]
    pub fn panic_alarm(&self) -> &sqlrep_core::PanicAlarm {
        self.service.peers.member.panic_alarm()
    }

    /// Waits for a fatal failure, after which the process must exit. A panic in a background task
    /// is a [`Failure::Raft`].
    pub async fn failed(&self) -> Failure {
        let [log, cluster] = self.failed.clone();
        tokio::select! {
            biased;
            failure = wait_for_failure(log) => failure,
            failure = wait_for_failure(cluster) => failure,
            error = self.member_failed() => match error {
                MemberError::Machine(error) => Failure::Disk(error.to_string()),
                other => Failure::Raft(other.to_string()),
            },
        }
    }

    fn member_failed(&self) -> LocalBoxFuture<'_, MemberError> {
        Box::pin(self.service.peers.member.failed())
    }
}

/// Waits for a failure. Never returns if the sender is dropped without reporting one.
async fn wait_for_failure(mut failures: watch::Receiver<Option<Failure>>) -> Failure {
    match failures.wait_for(Option::is_some).await.as_deref() {
        Ok(Some(failure)) => failure.clone(),
        _ => std::future::pending().await,
    }
}
