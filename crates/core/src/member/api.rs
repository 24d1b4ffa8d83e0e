//! The public methods of [`Member`]. Each method delegates to the responsible component.

use crate::cluster::{BootstrapPlan, JoinOutcome};
use crate::deadline::after;
use crate::divergence::Comparison;
use crate::member::{Member, checkpoints};
use crate::peers::{ChangeError, ChangeRequest, PeerError, PeerRequest, PeerResponse};
use crate::state::Cluster;
use crate::write::{ReserveOptions, Reserved, Route, WriterHolder, Written};
use crate::{
    Cancellation, EntryId, IdempotencyKey, LogIndex, MachineError, MemberError, NodeId, Peer,
    ReadBound, ReadError, ReadLevel, ReadPermit, StateMachine, WriteError,
};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// Writes.
impl<M: StateMachine> Member<M> {
    /// Replicates `request`. Returns the reply only after the request has been committed, and
    /// applied on the leader.
    ///
    /// # Errors
    ///
    /// Can return any [`WriteError`]. After `wait_max`, the request is either withdrawn or reported
    /// as having an unknown outcome.
    pub async fn write(
        &self,
        request: M::Request,
        route: Route,
        wait_max: Duration,
    ) -> Result<Written<M::Reply>, WriteError> {
        self.write_keyed(request, None, route, wait_max).await
    }

    /// Replicates `request`, unless it was already executed with the same `key`, in which case the
    /// original reply is returned.
    ///
    /// # Errors
    ///
    /// As for [`write`](Self::write).
    pub async fn write_keyed(
        &self,
        request: M::Request,
        key: Option<IdempotencyKey>,
        route: Route,
        wait_max: Duration,
    ) -> Result<Written<M::Reply>, WriteError> {
        let (writes, never) = (&self.inner.writes, Cancellation::default());
        writes
            .write((self.binding(), request), key, route, wait_max, never)
            .await
    }

    /// Like [`write_keyed`](Self::write_keyed) with [`Route::Forward`]. `cancellation` reaches the
    /// write only on this node, and the caller must pass it on to another leader.
    #[doc(hidden)]
    pub async fn write_cancelable(
        &self,
        request: M::Request,
        key: Option<IdempotencyKey>,
        wait_max: Duration,
        cancellation: Cancellation,
    ) -> Result<Written<M::Reply>, WriteError> {
        let (writes, route) = (&self.inner.writes, Route::Forward);
        (writes.write(
            (self.binding(), request),
            key,
            route,
            wait_max,
            cancellation,
        ))
        .await
    }

    /// Withdraws the writes in this node's queues that have this [name](Cancellation::name).
    /// Returns whether there was such a write, and no earlier attempt has executed it.
    #[doc(hidden)]
    #[must_use]
    pub fn cancel_queued(&self, name: u64) -> bool {
        self.inner.writes.cancel_queued(name)
    }

    /// Makes one attempt to replicate `writes` in order, in one log entry. Each write is a separate
    /// request.
    ///
    /// Returns the results for a prefix of `writes`, with at least one result unless `writes` is
    /// empty. The remaining writes were not attempted. No write overtakes an earlier write that can
    /// be retried.
    pub async fn write_batch(
        &self,
        writes: Vec<(M::Request, IdempotencyKey)>,
        wait_max: Duration,
    ) -> Vec<Result<Written<M::Reply>, WriteError>> {
        let batch = self
            .inner
            .writes
            .write_batch(self.binding(), writes, wait_max);
        Box::pin(batch).await
    }

