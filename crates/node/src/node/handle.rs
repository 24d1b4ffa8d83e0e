//! A running node: its components, background tasks and shutdown.
//!
//! ```text
//!   start: open the data directory ─► Member::start ─► form or join a cluster ─► serve
//!   stop:  drain ─► transfer leadership ─► stop Raft ─► checkpoint ─► close the log ─► unlock
//! ```
//!
//! # Invariants
//!
//! 1. The lock on the data directory is released last, and nothing is written afterwards.
//! 2. A failure that makes written data untrustworthy is reported by [`Node::failed`]. The node
//!    never tries to continue after it.
//!
//! The body of an async function, including everything that it awaits, is compiled in every crate
//! that awaits it. Calls into Raft are therefore wrapped in functions that return a boxed future,
//! so that they are compiled only once, in this crate.

use crate::backup::{BackupThread, LastNode};
use crate::locked_disk::DirectoryLock;
use crate::machine::Machine;
use crate::pages::PagesStop;
use crate::service::NodeService;
use crate::{Failure, Mode, NodeError, NodeOptions, leave};
use futures_util::future::{BoxFuture, LocalBoxFuture};
use sqlrep_core::{
    IdempotencyKey, LogStore, MemberError, NodeId, ReadError, StateMachine, Transport, WriteError,
};
use sqlrep_disk::Disk;
use sqlrep_env::{Actor, Env};
use sqlrep_raft_log::RaftLog;
use sqlrep_replica::{LocalReader, Replica};
use sqlrep_service::{
    Admin, Database, QueryOptions, Response, Session, SessionError, SessionOptions, Status,
    WriteOptions,
};
use sqlrep_sql::Request;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;

/// The progress of a node in forming or joining a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JoinState {
    /// The node is still forming or joining a cluster.
    Waiting,
    /// The node belongs to a cluster.
    Entered,
    /// The node cannot join a cluster, for the given reason.
    Refused(String),
}

/// A running node.
///
/// Dropping it without calling [`stop`](Self::stop) is equivalent to a crash: it stops serving,
/// also through the handles that remain, and another node can open its data directory immediately.
pub struct Node {
    pub(crate) service: Arc<NodeService>,
    pub(crate) machine: Arc<Machine>,
    pub(crate) replica: Arc<Replica>,
    pub(crate) log: Arc<RaftLog>,
    pub(crate) env: Env,
    pub(crate) join_state: watch::Receiver<JoinState>,
    /// Receivers for fatal failures, one from the log and one from the cluster settings check.
    pub(crate) failed: [watch::Receiver<Option<Failure>>; 2],
    pub(crate) raft_address: String,
    pub(crate) tasks: JoinSet<()>,
    pub(crate) pages_stop: PagesStop,
    pub(crate) backup: Option<BackupThread>,
    /// Set when Raft stops. Holds `None` if another node continues the backups.
    pub(crate) last_node: OnceLock<Option<LastNode>>,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) _lock: DirectoryLock,
    /// Whether the node has left its cluster. If so, stopping the node empties the data directory.
    pub(crate) left: AtomicBool,
    /// Whether the node's options would make it form a new cluster on an empty directory.
    pub(crate) forms_alone: bool,
}

impl Node {
    /// Opens the data directory and starts the node. Forming or joining a cluster continues in the
    /// background; [`entered`](Self::entered) waits for it. Opening the directory syncs files,
    /// which blocks the calling task. If the directory contains `raft/peers.json`, this call may
    /// first wait for the other nodes that the file lists.
    ///
    /// # Errors
    ///
    /// See [`NodeError`].
    pub async fn start(options: NodeOptions) -> Result<Self, NodeError> {
        crate::start::start(options).await
    }

    /// Returns the mode of the cluster that this node failed to join, if that mode differs from the
    /// node's and the node has never been part of a cluster. To join that cluster, stop the node,
    /// [discard](crate::directory::discard) its directory and start it in that mode.
    #[must_use]
    pub fn required_mode(&self) -> Option<Mode> {
        let is_refused = matches!(*self.join_state.borrow(), JoinState::Refused(_));
        let log = self.log.state();
        let is_empty = log.last.is_none() && log.vote.is_none_or(|vote| vote.term.0 == 0);
        let mode = self.service.info.tcp.as_ref()?.other_mode()?;
        mode.parse().ok().filter(|_| is_refused && is_empty)
    }

    /// Returns the interface for reads and writes.
    #[must_use]
    pub fn database(&self) -> Arc<dyn Database> {
        self.service.clone()
    }

    /// Returns the interface for status, membership and health checks.
    #[must_use]
    pub fn admin(&self) -> Arc<dyn Admin> {
        self.service.clone()
    }

    /// Returns this node's user-visible ID.
    #[must_use]
    pub fn id(&self) -> NodeId {
        self.service.info.node.name()
    }

    /// Returns the `host:port` at which other nodes reach this node.
    #[must_use]
    pub fn raft_address(&self) -> &str {
        &self.raft_address
    }

