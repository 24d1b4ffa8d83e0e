//! Read permits: the conditions that a read waits for at each consistency level.
//!
//! | level | the read waits for |
//! | --- | --- |
//! | `none` | nothing, unless it names a maximum age or a minimum log index |
//! | `weak` | the leader's lease, which is checked before and after the read |
//! | `linearizable` | a read index from the leader, and the local entries up to that index |
//! | `strong` | a barrier entry that the leader commits |
//! | `auto` | as `none` on a read replica, and as `weak` on a voter |
//!
//! Only `weak`, read leases and a maximum age depend on a clock. A read waits for the store's own
//! applied index, never for Raft's (safety rule 16: repair below Raft).

use crate::deadline::after;
use crate::peers::Peers;
use crate::raft::{Raft, StepDown, Tasks};
use crate::read::grants::Grants;
use crate::read::holder::LeaseHolder;
use crate::read::index::{Index, IndexKind, disk_full_error};
use crate::read::rounds::{Rounds, rounds};
use crate::state::LocalState;
use crate::{
    ClusterId, DatabaseId, EntryId, LogIndex, ReadBound, ReadError, ReadLevel, Role, StateMachine,
};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Default timeout of a read.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// Interval at which a waiting read checks whether the log is full.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Permission to read on this node. All entries up to `at` have been applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReadPermit {
    /// The oldest state that a reader opened now can see, or `None` if no entry has been applied.
    pub at: Option<EntryId>,
    /// The consistency level, with `Auto` resolved to a concrete level.
    pub level: ReadLevel,
    /// The deadline of the read.
    until: Instant,
    only: Only,
}

/// The database that a read is confined to, if it is. That read needn't wait for other databases.
pub(crate) type Only = Option<DatabaseId>;

/// The read path of one member.
pub(crate) struct Reads<M: StateMachine> {
    raft: Raft<M>,
    state: Arc<LocalState<M>>,
    read_index: Index,
    barriers: Index,
    /// Rounds that query Raft's task for the lease when it cannot be checked locally.
    leases: Rounds,
    pub(crate) grants: Arc<Grants<M>>,
    pub(crate) holder: Arc<LeaseHolder<M>>,
}

impl<M: StateMachine> Reads<M> {
    pub(crate) fn start(
        raft: &Raft<M>,
        peers: &Arc<Peers<M>>,
        step_down: &StepDown,
        tasks: &Tasks,
    ) -> Self {
        let index = |kind| Index::start(kind, raft, peers, step_down, tasks);
        let (leases, run) = rounds(raft.state().settings.reads_waiting_max);
        let leader = raft.clone();
        tasks.spawn(run.run(move || {
            let leader = leader.clone();
            async move { leader.leased_read_index().await }
        }));
        let read_index = index(IndexKind::ReadIndex);
        let grants = Arc::new(Grants::new(raft.clone(), read_index.local.clone()));
        let holder = Arc::new(LeaseHolder::new(
            raft.clone(),
            peers.clone(),
            grants.clone(),
        ));
        tasks.spawn(holder.clone().run());
        Self {
            read_index,
            grants,
            holder,
            barriers: index(IndexKind::Barrier),
            leases,
            state: raft.state().clone(),
            raft: raft.clone(),
        }
    }

    /// Returns the rounds that confirm this node's leadership with a read index.
    pub(crate) fn confirmations(&self) -> &Rounds {
        &self.read_index.local
    }

    /// Returns the rounds that confirm this node's leadership with a barrier entry.
    pub(crate) fn barriers(&self) -> &Rounds {
        &self.barriers.local
    }

    /// Returns the numbers of read-index rounds and lease rounds started so far.
    pub(crate) fn rounds_begun(&self) -> (u64, u64) {
        (self.read_index.begun(), self.leases.begun())
    }

    /// See [`Member::permit`](crate::Member::permit).
    pub(crate) async fn permit(
        &self,
        level: ReadLevel,
        bound: ReadBound,
        only: Only,
    ) -> Result<ReadPermit, ReadError> {
        let level = self.effective(level);
        let until = after(Instant::now(), bound.wait_max.unwrap_or(WAIT_MAX));
        if let Some(at) = self.try_fast_path(level, bound) {
            let at = Some(at);
            return Ok(ReadPermit {
                at,
                level,
                until,
                only,
            });
        }
        let ready = self.wait_until_ready(level, bound, only);
        let at = self.with_deadline(level, until, ready).await?;
        Ok(ReadPermit {
            at,
            level,
            until,
            only,
        })
    }

    /// See [`Member::permit_by_lease`](crate::Member::permit_by_lease).
    pub(crate) async fn permit_by_lease(&self, bound: ReadBound) -> Result<Duration, ReadError> {
        let (level, remaining) = (ReadLevel::Linearizable, self.holder.use_lease());
        if remaining.is_zero() {
            return self.permit(level, bound, None).await.map(|_| remaining);
        }
        let frontier = self.state.frontier.entry();
        if self
            .try_fast_path(ReadLevel::None, bound)
            .is_some_and(|at| Some(at) >= frontier)
        {
            return Ok(remaining);
        }
        let until = after(Instant::now(), bound.wait_max.unwrap_or(WAIT_MAX));
        let ready = self.wait_until_applied(frontier, bound, None);
        self.with_deadline(level, until, ready).await?;
        Ok(remaining)
    }