    /// Looks up `key` with a linearizable read. Returns the entry that recorded the key, and the
    /// reply if it was stored.
    ///
    /// # Errors
    ///
    /// As for [`permit`](Self::permit).
    pub async fn find_key(
        &self,
        key: &IdempotencyKey,
    ) -> Result<Option<(EntryId, Option<M::Reply>)>, ReadError> {
        let permit = self
            .permit(ReadLevel::Linearizable, ReadBound::default())
            .await?;
        let state = &self.inner.state;
        // A permit waits only for an entry's pages. The entry's keys are published later.
        let published = state
            .applied
            .subscribe()
            .wait_for(|at| *at >= permit.at)
            .await
            .is_ok();
        if !published {
            return Err(ReadError::Stopped);
        }
        let key = key
            .of_request(&[], LogIndex::default())
            .within(self.binding().id);
        let Some((at, reply)) = state.keys.borrow().find(&key) else {
            return Ok(None);
        };
        let reply = reply.map(|bytes| state.machine.decode_reply(&bytes));
        let unreadable = |error: MachineError| ReadError::Failed {
            what: format!("failed to decode a stored reply: {error}"),
        };
        Ok(Some((at, reply.transpose().map_err(unreadable)?)))
    }

    /// Waits in the write queue for exclusive use of the writer, then begins a transaction on the
    /// newest state. If `base` is given, the newest state must be that version (see
    /// [`Interactive::begin`](crate::Interactive::begin)).
    ///
    /// # Errors
    ///
    /// - [`WriteError::NotLeader`] on any node but the leader, because this call is never
    ///   forwarded.
    /// - [`WriteError::Conflict`] if the newest state is not `base`.
    /// - [`WriteError::Expired`] if the writer did not become available within `wait_max`.
    /// - Also [`WriteError::Overloaded`], [`WriteError::DiskFull`], [`WriteError::Stopped`],
    ///   [`WriteError::NotDone`], [`WriteError::Failed`] and [`WriteError::Unsupported`].
    pub async fn reserve(
        &self,
        base: Option<u64>,
        wait_max: Duration,
    ) -> Result<Reserved<M>, WriteError> {
        let options = ReserveOptions {
            base,
            ..ReserveOptions::new(wait_max)
        };
        self.reserve_with(options).await
    }

    /// Like [`reserve`](Self::reserve), with more options.
    ///
    /// # Errors
    ///
    /// As for [`reserve`](Self::reserve).
    pub async fn reserve_with(&self, options: ReserveOptions) -> Result<Reserved<M>, WriteError> {
        self.reserve_notifying(options, || {}).await
    }

    /// Like [`reserve_with`](Self::reserve_with), but first calls `on_busy` if another transaction
    /// holds the writer or is ahead in the queue.
    ///
    /// # Errors
    ///
    /// As for [`reserve`](Self::reserve).
    pub async fn reserve_notifying(
        &self,
        options: ReserveOptions,
        on_busy: impl FnOnce(),
    ) -> Result<Reserved<M>, WriteError> {
        let reserved = self
            .inner
            .writes
            .reserve(self.binding(), options, on_busy)
            .await?;
        // No change of the binding can be proposed while the transaction has the writer.
        self.is_bound()
            .then_some(reserved)
            .ok_or(WriteError::Unbound)
    }

    /// Waits for the writer like a transaction, and runs `work` once all earlier writes are
    /// applied. Later writes stay queued until `work` has finished, or until this node loses its
    /// leadership. `work` can therefore [load](Self::load_part) a state that it has derived from
    /// the current state. A load that is in progress ends first.
    ///
    /// # Errors
    ///
    /// As for [`reserve`](Self::reserve). `work` hasn't started in that case.
    pub async fn pause_writes<T>(
        &self,
        mut options: ReserveOptions,
        work: impl Future<Output = T>,
    ) -> Result<T, WriteError> {
        // One load runs at a time, and the paused writes must not wait for another one.
        let waited = self.inner.writes.wait_for_no_load(options.wait_max).await?;
        options.wait_max = options.wait_max.saturating_sub(waited);

        // A pause aborts the transaction that holds the writer, so wait for the writer first.
        options.interactive = false;
        let reserved = self.reserve_with(options).await?;
        let leadership = self.leadership()?;
        let writer = self.inner.writes.writers.get(self.binding().id).await?;
        let pause = writer.queue.pause();
        drop(reserved);
        let mut work = std::pin::pin!(async {
            writer.drained().await;
            work.await
        });
        tokio::select! {
            biased;
            done = &mut work => return Ok(done),
            () = leadership.lost() => drop(pause),
        }
        Ok(work.await)
    }

