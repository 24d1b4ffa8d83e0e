//! Read permits: the conditions that a read waits for at each consistency level.

use crate::deadline::after;
use crate::peers::Peers;
use crate::raft::{MakeWay, Raft, Tasks};
use crate::read::index::{Index, Wanted, full};
use crate::read::rounds::{Rounds, rounds};
use crate::state::LocalState;
use crate::{ClusterId, EntryId, LogIndex, ReadBound, ReadError, ReadLevel, Role, StateMachine};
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
}

/// The read path of one member.
pub(crate) struct Reads<M: StateMachine> {
    raft: Raft<M>,
    state: Arc<LocalState<M>>,
    read_index: Index,
    barriers: Index,
    /// Rounds that query Raft's task for the lease when it cannot be checked locally.
    leases: Rounds,
}

impl<M: StateMachine> Reads<M> {
    pub(crate) fn start(
        raft: &Raft<M>,
        peers: &Arc<Peers<M>>,
        make_way: &MakeWay,
        tasks: &Tasks,
    ) -> Self {
        let index = |wanted| Index::start(wanted, raft, peers, make_way, tasks);
        let (leases, run) = rounds(raft.state().settings.reads_waiting_max);
        let leader = raft.clone();
        tasks.spawn(run.run(move || {
            let leader = leader.clone();
            async move { leader.leased_read_index().await }
        }));
        Self {
            read_index: index(Wanted::ReadIndex),
            barriers: index(Wanted::Barrier),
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
    ) -> Result<ReadPermit, ReadError> {
        let level = self.effective(level);
        let until = after(Instant::now(), bound.wait_max.unwrap_or(WAIT_MAX));
        if let Some(at) = self.at_once(level, bound) {
            let at = Some(at);
            return Ok(ReadPermit { at, level, until });
        }
        let ready = self.ready(level, bound);
        let at = self.in_time(level, until, ready).await?;
        Ok(ReadPermit { at, level, until })
    }

    /// See [`Member::recheck`](crate::Member::recheck).
    pub(crate) async fn recheck(
        &self,
        permit: &ReadPermit,
    ) -> Result<Option<ReadPermit>, ReadError> {
        let answers = self.state.trust.borrow().answers();
        if answers && (permit.level != ReadLevel::Weak || self.is_leased(permit)) {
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
            let index = self.strict(&self.read_index).await?;
            if Some(index) <= permit.at {
                return Ok(None);
            }
            self.applied(Some(index)).await.map(Some)
        };
        let again = self.in_time(level, permit.until, checked).await?;
        let until = permit.until;
        Ok(again.map(|at| ReadPermit { at, level, until }))
    }

    /// Waits for `ready`. Fails if the deadline passes or this node goes out of service first.
    async fn in_time<T>(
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
                    self.state.may_answer().await;
                    Ok(ready)
                } => ready,
            }
        };
        let ready = tokio::time::timeout_at(until, trusted).await;
        ready.map_err(|_| self.timed_out(level, since))?
    }

    /// Returns the error for a read that timed out.
    fn timed_out(&self, level: ReadLevel, since: Instant) -> ReadError {
        let leader = self.raft.leader_heard();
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

    /// The fast path of `ready`: returns the applied position if the read does not have to wait.
    fn at_once(&self, level: ReadLevel, bound: ReadBound) -> Option<EntryId> {
        if bound.at_least.is_some() || !self.state.trust.borrow().answers() {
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

    async fn ready(
        &self,
        level: ReadLevel,
        bound: ReadBound,
    ) -> Result<Option<EntryId>, ReadError> {
        let index = match level {
            ReadLevel::None => {
                self.fresh(bound)?;
                *self.state.applied.borrow()
            }
            ReadLevel::Weak | ReadLevel::Auto => Some(self.weak().await?),
            ReadLevel::Linearizable => Some(self.strict(&self.read_index).await?),
            ReadLevel::Strong => Some(self.strict(&self.barriers).await?),
        };
        if let Some((cluster, index)) = bound.at_least {
            self.reached(cluster, index).await?;
        }
        self.applied(index).await
    }

    /// Returns the index for a lease read, querying Raft's task if the lease cannot be checked
    /// locally.
    async fn weak(&self) -> Result<EntryId, ReadError> {
        match self.raft.lease_index() {
            Some(index) => Ok(index),
            None => self.leases.join().await,
        }
    }

    /// Returns an index that the leader confirmed after this call. Waits for a leader if there is
    /// none.
    async fn strict(&self, index: &Index) -> Result<EntryId, ReadError> {
        loop {
            let found = match self.raft.leads() {
                Some(_) => index.local.join().await,
                None => index.remote.join().await,
            };
            match found {
                // Only this round failed. Retry, possibly with a new leader.
                Err(ReadError::NotLeader { .. } | ReadError::Timeout { .. }) => {}
                found => return found,
            }
            // The caller's deadline bounds this loop.
            self.raft.poll_leader(Instant::now()).await;
        }
    }

    /// Checks the freshness bound of a read that does not contact the leader.
    fn fresh(&self, bound: ReadBound) -> Result<(), ReadError> {
        let Some(limit) = bound.freshness else {
            return Ok(());
        };
        let follows = || self.state.contact.is_fresh(limit, bound.freshness_strict);
        let is_fresh = match self.raft.quorum_age() {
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
        applied.is_some() && applied == self.raft.leads()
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
        self.permit(ReadLevel::Linearizable, bound).await?;
        self.state.contact.record_read_index(requested);
        Ok(())
    }

    /// Checks that `theirs` is this cluster, and waits until `index` is applied on this node.
    async fn reached(&self, theirs: ClusterId, index: LogIndex) -> Result<(), ReadError> {
        // A node that has just started may not know its cluster id yet.
        self.state.named().await;
        let ours = self.state.metadata.borrow().cluster;
        if ours != theirs {
            return Err(ReadError::OtherCluster { ours, theirs });
        }
        let mut applied = self.state.applied.subscribe();
        let there = |now: &Option<EntryId>| now.is_some_and(|now| now.index >= index);
        let reached = applied.wait_for(there).await;
        reached.map(|_| ()).map_err(|_| ReadError::Stopped)
    }

    /// Waits until the state machine has applied `at`. Openraft's applied position may be ahead of
    /// it (safety rule 16: repair below Raft).
    async fn applied(&self, at: Option<EntryId>) -> Result<Option<EntryId>, ReadError> {
        let mut applied = self.state.applied.subscribe();
        tokio::select! {
            biased;
            reached = applied.wait_for(|now| *now >= at) => {
                reached.map(|at| *at).map_err(|_| ReadError::Stopped)
            }
            () = self.lacks_space(at) => Err(full("this node cannot store newer entries; try another node")),
        }
    }

    /// Returns when the log does not contain the entry `at` and has no space for it.
    async fn lacks_space(&self, at: Option<EntryId>) {
        let log = &self.state.log;
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            if log.state().last < at && log.is_full() {
                return;
            }
        }
    }
}