    /// Waits until the node has formed or joined a cluster.
    ///
    /// # Errors
    ///
    /// Returns [`NodeError::Refused`] with the reason if the node cannot join.
    pub async fn entered(&self) -> Result<(), NodeError> {
        let mut join_state = self.join_state.clone();
        let decided = join_state.wait_for(|now| *now != JoinState::Waiting).await;
        match decided.as_deref() {
            Ok(JoinState::Refused(what)) => Err(NodeError::refused(what.clone())),
            Ok(_) => Ok(()),
            Err(_) => Err(NodeError::refused("the node has stopped")),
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
                Err(NodeError::refused(format!(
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
        self.service.execute(request, WriteOptions::default()).await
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
        self.service.execute(request, options).await
    }

    /// Opens an interactive transaction.
    ///
    /// # Errors
    ///
    /// See [`Database::begin`].
    pub async fn begin(&self, options: SessionOptions) -> Result<Box<dyn Session>, SessionError> {
        self.begin_boxed(options).await
    }

    fn begin_boxed(
        &self,
        options: SessionOptions,
    ) -> BoxFuture<'_, Result<Box<dyn Session>, SessionError>> {
        Box::pin(self.service.session(options))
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
        self.service.query(request, options).await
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
        self.replica.reader(&self.service.shared_settings.get().sql)
    }

    /// Waits for a fatal failure, after which the process must exit.
    pub async fn failed(&self) -> Failure {
        let [log, settings] = self.failed.clone();
        tokio::select! {
            biased;
            failure = wait_for_failure(log) => failure,
            failure = wait_for_failure(settings) => failure,
            error = self.member_failed() => match error {
                MemberError::Machine(error) => Failure::Disk(error.to_string()),
                other => Failure::Raft(other.to_string()),
            },
        }
    }

    fn member_failed(&self) -> LocalBoxFuture<'_, MemberError> {
        Box::pin(self.service.member.failed())
    }

    /// Rolls back open sessions, transfers leadership and stops Raft. From then on, other nodes
    /// must serve writes and consistent reads, but protocol servers may still respond to their
    /// clients. Call [`stop`](Self::stop) next.
    pub async fn retire(&self) {
        self.retire_boxed().await;
    }

    fn retire_boxed(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            self.service.sessions.stop();
            self.pages_stop.drain().await;
            self.stop_member().await;
            self.service.sessions.wait_until_empty().await;
        })
    }

    /// Removes this node from the cluster. After a successful removal, [`stop`](Self::stop) empties
    /// the data directory, so that the node joins as a new member on its next start.
    ///
    /// Returns `false` if the removal was rejected or was not confirmed within `wait_max`. The node
    /// then keeps its data. A removal that timed out may still commit, so `false` does not
    /// guarantee that the node remains a member.
    ///
    /// The last voter cannot leave, nor can a voter whose removal would leave no reachable
    /// majority.
    pub async fn leave(&self, wait_max: Duration) -> bool {
        let node = self.service.info.node;
        match self.remove_boxed(node, wait_max).await {
            Ok(()) => self.left.store(true, Ordering::Release),
            Err(error) => {
                tracing::warn!(
                    %node,
                    %error,
                    "failed to leave the cluster; this node keeps its data and may still be a \
                     member"
                )
            }
        }
        self.left.load(Ordering::Acquire)
    }

    fn remove_boxed(
        &self,
        node: NodeId,
        wait_max: Duration,
    ) -> BoxFuture<'_, Result<(), MemberError>> {
        Box::pin(self.service.member.remove(node, wait_max))
    }

    /// Shuts down gracefully: stops accepting requests, transfers leadership, stops Raft, writes a
    /// checkpoint, closes the log and unlocks the data directory.
    pub async fn stop(mut self) {
        self.retire().await;
        let trusted = self.service.member.status().out_of_service.is_none();
        if let Err(error) = self.finish_backup().await {
            tracing::error!(%error, "the backup is incomplete");
        }
        self.tasks.abort_all();
        while self.tasks.join_next().await.is_some() {}
        self.service.feed.close().await;
        let (machine, log) = (self.machine.clone(), self.log.clone());
        let (sender, receiver) = oneshot::channel();
        let last = Actor::start(&*self.env.executor, "stop", 1, ());
        let queued = last.send(move |()| {
            // Never checkpoint a quarantined state (safety rule 16: repair below Raft).
            if trusted
                && let Some(durable) = log.durable()
                && let Err(error) = machine.checkpoint(durable, true)
            {
                tracing::warn!(
                    %error,
                    "failed to checkpoint at shutdown; the next start will replay the log"
                );
            }
            log.close(Box::new(move || {
                sender.send(()).ok();
            }));
        });
        assert_eq!(queued, Ok(()), "the queue of a new worker cannot be full");
        receiver.await.ok();
        if self.left.load(Ordering::Acquire)
            && let Err(error) = self.empty_directory()
        {
            tracing::warn!(%error, "failed to empty the data directory after leaving the cluster");
        }
    }

    fn empty_directory(&self) -> Result<(), NodeError> {
        if self.forms_alone {
            let mut members = self.service.member.membership().borrow().members.clone();
            members.remove(&self.service.info.node);
            let addresses: BTreeSet<_> = members.into_values().map(|one| one.peer.raft).collect();
            leave::save_members(&*self.disk, &Vec::from_iter(addresses))?;
        }
        leave::empty(&*self.disk)
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // The service can't be left to stop with its last reference, because the application's
        // handles, open sessions and the calls of other members all hold one.
        self.service.sessions.stop();
        self.service.member.abort();
        if let Some(tcp) = &self.service.info.tcp {
            tcp.close();
        }
    }
}

/// Waits for a failure. Never returns if the sender is dropped without reporting one.
async fn wait_for_failure(mut failures: watch::Receiver<Option<Failure>>) -> Failure {
    match failures.wait_for(Option::is_some).await.as_deref() {
        Ok(Some(failure)) => failure.clone(),
        _ => std::future::pending().await,
    }
}