    /// Returns the transaction that holds the writer. Only the leader has one.
    #[must_use]
    pub fn writer_holder(&self) -> Option<WriterHolder> {
        self.inner
            .writes
            .writers
            .find(self.binding().id)?
            .queue
            .holder()
    }

    /// Proposes one part of a state that will replace the cluster's state. Parts are numbered from
    /// 1, and each holds a few MiB of [`SnapshotSource`](crate::SnapshotSource) chunks. A repeated
    /// part has no effect, so the call can be retried after any error.
    ///
    /// `load` is a random number that identifies this load. `base` is the checksum of the state
    /// from which the new state was derived. If it is given, the load succeeds only if nothing else
    /// is written between that state and the end of the load.
    ///
    /// # Errors
    ///
    /// - [`WriteError::NotLeader`] on any node but the leader, because this call is never
    ///   forwarded.
    /// - [`WriteError::Conflict`] if the current state is not `base`.
    /// - [`WriteError::Overloaded`] if another load is in progress.
    /// - [`WriteError::Failed`] if another load has started or an earlier part is missing. Restart
    ///   the load.
    /// - Also [`WriteError::NotDone`], [`WriteError::DiskFull`], [`WriteError::Unknown`] and
    ///   [`WriteError::Stopped`].
    pub async fn load_part(
        &self,
        load: u64,
        part: u32,
        chunks: &[Bytes],
        base: Option<u64>,
    ) -> Result<(), WriteError> {
        let writes = &self.inner.writes;
        writes
            .load_part(self.binding(), load, part, chunks, base)
            .await
    }

    /// Finishes a load of `parts` parts. All nodes replace their state at the returned entry. Other
    /// requests wait in the meantime, and an open transaction on the writer is rolled back. With 0
    /// parts, the load is discarded.
    ///
    /// # Errors
    ///
    /// As for [`load_part`](Self::load_part), and [`WriteError::Failed`] if the parts do not form a
    /// complete state. Every error except [`WriteError::Unknown`] leaves the state unchanged.
    pub async fn load_end(&self, load: u64, parts: u32) -> Result<EntryId, WriteError> {
        self.inner
            .writes
            .load_end(self.binding(), load, parts)
            .await
    }
}

/// Reads.
impl<M: StateMachine> Member<M> {
    /// Waits until a read with this level and bound may run on this node. The reader must be opened
    /// after this call returns. Linearizable and strong reads can run on any node, and weak reads
    /// only on the leader.
    ///
    /// # Errors
    ///
    /// Can return any [`ReadError`].
    pub async fn permit(
        &self,
        level: ReadLevel,
        bound: ReadBound,
    ) -> Result<ReadPermit, ReadError> {
        self.permit_for(level, bound, None).await
    }

    /// Like [`permit`](Self::permit), for a read of nothing but the contents of this handle's
    /// database. The applied position, the keys and the catalog may lag behind the permit.
    #[doc(hidden)]
    pub async fn permit_contents(
        &self,
        level: ReadLevel,
        bound: ReadBound,
    ) -> Result<ReadPermit, ReadError> {
        self.permit_for(level, bound, Some(self.binding().id)).await
    }

    async fn permit_for(
        &self,
        level: ReadLevel,
        bound: ReadBound,
        only: Option<crate::DatabaseId>,
    ) -> Result<ReadPermit, ReadError> {
        let inner = &self.inner;
        let permit = inner.reads.permit(level, bound, only).await?;
        self.check_bound()?;
        // The other levels need a leader, and a node that has one has joined again.
        if permit.level == ReadLevel::None
            && inner.membership.is_removed()
            && inner.raft.recent_leader().is_none()
        {
            let what = "this node was removed from its cluster, so its database is outdated; \
                        read from a member";
            return Err(ReadError::Failed { what: what.into() });
        }
        Ok(permit)
    }

