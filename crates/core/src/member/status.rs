//! What a member knows of itself and its cluster, as plain data.

use crate::member::Member;
use crate::{
    ClusterId, DirectoryId, EntryId, LogIndex, NodeId, Peer, ReadError, Role, StateMachine, Term,
};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// One member as another sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemberStatus {
    /// How to reach it.
    pub peer: Peer,
    /// Whether it votes.
    pub voter: bool,
    /// What of its log the leader knows to be equal to its own; known on the leader only.
    pub matched: Option<EntryId>,
    /// Time since it last acknowledged the leader; known on the leader only, and not of the leader itself.
    pub acknowledged: Option<Duration>,
}

/// Counts since the member started; each only grows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Counts {
    /// Entries proposed here.
    pub entries: u64,
    /// Requests that went into them.
    pub requests: u64,
    /// The most requests in one entry.
    pub gathered_max: u64,
    /// Rounds that confirmed this leader, or asked the leader, for waiting reads.
    pub read_rounds: u64,
    /// Questions after the lease, each for all weak reads that waited.
    pub lease_rounds: u64,
    /// How often this node was in doubt and judged itself.
    pub trials: u64,
    /// How often its state was replaced by the leader's.
    pub repairs: u64,
    /// Bytes of snapshots and repairs that were sent.
    pub snapshot_sent_bytes: u64,
    /// Pages of them that weren't sent because the receiver had equal ones.
    pub snapshot_spared_pages: u64,
    /// How often one of them went on over another link.
    pub snapshot_resumes: u64,
}

/// A member's state at one moment; its parts may be a moment apart.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Status {
    /// This node.
    pub node: NodeId,
    /// Its data directory.
    pub directory: DirectoryId,
    /// Its cluster; zero before one is formed or joined.
    pub cluster: ClusterId,
    /// What the members agreed on when it was formed, opaque to `core`.
    pub settings: Bytes,
    /// Leader, follower, candidate or learner.
    pub role: Role,
    /// Raft's term.
    pub term: Term,
    /// Who leads, if that was heard lately.
    pub leader: Option<NodeId>,
    /// The last entry of the log.
    pub last: Option<EntryId>,
    /// The last one known to be committed.
    pub committed: Option<EntryId>,
    /// The last one applied to the state.
    pub applied: Option<EntryId>,
    /// The position that a restart begins from.
    pub durable: Option<EntryId>,
    /// The last entry that a power loss can't take.
    pub log_durable: Option<EntryId>,
    /// The last one deleted from the log.
    pub purged: Option<EntryId>,
    /// Nothing above it may be deleted.
    pub floor: Option<LogIndex>,
    /// All members.
    pub members: BTreeMap<NodeId, MemberStatus>,
    /// Entries that are committed and that Raft hasn't handed to the state yet. They wait in its channel to the state, one or
    /// more in each place: so many of its places are taken at most (safety rule 21: entries in flight). Openraft tells no
    /// more of it.
    pub unapplied: u64,
    /// Places of that channel.
    pub unapplied_max: u64,
    /// Requests that wait for the proposer.
    pub waiting: usize,
    /// Entries proposed here without a verdict.
    pub in_flight: usize,
    /// Time since the leader was last heard; none on a node that never followed one.
    pub contact: Option<Duration>,
    /// Whether this node has the cluster's data. False after a start, a snapshot or a long loss of
    /// contact, until the node has applied what was committed meanwhile, and while committed entries
    /// fail to reach it. A node that is merely busy applying a long write stays caught up.
    pub caught_up: bool,
    /// Whether the other members go on without this node: it was removed.
    pub removed: bool,
    /// Why this node serves nothing, if so.
    pub out_of_service: Option<String>,
    /// Why its state may be wrong, while that isn't judged.
    pub in_doubt: Option<String>,
    /// Whether its disk has no space for entries: it takes none in, and leads only if no other voter has some.
    pub is_full: bool,
    /// Why Raft has stopped, if so: the process has to end.
    pub failed: Option<String>,
    /// Counts since the start.
    pub counts: Counts,
}