    /// See [`Member::recheck`](crate::Member::recheck).
    pub(crate) async fn recheck(
        &self,
        permit: &ReadPermit,
    ) -> Result<Option<ReadPermit>, ReadError> {
        let may_respond = self.state.trust.borrow().may_respond();
        if may_respond && (permit.level != ReadLevel::Weak || self.is_leased(permit)) {
            return Ok(None);
        }
        let level = ReadLevel::Linearizable;
        let checked = async {
            if permit.level != ReadLevel::Weak {
                return Ok(None);
            }
            let led = |index: &EntryId| permit.at.is_some_and(|at| at.term == index.term);
            if self.leases.join().await.as_ref().is_ok_and(led) {
                return Ok(None);
            }
            let index = self.confirmed_index(&self.read_index).await?;
            if Some(index) <= permit.at {
                return Ok(None);
            }
            self.applied(Some(index), permit.only).await.map(Some)
        };
        let again = self.with_deadline(level, permit.until, checked).await?;
        Ok(again.map(|at| ReadPermit {
            at,
            level,
            ..*permit
        }))
    }

    /// Waits for `ready`. Fails if the deadline passes, or if this node goes out of service or is
    /// sidelined first.
    async fn with_deadline<T>(
        &self,
        level: ReadLevel,
        until: Instant,
        ready: impl Future<Output = Result<T, ReadError>>,
    ) -> Result<T, ReadError> {
        let since = Instant::now();
        let trusted = async {
            tokio::select! {
                biased;
                () = self.state.out_of_service() => Err(ReadError::Quarantined),
                ready = async {
                    let ready = ready.await?;
                    self.state.wait_until_confirmed().await;
                    Ok(ready)
                } => ready,
                () = self.raft.wait_until_sidelined() => {
                    self.raft.turn_away(Err(ReadError::NotLeader { leader: None })).await
                }
            }
        };
        let ready = tokio::time::timeout_at(until, trusted).await;
        ready.map_err(|_| self.timed_out(level, since))?
    }

    /// Returns the error for a read that timed out.
    fn timed_out(&self, level: ReadLevel, since: Instant) -> ReadError {
        let leader = self.raft.recent_leader();
        if level != ReadLevel::None && leader.is_none() {
            return ReadError::NotLeader { leader };
        }
        let waited = since.elapsed();
        ReadError::Timeout { waited }
    }

    fn effective(&self, level: ReadLevel) -> ReadLevel {
        let is_learner = || self.raft.view().role == Role::Learner;
        match level {
            ReadLevel::Auto if is_learner() => ReadLevel::None,
            ReadLevel::Auto => ReadLevel::Weak,
            other => other,
        }
    }

    /// The fast path of `wait_until_ready`: returns the applied position if the read does not have
    /// to wait.
    fn try_fast_path(&self, level: ReadLevel, bound: ReadBound) -> Option<EntryId> {
        if bound.at_least.is_some() || !self.state.trust.borrow().may_respond() {
            return None;
        }
        let index = match level {
            ReadLevel::None if bound.freshness.is_none() => EntryId::default(),
            ReadLevel::Weak => self.raft.lease_index()?,
            _ => return None,
        };
        self.state.applied.borrow().filter(|at| *at >= index)
    }

    /// Returns whether this node holds a valid lease in the term of the state that the read has
    /// seen.
    fn is_leased(&self, permit: &ReadPermit) -> bool {
        let seen = permit.at.map(|at| at.term);
        seen.is_some() && self.raft.leased() == seen
    }

    async fn wait_until_ready(
        &self,
        level: ReadLevel,
        bound: ReadBound,
        only: Only,
    ) -> Result<Option<EntryId>, ReadError> {
        let index = match level {
            ReadLevel::None => {
                self.check_freshness(bound)?;
                *self.state.applied.borrow()
            }
            ReadLevel::Weak | ReadLevel::Auto => Some(self.lease_index().await?),
            ReadLevel::Linearizable => Some(self.confirmed_index(&self.read_index).await?),
            ReadLevel::Strong => Some(self.confirmed_index(&self.barriers).await?),
        };
        self.wait_until_applied(index, bound, only).await
    }

    async fn wait_until_applied(
        &self,
        index: Option<EntryId>,
        bound: ReadBound,
        only: Only,
    ) -> Result<Option<EntryId>, ReadError> {
        if let Some((cluster, index)) = bound.at_least {
            self.wait_for_index(cluster, index, only).await?;
        }
        self.applied(index, only).await
    }

    /// Returns the index for a lease read, querying Raft's task if the lease cannot be checked
    /// locally.
    async fn lease_index(&self) -> Result<EntryId, ReadError> {
        match self.raft.lease_index() {
            Some(index) => Ok(index),
            None => self.leases.join().await,
        }
    }