    /// Waits like a linearizable [`permit`](Self::permit), but without a round trip while this node
    /// has a read lease, which the call also requests. Returns the time that the lease had left
    /// when the call began, or zero if there was none. For that time, a state stays up to date
    /// unless it lacks an entry that is passed to the [observer](Self::observe_frontier).
    ///
    /// # Errors
    ///
    /// Can return any [`ReadError`].
    #[doc(hidden)]
    pub async fn permit_by_lease(&self, bound: ReadBound) -> Result<Duration, ReadError> {
        let remaining = self.inner.reads.permit_by_lease(bound).await?;
        self.check_bound().map(|()| remaining)
    }

    /// Sets the function that is called with an entry before any node can expose it, as long as
    /// this node has a lease. The function must neither block nor call the member. If readers may
    /// still use an older state, it returns a future that delays the entry until none can.
    #[doc(hidden)]
    pub fn observe_frontier(
        &self,
        observer: impl Fn(EntryId) -> Option<BoxFuture<'static, ()>> + Send + 'static,
    ) {
        self.inner.state.frontier.set_observer(Box::new(observer));
    }

    /// Checks, after a read has run, whether its results may be returned (safety rule 42: leases).
    /// Returns `None` if the results are valid. Returns a new permit if the lease of a weak read
    /// has expired or been replaced and newer entries have been committed. The read must then run
    /// again under that permit, as a linearizable read.
    ///
    /// # Errors
    ///
    /// Can return any [`ReadError`]. The deadline of the original read applies.
    pub async fn recheck(&self, permit: &ReadPermit) -> Result<Option<ReadPermit>, ReadError> {
        let again = self.inner.reads.recheck(permit).await?;
        again
            .map(|again| self.check_bound().map(|()| again))
            .transpose()
    }
}

/// Cluster management.
impl<M: StateMachine> Member<M> {
    /// Bootstraps a cluster with these members. Call it once, on one of the members. Every member
    /// must have been started with a [`Genesis`](crate::Genesis).
    ///
    /// # Errors
    ///
    /// Returns [`MemberError::Rejected`] if this node already has a log, is not one of `members`,
    /// or has no genesis.
    pub async fn bootstrap(&self, members: BTreeMap<NodeId, Peer>) -> Result<(), MemberError> {
        self.inner.membership.form(members).await
    }

    /// Runs until this node is a member of a cluster, bootstrapping or joining one if necessary.
    /// Unreachable addresses are retried. The guarantee that at most one cluster is formed does not
    /// depend on clocks.
    ///
    /// # Errors
    ///
    /// - [`MemberError::Settings`] if the plan is inconsistent.
    /// - [`MemberError::Rejected`] for a problem that waiting cannot resolve.
    /// - [`MemberError::Disagrees`] if this node's settings differ from the cluster's.
    /// - [`MemberError::Timeout`] after `wait_max`.
    ///
    /// An existing member that could not announce its new address gets [`MemberError::Timeout`] or
    /// [`MemberError::NotLeader`], but remains a member.
    pub async fn join_or_bootstrap(&self, plan: BootstrapPlan) -> Result<JoinOutcome, MemberError> {
        self.inner.membership.join_or_bootstrap(plan).await
    }

    /// Describes what [`join_or_bootstrap`](Self::join_or_bootstrap) last waited for.
    #[doc(hidden)]
    #[must_use]
    pub fn join_obstacle(&self) -> Option<String> {
        self.inner.membership.join_obstacle.lock().clone()
    }

    /// Adds `node`, which runs at `peer`, to the cluster. It joins as a learner and, if `voter` is
    /// set, is promoted once it has caught up. For an existing member with the same data directory,
    /// this updates the addresses and never demotes a voter. Can be called on any member.
    ///
    /// # Errors
    ///
    /// Returns [`MemberError::Rejected`] if the id belongs to another directory, if the directory
    /// or an address is still used by another id, or if the directory is also in use at its old
    /// address. Returns [`MemberError::NotLeader`] or [`MemberError::Timeout`] if the change did
    /// not finish within `wait_max`. A retry resumes the change.
    pub async fn join(
        &self,
        node: NodeId,
        peer: Peer,
        voter: bool,
        wait_max: Duration,
    ) -> Result<(), MemberError> {
        let change = ChangeRequest::Join { node, peer, voter };
        self.change(change, wait_max).await
    }

