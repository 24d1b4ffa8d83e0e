//! The owner of a running node.

use crate::Pending;
use crate::backend::{Lifecycle, wait_for_end};
use crate::database::{DEFAULT_TIMEOUT, Database};
use crate::error::{Error, Result};
use crate::named::Named;
use crate::node_thread::{Endpoints, NodeThread};
use sqlrep_core::NodeId;
use sqlrep_service::Role;
use sqlrep_service::catalog::DEFAULT_DATABASE;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::thread::JoinHandle;
use tokio::sync::{oneshot, watch};

/// A running member of a cluster.
///
/// Dropping it has the effect of [`shutdown`](Self::shutdown), but blocks the thread meanwhile.
#[must_use = "the node shuts down when it is dropped"]
pub struct Node {
    pub(crate) lifecycle: Lifecycle,
    pub(crate) endpoints: Endpoints,
    pub(crate) default: Arc<Named>,
    stop: oneshot::Receiver<()>,
    /// The thread to wait for on drop.
    thread: Option<JoinHandle<()>>,
}

impl Node {
    /// Calls `run` on a new thread, and waits until it has started a node.
    pub(crate) async fn spawn(
        run: impl FnOnce(&mut NodeThread) -> Result<()> + Send + 'static,
    ) -> Result<Self> {
        let (publish, lifecycle) = watch::channel(Err(Error::Stopped));
        let (started, endpoints) = oneshot::channel();
        let (stopped, stop) = oneshot::channel();
        let (_waiting, starting) = watch::channel(());
        let mut host = NodeThread {
            starting,
            lifecycle: publish,
            started: Some(started),
            stop: stopped,
        };
        let thread = std::thread::Builder::new().name("sqlrep".to_owned());
        #[expect(clippy::disallowed_methods, reason = "the thread owns runtimes")]
        let thread = thread.spawn(move || {
            let result = catch_unwind(AssertUnwindSafe(|| run(&mut host)));
            if let Err(error) = result.unwrap_or_else(|_| Err(Error::node("its thread panicked"))) {
                tracing::error!(%error, "the node has stopped");
                host.reject_calls(error);
            }
        });
        let thread = Some(thread.map_err(Error::node)?);
        match endpoints.await {
            Ok(endpoints) => Ok(Self {
                lifecycle,
                endpoints,
                default: Named::new(DEFAULT_DATABASE),
                stop,
                thread,
            }),
            Err(_) => Err(wait_for_end(lifecycle).await),
        }
    }

    /// Returns a handle to the default database. Handles don't keep the node running.
    #[must_use]
    pub fn database(&self) -> Database {
        Database::new(self.lifecycle.clone(), self.default.clone())
    }

    /// Returns the node's ID.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.endpoints.id
    }

    /// Returns the `host:port` at which other nodes reach this node.
    #[must_use]
    pub fn raft_address(&self) -> &str {
        &self.endpoints.raft
    }

    /// Returns whether this node considers itself the leader. That can change at any time.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        matches!(&*self.lifecycle.borrow(), Ok(node) if node.admin.role() == Role::Leader)
    }

    /// Waits for up to 30 seconds until the node has joined its cluster and caught up with the
    /// leader. Statements do that too, so this is needed only to find problems early.
    ///
    /// Fails with [`Error::Node`] if a mount belongs to another cluster.
    pub fn ready(&self) -> Pending<'_, ()> {
        let caught_up = self.database().execute_batch("SELECT 1");
        Box::pin(async move {
            // A node admits no statement until it has compared its markers with its cluster.
            caught_up.await?;
            let mut mounts = self.endpoints.mounts.iter();
            let obstacle = mounts.find_map(|mount| mount.borrow().clone());
            obstacle.map_or(Ok(()), |why| Err(Error::Node(why)))
        })
    }

    /// Removes the member with this ID from the cluster, for example after its machine was lost.
    /// Fails with [`Error::Rejected`] if there is no such member. A removed node that still runs
    /// doesn't stop, and its reads fail.
    pub fn remove_member(&self, id: &str) -> Pending<'_, ()> {
        let id =
            NodeId::from_name(id).ok_or_else(|| Error::Misuse(format!("invalid node ID {id:?}")));
        Box::pin(async move {
            let (id, backend) = (id?, self.lifecycle.borrow().clone()?);
            // A lost machine would otherwise remain a voter after a typing error.
            self.ready().await?;
            let (admin, name) = (backend.admin.clone(), id.name());
            if !admin.status().members.iter().any(|it| it.id.name() == name) {
                return Err(Error::Rejected(format!("node {id} isn't a member")));
            }
            let removed = backend.run(async move { admin.remove(id, DEFAULT_TIMEOUT).await });
            let removed = removed
                .await
                .ok_or_else(|| Error::interrupted(&Error::Stopped))?;
            removed.map_err(|error| Error::by_retry(error.retry(), error.to_string()))
        })
    }

    /// Waits until the node stops by itself, for example because its disk failed or its cluster
    /// refused to let it join. Returns the reason.
    pub async fn failed(&self) -> Error {
        wait_for_end(self.lifecycle.clone()).await
    }

    /// Shuts down gracefully: gives running statements and transactions 5 seconds to finish,
    /// transfers leadership and releases the data directory. The node remains a member of its
    /// cluster. If the node has failed, this returns the reason.
    ///
    /// In statement mode, it also waits for a committed write that this node is executing.
    pub fn shutdown(mut self) -> Pending<'static, ()> {
        Box::pin(async move {
            self.thread = None;
            self.stop.close();
            match self.failed().await {
                Error::Stopped => Ok(()),
                error => Err(error),
            }
        })
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.stop.close();
        if self
            .thread
            .take()
            .is_some_and(|thread| thread.join().is_err())
        {
            tracing::error!("the node's thread panicked");
        }
    }
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Node").field(&self.endpoints).finish()
    }
}
