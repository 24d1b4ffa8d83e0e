//! What a read has to wait for, at each level.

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

/// How long a read waits that doesn't say.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// Between two looks at whether the log has space for what a read waits for.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Leave to read on this node: everything up to `at` is applied here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReadPermit {
    /// What a reader that is opened now sees at least; none if nothing was ever applied.
    pub at: Option<EntryId>,
    /// The level it is for; auto has become one of the others.
    pub level: ReadLevel,
    /// When the read's time is over.
    until: Instant,
}

/// One member's reads.
pub(crate) struct Reads<M: StateMachine> {
    raft: Raft<M>,
    state: Arc<LocalState<M>>,
    read_index: Index,
    barriers: Index,
    /// Where weak reads wait for what the leader's lease is worth, if it isn't known here.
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

    /// Rounds that confirm this node as the leader, by a read index.
    pub(crate) fn confirmations(&self) -> &Rounds {
        &self.read_index.local
    }

    /// Rounds that confirm the leader by an entry of their own.
    pub(crate) fn barriers(&self) -> &Rounds {
        &self.barriers.local
    }

    /// Rounds so far: those of read indexes, and those of leases.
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

    /// What `ready` gives, unless the time is over or this node can't trust its state any more.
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

    /// Why a read waited in vain.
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

    /// What `ready` answers, if it needn't ask or wait for anybody.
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

    /// Whether this node leads under a lease now, in the term of what the permit's read has seen.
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

    /// An index that this leader's lease covers; Raft's task is asked where that isn't known without it.
    async fn weak(&self) -> Result<EntryId, ReadError> {
        match self.raft.lease_index() {
            Some(index) => Ok(index),
            None => self.leases.join().await,
        }
    }

    /// An index that the leader has confirmed after this was called. Waits for a leader.
    async fn strict(&self, index: &Index) -> Result<EntryId, ReadError> {
        loop {
            let found = match self.raft.leads() {
                Some(_) => index.local.join().await,
                None => index.remote.join().await,
            };
            match found {
                // The round's own time; another one may do, of another leader perhaps.
                Err(ReadError::NotLeader { .. } | ReadError::Timeout { .. }) => {}
                found => return found,
            }
            // The caller's deadline ends it.
            self.raft.poll_leader(Instant::now()).await;
        }
    }

    /// The age of what this node shows, where the level doesn't ask the leader.
    fn fresh(&self, bound: ReadBound) -> Result<(), ReadError> {
        let Some(limit) = bound.freshness else {
            return Ok(());
        };
        let follows = || self.state.contact.is_fresh(limit, bound.freshness_strict);
        let is_fresh = match self.raft.quorum_age() {
            // A leader that is cut off shows what grows old like a follower's.
            Some(age) => age <= limit && (self.has_applied_own_term() || follows()),
            None => follows(),
        };
        is_fresh.then_some(()).ok_or(ReadError::Stale)
    }

    /// Whether this node leads and has applied everything that earlier leaders committed.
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

    /// Waits until this index of this cluster is applied here.
    async fn reached(&self, theirs: ClusterId, index: LogIndex) -> Result<(), ReadError> {
        // A node that has just started doesn't know its cluster's name yet.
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

    /// Waits for this node's own state, not for openraft's idea of it (safety rule 16: repair below Raft).
    async fn applied(&self, at: Option<EntryId>) -> Result<Option<EntryId>, ReadError> {
        let mut applied = self.state.applied.subscribe();
        tokio::select! {
            biased;
            reached = applied.wait_for(|now| *now >= at) => {
                reached.map(|at| *at).map_err(|_| ReadError::Stopped)
            }
            () = self.lacks_space(at) => Err(full("this node can't store newer entries, ask another node")),
        }
    }

    /// Returns when the log doesn't hold the entry `at` and has no space for it.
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