    /// Removes `node` from the cluster, or does nothing if it is not a member. Can be called on any
    /// member. If `node` is the leader, it transfers leadership first. Raft does not notify the
    /// removed node, which detects the removal by probing.
    ///
    /// # Errors
    ///
    /// Returns [`MemberError::Rejected`] if no voter, or too few responsive voters, would remain.
    /// Returns [`MemberError::NotLeader`] or [`MemberError::Timeout`] if the change did not finish
    /// within `wait_max`.
    pub async fn remove(&self, node: NodeId, wait_max: Duration) -> Result<(), MemberError> {
        let change = ChangeRequest::Remove { node };
        self.change(change, wait_max).await
    }

    /// Promotes `node` to voter once it has caught up, or demotes it to learner. Can be called on
    /// any member. A leader transfers leadership before it is demoted.
    ///
    /// # Errors
    ///
    /// As for [`remove`](Self::remove), and [`MemberError::Rejected`] if `node` is not a member.
    pub async fn set_vote(
        &self,
        node: NodeId,
        votes: bool,
        wait_max: Duration,
    ) -> Result<(), MemberError> {
        self.change(ChangeRequest::Vote { node, votes }, wait_max)
            .await
    }

    /// Transfers leadership to `to`, or to the most up-to-date voter. Can be called on any member.
    /// Requests that arrive during the transfer wait.
    ///
    /// # Errors
    ///
    /// Returns [`MemberError::Rejected`] if `to` cannot be the leader or no voter is available.
    /// Returns [`MemberError::NotLeader`] or [`MemberError::Timeout`] if the transfer did not
    /// finish within `wait_max`. The current leader then accepts requests again.
    pub async fn transfer(
        &self,
        to: Option<NodeId>,
        wait_max: Duration,
    ) -> Result<(), MemberError> {
        let change = ChangeRequest::Transfer { to };
        self.change(change, wait_max).await
    }

    /// Replaces the cluster settings `from` with `to` through a log entry, so that all members
    /// switch at the same position. Can be called on any member, provided that all members run a
    /// release that supports such entries.
    ///
    /// # Errors
    ///
    /// Returns [`MemberError::Rejected`] if the current settings are not `from`. Returns
    /// [`MemberError::NotLeader`] or [`MemberError::Timeout`] if the change did not finish within
    /// `wait_max`. It is safe to retry.
    pub async fn change_settings(
        &self,
        from: Bytes,
        to: Bytes,
        wait_max: Duration,
    ) -> Result<(), MemberError> {
        let change = ChangeRequest::Settings { from, to };
        self.change(change, wait_max).await
    }

    /// Like [`change_settings`](Self::change_settings), but only on the leader, and while writes
    /// continue. `guard` is kept until the entry is applied or no write can follow it in its term,
    /// even if the caller stops waiting.
    ///
    /// # Errors
    ///
    /// As for `change_settings`, but without a time limit.
    #[doc(hidden)]
    pub async fn amend_settings(
        &self,
        from: Bytes,
        to: Bytes,
        guard: impl Send + 'static,
    ) -> Result<(), MemberError> {
        let amended = self.inner.membership.amend_settings(from, to, guard);
        amended.await.map_err(ChangeError::error)
    }

    async fn change(&self, change: ChangeRequest, wait_max: Duration) -> Result<(), MemberError> {
        Box::pin(self.inner.membership.change(change, wait_max)).await
    }

    /// Returns a channel for watching the cluster's membership.
    #[must_use]
    pub fn membership(&self) -> watch::Receiver<Arc<Cluster>> {
        self.inner.raft.shared.cluster.subscribe()
    }

    /// Returns a channel for watching the last entry applied on this node.
    #[must_use]
    pub fn applied(&self) -> watch::Receiver<Option<EntryId>> {
        self.inner.state.applied.subscribe()
    }