impl<M: StateMachine> Member<M> {
    /// What this member knows now.
    #[must_use]
    pub fn status(&self) -> Status {
        let (raft, state) = (&self.inner.raft, &self.inner.state);
        let view = raft.view();
        let log = state.log.state();
        let committed = raft.committed();
        let applied = *state.applied.borrow();
        let trust = state.trust.borrow().clone();
        Status {
            node: state.node,
            directory: state.directory,
            cluster: state.metadata.borrow().cluster,
            settings: state.metadata.borrow().settings.clone(),
            role: view.role,
            term: view.term,
            leader: raft.leader_heard(),
            last: log.last,
            committed,
            applied,
            durable: state.machine.durable().id,
            log_durable: state.log.durable(),
            purged: log.purged,
            floor: state.retention.floor(),
            members: self.members(),
            unapplied: self.unapplied(committed, applied),
            unapplied_max: state.settings.state_machine_channel_size,
            waiting: self.inner.writes.queue.len(),
            in_flight: *state.in_flight.count().borrow(),
            contact: state.contact.age(),
            caught_up: self.inner.reads.is_caught_up(),
            removed: self.inner.membership.is_removed(),
            out_of_service: trust.flaw().map(|flaw| flaw.why.clone()),
            in_doubt: trust.suspicion().map(|suspicion| suspicion.why.clone()),
            is_full: state.log.is_full(),
            failed: raft.failure(),
            counts: self.counts(),
        }
    }

    /// Waits until this node has applied everything that was committed before the call. Afterwards
    /// it is [caught up](Status::caught_up).
    ///
    /// # Errors
    ///
    /// Those of a linearizable read.
    pub async fn catch_up(&self, wait_max: Duration) -> Result<(), ReadError> {
        self.inner.reads.catch_up(wait_max).await
    }

    /// What this member is in Raft, without the rest of its [`status`](Self::status).
    #[must_use]
    pub fn role(&self) -> Role {
        self.inner.raft.view().role
    }

    /// Its cluster; zero before its name is applied here.
    #[must_use]
    pub fn cluster(&self) -> ClusterId {
        self.inner.state.metadata.borrow().cluster
    }

    /// How many entries are behind those that were handed over since the start, and those that were applied before.
    fn unapplied(&self, committed: Option<EntryId>, applied: Option<EntryId>) -> u64 {
        let next = |id: Option<EntryId>| id.map_or(0, |id| id.index.next().0);
        let handed = self.inner.state.handed_over.load(Ordering::SeqCst);
        next(committed).saturating_sub(handed.max(next(applied)))
    }

    /// The members that Raft works with, committed or not.
    fn members(&self) -> BTreeMap<NodeId, MemberStatus> {
        let raft = &self.inner.raft;
        let members = raft.members();
        let status = |(node, peer): (&NodeId, &Peer)| {
            let follower = raft.follower(*node);
            let status = MemberStatus {
                peer: peer.clone(),
                voter: members.votes(*node),
                matched: follower.matched,
                acknowledged: follower.acknowledged,
            };
            (*node, status)
        };
        members.peers.iter().map(status).collect()
    }

    fn counts(&self) -> Counts {
        let inner = &self.inner;
        let (shared, counters) = (&inner.raft.shared, &inner.counters);
        let (read_rounds, lease_rounds) = inner.reads.rounds_begun();
        let snapshots = &shared.snapshots;
        Counts {
            entries: shared.proposed.load(Ordering::Relaxed),
            requests: counters.requests.load(Ordering::Relaxed),
            gathered_max: counters.batch_max.load(Ordering::Relaxed),
            read_rounds,
            lease_rounds,
            trials: inner.integrity.checks(),
            repairs: shared.replacer.replaced(),
            snapshot_sent_bytes: snapshots.sent_bytes.load(Ordering::Relaxed),
            snapshot_spared_pages: snapshots.skipped_pages.load(Ordering::Relaxed),
            snapshot_resumes: snapshots.resumed.load(Ordering::Relaxed),
        }
    }
}