    /// Returns an index that the leader confirmed after this call. Waits for a leader if there is
    /// none.
    async fn confirmed_index(&self, index: &Index) -> Result<EntryId, ReadError> {
        // The caller's deadline bounds these waits.
        let never = after(Instant::now(), Duration::MAX);
        let mut has_access = self.raft.admits_attempt(never).await;
        while has_access {
            let found = match self.raft.leader_term() {
                Some(_) => index.local.join().await,
                None => index.remote.join().await,
            };
            match found {
                // Only this round failed. Retry, possibly with a new leader.
                Err(ReadError::NotLeader { .. } | ReadError::Timeout { .. }) => {}
                found => return found,
            }
            has_access = self.raft.poll_leader(never).await;
        }
        Err(ReadError::NotLeader { leader: None })
    }

    /// Checks the freshness bound of a read that does not contact the leader.
    fn check_freshness(&self, bound: ReadBound) -> Result<(), ReadError> {
        let Some(limit) = bound.freshness else {
            return Ok(());
        };
        let follows = || self.state.contact.is_fresh(limit, bound.freshness_strict);
        let is_fresh = match self
            .raft
            .leader_term()
            .map(|term| self.raft.proof_age(term))
        {
            // A partitioned leader's data becomes stale just like a follower's.
            Some(age) => age <= limit && (self.has_applied_own_term() || follows()),
            None => follows(),
        };
        is_fresh.then_some(()).ok_or(ReadError::Stale)
    }

    /// Returns whether this node is the leader and has applied everything that earlier leaders
    /// committed.
    fn has_applied_own_term(&self) -> bool {
        let applied = self.state.applied.borrow().map(|id| id.term);
        applied.is_some() && applied == self.raft.leader_term()
    }

    /// See [`Status::caught_up`](crate::Status::caught_up).
    pub(crate) fn is_caught_up(&self) -> bool {
        let stored = self.state.log.state().last.map(|id| id.index);
        self.has_applied_own_term() || self.state.contact.is_caught_up(stored)
    }

    /// See [`Member::catch_up`](crate::Member::catch_up).
    pub(crate) async fn catch_up(&self, wait_max: Duration) -> Result<(), ReadError> {
        let bound = ReadBound {
            wait_max: Some(wait_max),
            ..ReadBound::default()
        };
        let requested = Instant::now();
        self.permit(ReadLevel::Linearizable, bound, None).await?;
        self.state.contact.record_read_index(requested);
        Ok(())
    }

    /// Checks that `theirs` is this cluster, and waits until `index` is applied on this node.
    async fn wait_for_index(
        &self,
        theirs: ClusterId,
        index: LogIndex,
        only: Only,
    ) -> Result<(), ReadError> {
        // A node that has just started may not know its cluster id yet.
        self.state.wait_for_cluster_id().await;
        let ours = self.state.metadata.borrow().cluster;
        if ours != theirs {
            return Err(ReadError::OtherCluster { ours, theirs });
        }
        let mut applied = self.state.applied.subscribe();
        let there = |now: &Option<EntryId>| now.is_some_and(|now| now.index >= index);
        tokio::select! {
            biased;
            reached = applied.wait_for(there) => reached.map(|_| ()).map_err(|_| ReadError::Stopped),
            _ = self.executed_early(index, only) => Ok(()),
        }
    }

    /// Waits until the lookahead has brought the database of a confined read up to `index`.
    async fn executed_early(&self, index: LogIndex, only: Only) -> EntryId {
        if let Some(database) = only {
            let lookahead = &self.state.lookahead;
            let mut progress = lookahead.progress.subscribe();
            loop {
                if let Some(at) = lookahead.reflects(database, index) {
                    return at;
                }
                // This cannot fail, because `lookahead` owns the sender.
                progress.changed().await.ok();
            }
        }
        std::future::pending().await
    }

    /// Waits until the state machine has applied `at`. Openraft's applied position may be ahead of
    /// it (safety rule 16: repair below Raft).
    async fn applied(&self, at: Option<EntryId>, only: Only) -> Result<Option<EntryId>, ReadError> {
        let mut applied = self.state.applied.subscribe();
        let early = async {
            let reached = Some(self.executed_early(at?.index, only).await);
            // The index of a lease read may be from an earlier term than the lease.
            reached.filter(|_| reached >= at)
        };
        tokio::select! {
            biased;
            reached = applied.wait_for(|now| *now >= at) => {
                reached.map(|at| *at).map_err(|_| ReadError::Stopped)
            }
            Some(reached) = early => Ok(Some(reached)),
            () = self.wait_until_full(at) => {
                Err(disk_full_error("this node cannot store newer entries; try another node"))
            }
        }
    }

    /// Waits until the log is full and does not contain the entry `at`.
    async fn wait_until_full(&self, at: Option<EntryId>) {
        let log = &self.state.log;
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            if log.state().last < at && log.is_full() {
                return;
            }
        }
    }
}