    /// Sends a request to the [`PeerService`](crate::PeerService) of `node`, which may be this
    /// node.
    ///
    /// # Errors
    ///
    /// Can return any [`PeerError`].
    pub async fn call_peer(
        &self,
        node: NodeId,
        request: Bytes,
        wait_max: Duration,
    ) -> Result<Bytes, PeerError> {
        let inner = &self.inner;
        if node == inner.state.node {
            let response = inner.service.call(node, request);
            let timeout = |_| PeerError::Timeout {
                node,
                waited: wait_max,
            };
            return tokio::time::timeout(wait_max, response)
                .await
                .map_err(timeout);
        }
        let deadline = after(Instant::now(), wait_max);
        let call = inner.peers.call_for(
            node,
            (self.binding().id, PeerRequest::Opaque(request)),
            deadline,
        );
        opaque_response(node, call.await?)
    }

    /// Like [`call_peer`](Self::call_peer), for a request that only the leader can serve. Once
    /// another leader is known, the call fails unless `leader` responds promptly.
    ///
    /// # Errors
    ///
    /// Can return any [`PeerError`]. A call that is abandoned because of another leader fails with
    /// [`PeerError::Lost`] if the request was sent, and otherwise with [`PeerError::Unreachable`].
    pub async fn call_leader(
        &self,
        leader: NodeId,
        request: Bytes,
        wait_max: Duration,
    ) -> Result<Bytes, PeerError> {
        if leader == self.inner.state.node {
            return self.call_peer(leader, request, wait_max).await;
        }
        let (request, deadline) = (
            PeerRequest::Opaque(request),
            after(Instant::now(), wait_max),
        );
        let call = self
            .inner
            .peers
            .call_leader_for(leader, (self.binding().id, request), deadline);
        opaque_response(leader, call.await?)
    }

    /// Waits until a node other than `leader`, possibly this one, is known to be the leader. Never
    /// returns once this member has stopped.
    pub async fn other_leader_elected(&self, leader: NodeId) {
        self.inner.raft.wait_for_other_leader(leader).await;
    }
}

fn opaque_response(node: NodeId, response: PeerResponse) -> Result<Bytes, PeerError> {
    match response {
        PeerResponse::Opaque(response) => Ok(response),
        _ => Err(PeerError::Mismatch { node }),
    }
}

/// The state of this node.
impl<M: StateMachine> Member<M> {
    /// Writes a checkpoint if one is due, or unconditionally if `now` is set. Returns the durable
    /// position.
    ///
    /// # Errors
    ///
    /// Returns the state machine's error, which can be retried if the disk was full. Returns
    /// [`MemberError::Rejected`] if this node is out of service.
    pub async fn checkpoint(&self, now: bool) -> Result<Option<EntryId>, MemberError> {
        checkpoints::request(&self.inner.checkpoint_requests, now, self.inner.state.node).await
    }

    /// Collects the checksums of all voters and learners at this node's last applied entry. Retries
    /// a few times within `wait_max` while a checksum is missing. A member whose checksum differs
    /// starts its own divergence check. If this node is out of service, it queries no members,
    /// because it has no reliable checksum to compare with.
    pub async fn compare(&self, wait_max: Duration) -> Comparison {
        self.inner.integrity.compare(wait_max).await
    }

    /// Waits until this node is out of service, and must no longer expose its state.
    pub async fn wait_until_out_of_service(&self) {
        self.inner.state.out_of_service().await;
    }

    /// Takes this node out of service because a reader has found corrupt data (safety rule 7: page
    /// hashes). The node then repairs itself from the leader.
    pub fn distrust(&self, error: &MachineError) {
        self.inner.state.diverged(error.to_string());
    }

    /// Takes this node out of service because it cannot read its data, which may still be intact.
    /// The node then repairs itself from the leader. If no leader can repair it, the member fails,
    /// and the next process recovers from the log.
    pub fn suspend(&self, error: &MachineError) {
        self.inner.state.quarantine(error);
    }
}
