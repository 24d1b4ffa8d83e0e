//! What an embedder calls. Each call is done by the part that it belongs to.

use crate::cluster::{BootstrapPlan, Entered};
use crate::deadline::after;
use crate::member::{Member, checkpoints};
use crate::peers::{Answer, Ask, AskError, ChangeRequest};
use crate::state::Cluster;
use crate::trust::Comparison;
use crate::write::{Reserved, Route, Written};
use crate::{
    EntryId, IdempotencyKey, MachineError, MemberError, NodeId, Peer, ReadBound, ReadError,
    ReadLevel, ReadPermit, StateMachine, WriteError,
};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// Writes.
impl<M: StateMachine> Member<M> {
    /// Replicates `request`. The reply leaves only when it is committed, and applied by the node that led it.
    ///
    /// # Errors
    ///
    /// Every [`WriteError`]; what isn't answered within `wait_max` is withdrawn, or unknown.
    pub async fn write(
        &self,
        request: M::Request,
        route: Route,
        wait_max: Duration,
    ) -> Result<Written<M::Reply>, WriteError> {
        self.write_keyed(request, None, route, wait_max).await
    }

    /// Replicates `request` unless it was done before under this `key`: then its first reply comes again.
    ///
    /// # Errors
    ///
    /// As [`write`](Self::write).
    pub async fn write_keyed(
        &self,
        request: M::Request,
        key: Option<IdempotencyKey>,
        route: Route,
        wait_max: Duration,
    ) -> Result<Written<M::Reply>, WriteError> {
        let writes = &self.inner.writes;
        writes.write(request, key, route, wait_max).await
    }

    /// Makes one attempt to replicate `writes` in order, in one log entry. Each write is a request
    /// of its own. `accepts_batches` reports whether a leader's release understands a forwarded
    /// batch; if it doesn't, only the first write is attempted.
    ///
    /// Returns the results of the first writes, at least one unless `writes` is empty. The other
    /// writes were not attempted. No write overtakes an earlier write that can be retried.
    pub async fn write_batch(
        &self,
        writes: Vec<(M::Request, IdempotencyKey)>,
        accepts_batches: impl FnOnce(NodeId) -> bool,
        wait_max: Duration,
    ) -> Vec<Result<Written<M::Reply>, WriteError>> {
        let batch = self
            .inner
            .writes
            .write_batch(writes, accepts_batches, wait_max);
        Box::pin(batch).await
    }

    /// Looks up, linearizably, which entry recorded `key`, and the reply if it was stored.
    ///
    /// # Errors
    ///
    /// As [`permit`](Self::permit).
    pub async fn find_key(
        &self,
        key: &IdempotencyKey,
    ) -> Result<Option<(EntryId, Option<M::Reply>)>, ReadError> {
        let permit = self
            .permit(ReadLevel::Linearizable, ReadBound::default())
            .await?;
        let state = &self.inner.state;
        // A permit only waits for the entry's pages, and its keys are published after them.
        let published = state
            .applied
            .subscribe()
            .wait_for(|at| *at >= permit.at)
            .await
            .is_ok();
        if !published {
            return Err(ReadError::Stopped);
        }
        let Some((at, reply)) = state.keys.borrow().find(key) else {
            return Ok(None);
        };
        let reply = reply.map(|bytes| state.machine.decode_reply(&bytes));
        let unreadable = |error: MachineError| ReadError::Failed {
            what: format!("failed to decode a stored reply: {error}"),
        };
        Ok(Some((at, reply.transpose().map_err(unreadable)?)))
    }

    /// Waits in line for the writer, and begins a transaction on the newest state, which has to be `base` if that is given (see
    /// [`Interactive::begin`](crate::Interactive::begin)).
    ///
    /// # Errors
    ///
    /// [`WriteError::NotLeader`]: this is never forwarded. [`WriteError::Conflict`]: the state is another one.
    /// [`WriteError::Expired`]: its turn didn't come within `wait_max`. [`WriteError::Overloaded`], [`WriteError::DiskFull`],
    /// [`WriteError::Stopped`], [`WriteError::NotDone`], [`WriteError::Failed`], [`WriteError::Unsupported`].
    pub async fn reserve(
        &self,
        base: Option<u64>,
        wait_max: Duration,
    ) -> Result<Reserved<M>, WriteError> {
        self.inner.writes.reserve(base, wait_max).await
    }

