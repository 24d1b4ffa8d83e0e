//! Graceful shutdown of a member (safety rule 20: leadership transfer).
//!
//! ```text
//!   transfer leadership ─► reject new writes ─► wait for pending writes ─► apply a last cut
//!     ─► let the read lease expire ─► close the queue ─► stop Raft ─► close the writer
//!     ─► close the transport
//! ```

use crate::member::{Inner, Member};
use crate::state::{REPLAY_INTERRUPTED, Trust, TrustEvent};
use crate::{StateMachine, WriteError};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

impl<M: StateMachine> Member<M> {
    /// Shuts the member down gracefully.
    ///
    /// A leader first lets its proposed entries commit, transfers leadership, and forwards queued
    /// requests to the new leader. The member then rejects new requests, stops Raft, and closes the
    /// writer and the transport. Writes have up to twice `drain_ms` plus `transfer_ms` to finish.
    /// After that, queued writes fail as not executed and proposed writes fail with an unknown
    /// outcome. A second call waits for the first to finish.
    pub async fn stop(&self) {
        let inner = &self.inner;
        let mut stopped = inner.stopped.lock().await;
        if std::mem::replace(&mut *stopped, true) {
            return;
        }
        self.announce_stop();
        inner.reads.holder.stop_renewing();
        if inner.raft.leader_term().is_some() {
            // If all nodes are stopping, the transfer may leave the cluster without a leader.
            Box::pin(inner.settle_before_stop()).await;
        }
        Box::pin(inner.drain_writes()).await;
        Box::pin(inner.settle_before_stop()).await;
        inner.reads.holder.wait_until_expired().await;
        inner.writes.writers.close();
        inner.raft.stop().await;
        inner.abandon_work();
        for database in inner.state.writing.all() {
            let (sender, closed) = oneshot::channel();
            database.epochs.close(move || {
                sender.send(()).ok();
            });
            closed.await.ok();
        }
        inner.raft.shared.transport.close();
    }

    /// Keeps the leader from preferring this member, which is about to stop.
    #[doc(hidden)]
    pub fn announce_stop(&self) {
        self.inner.membership.is_stopping.get_or_init(|| ());
    }

    /// Stops the member without waiting for anything, even if it has other clones. A clone may
    /// belong to a call that the member itself is serving, and would then keep it running.
    #[doc(hidden)]
    pub fn abort(&self) {
        let inner = &self.inner;
        inner.writes.pending.close();
        inner.writes.writers.close();
        inner.abandon_work();
        let raft = inner.raft.clone();
        inner.runtime.spawn(async move { raft.stop().await });
    }
}

impl<M: StateMachine> Inner<M> {
    /// Lets another member take over, even if nobody waits for [`Member::failed`].
    pub(super) async fn stop_after_a_panic(self: Arc<Self>) {
        let why = self.tasks.alarm.raised().await;
        tracing::error!(node = %self.state.node, "stopping Raft, because {why}");
        self.raft.stop().await;
    }

    /// Aborts the background tasks and a running write, and fails the writes already proposed.
    fn abandon_work(&self) {
        self.tasks.abort_all();
        if *self.state.trust.borrow() == Trust::Replaying {
            // The last checkpoint must not store results that haven't been verified.
            let why = REPLAY_INTERRUPTED.to_owned();
            self.state.update_trust(TrustEvent::Unreadable(why));
        }
        self.state.writing.shut();
        let cause = "the node stopped before the request was committed".to_owned();
        self.state.writing.fail_all(&WriteError::Unknown { cause });
    }

    /// Transfers leadership and waits for pending writes to finish.
    async fn drain_writes(&self) {
        let settings = &self.state.settings;
        let drain = Duration::from_millis(settings.drain_ms);
        let bound = drain + Duration::from_millis(settings.transfer_ms);
        if tokio::time::timeout(bound, self.transfer_leadership())
            .await
            .is_err()
        {
            tracing::warn!(
                node = %self.state.node,
                "leadership transfer timed out during shutdown"
            );
        }
        self.raft.enable_elections(false);
        self.writes.pending.close();
        let ended = tokio::time::timeout(drain, self.writes.pending.wait_until_empty());
        if ended.await.is_err() {
            tracing::warn!(node = %self.state.node, "shutting down with writes still pending");
        }
    }

    /// Transfers leadership to another voter, if possible.
    async fn transfer_leadership(&self) {
        if self.raft.leader_term().is_none() {
            return;
        }
        if let Err(undone) = self.membership.transfer_here(None).await {
            let error = undone.error();
            tracing::info!(
                node = %self.state.node,
                %error,
                "failed to transfer leadership during shutdown"
            );
            return;
        }
        // The final status shows whether the cluster continues. It names the new leader only once
        // this node has handled a request from that leader.
        let deadline = tokio::time::Instant::now() + self.raft.election_timeout_max();
        while self.raft.recent_leader().is_none() && self.raft.poll_leader(deadline).await {}
    }
}
