//! Stops a node: gracefully, after it has left its cluster, or because it was dropped.

use super::handle::Node;
use crate::directory::leave;
use crate::{LastNode, NodeError};
use futures_util::future::BoxFuture;
use sqlrep_backup::BackupError;
use sqlrep_core::{MemberError, NodeId, Transport};
use sqlrep_host::duties::checkpoint_and_close;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Time after which a stopping node leaves its checkpoint to the next start. Thousands of changed
/// databases can take minutes on a slow disk, and service managers don't wait that long.
const CHECKPOINT_MAX: Duration = Duration::from_secs(20);

impl Node {
    /// Rolls back open sessions, transfers leadership and stops Raft. From then on, other nodes
    /// must serve writes and consistent reads, but protocol servers may still respond to their
    /// clients. Call [`stop`](Self::stop) next.
    pub async fn retire(&self) {
        self.retire_boxed().await;
    }

    fn retire_boxed(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            self.service.sessions.registry.stop();
            self.service.peers.member.announce_stop();
            self.pages_stop.drain().await;
            self.service.extras.backups.stop_member(&self.left).await;
            self.service.sessions.registry.wait_until_empty().await;
        })
    }

    /// Returns this node's position if it has retired and no other node continues the backups.
    #[must_use]
    pub fn last_node(&self) -> Option<LastNode> {
        self.service.extras.backups.last_node()
    }

    /// Retires the node and ends its continuous backup. Fails unless the backup is complete or
    /// another node continues it.
    pub async fn finish_backup(&mut self) -> Result<(), BackupError> {
        self.retire().await;
        match self.backup.take() {
            Some(backup) => backup.end(self.last_node()).await,
            None => Ok(()),
        }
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
        let node = self.service.peers.node;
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
        Box::pin(self.service.peers.member.remove(node, wait_max))
    }

    /// Shuts down gracefully: stops accepting requests, transfers leadership, stops Raft, writes a
    /// checkpoint, closes the log and unlocks the data directory.
    pub async fn stop(self) {
        self.stop_boxed().await;
    }

    fn stop_boxed(self) -> BoxFuture<'static, ()> {
        Box::pin(self.shut_down())
    }

    async fn shut_down(mut self) {
        self.retire().await;
        let trusted = self.service.peers.member.status().out_of_service.is_none();
        if let Err(error) = self.finish_backup().await {
            tracing::error!(%error, "the backup is incomplete");
        }
        self.tasks.abort_all();
        while self.tasks.join_next().await.is_some() {}
        self.service.extras.feed.close().await;
        // With one database, memory and the spill file bound the checkpoint.
        let has_named = self.machine.replica().store().tenant_pages() > 0;
        let time_max = if has_named {
            CHECKPOINT_MAX
        } else {
            Duration::MAX
        };
        let machine = trusted.then(|| self.machine.clone());
        if let Err(error) = checkpoint_and_close(machine, &self.log, &self.env, time_max).await {
            tracing::warn!(
                %error,
                "failed to checkpoint at shutdown; the next start will replay the log"
            );
        }
        if self.left.load(Ordering::Acquire)
            && let Err(error) = self.empty_directory()
        {
            tracing::warn!(%error, "failed to empty the data directory after leaving the cluster");
        }
    }

    fn empty_directory(&self) -> Result<(), NodeError> {
        if self.forms_alone {
            let mut members = self
                .service
                .peers
                .member
                .membership()
                .borrow()
                .members
                .clone();
            members.remove(&self.service.peers.node);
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
        self.service.sessions.registry.stop();
        self.service.peers.member.abort();
        if let Some(tcp) = &self.service.peers.tcp {
            tcp.close();
        }
    }
}