    /// Proposes a part, counted from 1, of a state that is to replace the cluster's: chunks as those of a
    /// [`SnapshotSource`](crate::SnapshotSource), a few MiB. One that was proposed before changes nothing, so it may be sent again
    /// whatever the error was. `load` is a number drawn for this state. With `base`, the checksum of the state that it was made of,
    /// it counts only if nothing has been written since, and until its end.
    ///
    /// # Errors
    ///
    /// [`WriteError::NotLeader`]: this is never forwarded. [`WriteError::Conflict`]: the state isn't `base`.
    /// [`WriteError::Overloaded`]: another load is under way. [`WriteError::Failed`]: another load has begun, or a part before this one is missing; begin anew. [`WriteError::NotDone`],
    /// [`WriteError::DiskFull`], [`WriteError::Unknown`], [`WriteError::Stopped`].
    pub async fn load_part(
        &self,
        load: u64,
        part: u32,
        chunks: &[Bytes],
        base: Option<u64>,
    ) -> Result<(), WriteError> {
        let writes = &self.inner.writes;
        writes.load_part(load, part, chunks, base).await
    }

    /// Puts the state that came in so many parts in the place of the cluster's, on all nodes at the entry that is returned. Requests
    /// wait meanwhile, and what clients have open on the writer is rolled back.
    ///
    /// # Errors
    ///
    /// As [`load_part`](Self::load_part); [`WriteError::Failed`] too if the parts make no whole state. Nothing has changed then, but for
    /// [`WriteError::Unknown`].
    pub async fn load_end(&self, load: u64, parts: u32) -> Result<EntryId, WriteError> {
        self.inner.writes.load_end(load, parts).await
    }
}

/// Reads.
impl<M: StateMachine> Member<M> {
    /// Waits until a read of this level and bound may run on a reader of this node that is opened afterwards.
    /// Linearizable and strong reads run on any node; weak ones on the leader alone.
    ///
    /// # Errors
    ///
    /// Every [`ReadError`].
    pub async fn permit(
        &self,
        level: ReadLevel,
        bound: ReadBound,
    ) -> Result<ReadPermit, ReadError> {
        self.inner.reads.permit(level, bound).await
    }

    /// Asks, after the rows of a read were computed and before they leave, whether they may (safety rule 42: leases).
    /// None: they may. Else the lease under which a weak read ran has ended, or is another one, and something newer is
    /// committed: the read has to run again, under the permit that is returned, as a linearizable one.
    ///
    /// # Errors
    ///
    /// Every [`ReadError`], within the time that the permit's read may take.
    pub async fn recheck(&self, permit: &ReadPermit) -> Result<Option<ReadPermit>, ReadError> {
        self.inner.reads.recheck(permit).await
    }
}

/// The cluster.
impl<M: StateMachine> Member<M> {
    /// Forms a cluster of these members; on one of them, once. Each of them has to be started with a
    /// [`Genesis`](crate::Genesis).
    ///
    /// # Errors
    ///
    /// [`MemberError::Refused`] if this node already has a log, isn't among them, or has no name for the cluster.
    pub async fn bootstrap(&self, members: BTreeMap<NodeId, Peer>) -> Result<(), MemberError> {
        self.inner.membership.form(members).await
    }

    /// Runs until this node belongs to a cluster: it did already, forms one, or joins one. Unreachable
    /// addresses are tried again; that at most one cluster is formed doesn't depend on any clock.
    ///
    /// # Errors
    ///
    /// [`MemberError::Settings`] for a plan that contradicts itself, [`MemberError::Refused`] for what doesn't
    /// heal by waiting, both naming what to do, [`MemberError::Disagrees`] for other settings than the cluster's.
    /// [`MemberError::Timeout`] after `wait_max`; a node that belonged before and couldn't announce where it is now gets it or
    /// [`MemberError::NotLeader`], and is a member all the same.
    pub async fn enter(&self, plan: BootstrapPlan) -> Result<Entered, MemberError> {
        self.inner.membership.enter(plan).await
    }

    /// Makes `node`, which runs at `peer`, a member: a learner first, a voter once it has caught up unless
    /// `voter` is false. May be asked on any member. A known node with the same directory is at these
    /// addresses from now on; a voter stays one.
    ///
    /// # Errors
    ///
    /// [`MemberError::Refused`] if the id belongs to another directory, or the directory or an address to
    /// another id that hasn't left it, or if the directory is in use at its known address too. [`MemberError::NotLeader`] and
    /// [`MemberError::Timeout`] if it wasn't finished in `wait_max`; asking again goes on where it was.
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

    /// Takes `node` out of the cluster; nothing happens if it isn't in it. May be asked on any member. A
    /// leader hands over first. The removed node isn't told by Raft; it finds out by itself.
    ///
    /// # Errors
    ///
    /// [`MemberError::Refused`] if no voter would be left, or too few that answer.
    /// [`MemberError::NotLeader`] and [`MemberError::Timeout`] if it wasn't finished in `wait_max`.
    pub async fn remove(&self, node: NodeId, wait_max: Duration) -> Result<(), MemberError> {
        let change = ChangeRequest::Remove { node };
        self.change(change, wait_max).await
    }

    /// Gives the member `node` a vote once it has caught up, or makes a learner of it. May be asked on any member. A leader hands
    /// over first.
    ///
    /// # Errors
    ///
    /// As [`remove`](Self::remove), and [`MemberError::Refused`] if `node` is no member.
    pub async fn set_vote(
        &self,
        node: NodeId,
        votes: bool,
        wait_max: Duration,
    ) -> Result<(), MemberError> {
        self.change(ChangeRequest::Vote { node, votes }, wait_max)
            .await
    }

    /// Hands leadership to `to`, or to the most caught-up voter. May be asked on any member. Requests that
    /// arrive meanwhile wait.
    ///
    /// # Errors
    ///
    /// [`MemberError::Refused`] if `to` can't lead, or nobody can. [`MemberError::NotLeader`] and
    /// [`MemberError::Timeout`] if it wasn't finished in `wait_max`; then the leader of that time accepts requests again.
    pub async fn transfer(
        &self,
        to: Option<NodeId>,
        wait_max: Duration,
    ) -> Result<(), MemberError> {
        let change = ChangeRequest::Transfer { to };
        self.change(change, wait_max).await
    }

    /// Gives the cluster the settings `to` in place of `from`, by an entry of the log: each member has them from there on. May be
    /// asked on any member, once all run a release that knows such entries.
    ///
    /// # Errors
    ///
    /// [`MemberError::Refused`] if the cluster has other settings than `from`. [`MemberError::NotLeader`] and
    /// [`MemberError::Timeout`] if it wasn't finished in `wait_max`; asking again changes nothing more.
    pub async fn change_settings(
        &self,
        from: Bytes,
        to: Bytes,
        wait_max: Duration,
    ) -> Result<(), MemberError> {
        let change = ChangeRequest::Settings { from, to };
        self.change(change, wait_max).await
    }

    async fn change(&self, change: ChangeRequest, wait_max: Duration) -> Result<(), MemberError> {
        Box::pin(self.inner.membership.change(change, wait_max)).await
    }

    /// The cluster, and its changes.
    #[must_use]
    pub fn membership(&self) -> watch::Receiver<Arc<Cluster>> {
        self.inner.raft.shared.cluster.subscribe()
    }

    /// The newest entry that is applied here.
    #[must_use]
    pub fn applied(&self) -> watch::Receiver<Option<EntryId>> {
        self.inner.state.applied.subscribe()
    }

    /// Asks the embedder on `node`, which may be this one.
    ///
    /// # Errors
    ///
    /// Every [`AskError`].
    pub async fn ask(
        &self,
        node: NodeId,
        ask: Bytes,
        wait_max: Duration,
    ) -> Result<Bytes, AskError> {
        let inner = &self.inner;
        if node == inner.state.node {
            let answer = inner.service.call(node, ask);
            let timeout = |_| AskError::Timeout {
                node,
                waited: wait_max,
            };
            return tokio::time::timeout(wait_max, answer)
                .await
                .map_err(timeout);
        }
        let deadline = after(Instant::now(), wait_max);
        match inner.peers.call(node, Ask::Opaque(ask), deadline).await? {
            Answer::Opaque(answer) => Ok(answer),
            _ => Err(AskError::Mismatch { node }),
        }
    }
}

/// The state of this node.
impl<M: StateMachine> Member<M> {
    /// Makes a checkpoint if the state decides that it is time, or in any case if `now`. Returns what is durable.
    ///
    /// # Errors
    ///
    /// The state's own failure; a full disk may be tried again. [`MemberError::Refused`] out of service.
    pub async fn checkpoint(&self, now: bool) -> Result<Option<EntryId>, MemberError> {
        checkpoints::demand(&self.inner.demands, now, self.inner.state.node).await
    }

    /// Asks all members, voters and learners, for their checksum at the newest entry that this node has applied, a few
    /// times within `wait_max` while somebody isn't known. A member that differs compares itself from then on. A node that is
    /// out of service itself asks nobody: it has nothing to compare with.
    pub async fn compare(&self, wait_max: Duration) -> Comparison {
        self.inner.integrity.compare(wait_max).await
    }

    /// Takes this node out of service: what it holds can't be trusted, as a reader has found (safety rule 7: page
    /// hashes). It repairs itself from the leader.
    pub fn distrust(&self, error: &MachineError) {
        self.inner.state.diverged(error.to_string());
    }

    /// Takes this node out of service: it can't read what it holds, which may be right. It repairs itself from the leader;
    /// if there is none that can, it fails, and the next process begins with its log.
    pub fn suspend(&self, error: &MachineError) {
        self.inner.state.quarantine(error);
    }
}
