//! Member and cluster status, as plain data.

use crate::member::Member;
use crate::{
    ClusterId, DirectoryId, EntryId, LogIndex, NodeId, Peer, ReadError, Role, StateMachine, Term,
};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The status of one member, as seen by this node.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemberStatus {
    /// The member's addresses.
    pub peer: Peer,
    /// Whether the member is a voter.
    pub voter: bool,
    /// The last entry known to be replicated on the member. Available only on the leader.
    pub matched: Option<EntryId>,
    /// Time since the member's last acknowledgement. Available only on the leader, and only for
    /// other members.
    pub acknowledged: Option<Duration>,
}

/// Monotonic counters since the member started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Counts {
    /// Number of entries proposed by this node.
    pub entries: u64,
    /// Number of requests in those entries.
    pub requests: u64,
    /// Largest number of requests in one entry.
    pub gathered_max: u64,
    /// Number of read-index rounds, whether confirmed locally or requested from the leader.
    pub read_rounds: u64,
    /// Number of lease checks. Each check serves all weak reads that were waiting.
    pub lease_rounds: u64,
    /// Number of divergence checks that this node has run on itself.
    pub trials: u64,
    /// Number of times that this node's state was replaced by the leader's.
    pub repairs: u64,
    /// Number of bytes sent in snapshots and repairs.
    pub snapshot_sent_bytes: u64,
    /// Number of snapshot pages omitted because the receiver already had them.
    pub snapshot_spared_pages: u64,
    /// Number of snapshot transfers that resumed on a new link.
    pub snapshot_resumes: u64,
}

/// The status of a member. The fields are not read atomically.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Status {
    /// This node.
    pub node: NodeId,
    /// The id of this node's data directory.
    pub directory: DirectoryId,
    /// The cluster id, or zero before a cluster is formed or joined.
    pub cluster: ClusterId,
    /// The cluster settings, opaque to this crate.
    pub settings: Bytes,
    /// Leader, follower, candidate or learner.
    pub role: Role,
    /// Raft's term.
    pub term: Term,
    /// The current leader, if this node has had recent contact with it.
    pub leader: Option<NodeId>,
    /// The last entry of the log.
    pub last: Option<EntryId>,
    /// The last entry known to be committed.
    pub committed: Option<EntryId>,
    /// The last entry applied to the state machine.
    pub applied: Option<EntryId>,
    /// The last checkpointed entry, from which a restart begins.
    pub durable: Option<EntryId>,
    /// The last entry that would survive a power loss.
    pub log_durable: Option<EntryId>,
    /// The last entry purged from the log.
    pub purged: Option<EntryId>,
    /// The highest index that may be purged.
    pub floor: Option<LogIndex>,
    /// All members.
    pub members: BTreeMap<NodeId, MemberStatus>,
    /// Number of committed entries that Raft has not yet passed to the state machine. Each slot of
    /// the state machine channel holds one or more entries, so this is an upper bound on the slots
    /// in use (safety rule 21: entries in flight). Openraft does not expose the exact number.
    pub unapplied: u64,
    /// Capacity of the state machine channel.
    pub unapplied_max: u64,
    /// Number of requests waiting for the proposer.
    pub waiting: usize,
    /// Number of entries proposed by this node whose outcome is not yet known.
    pub in_flight: usize,
    /// Time since the last contact with a leader, or `None` if this node has never followed one.
    pub contact: Option<Duration>,
    /// Whether this node has the cluster's data. After a start, a snapshot installation or a long
    /// loss of contact, this is false until the node has applied the entries committed in the
    /// meantime. It is also false while committed entries are not reaching the node. A node that is
    /// merely busy applying a long write stays caught up.
    pub caught_up: bool,
    /// Whether this node has been removed from the cluster.
    pub removed: bool,
    /// The reason why this node is out of service, if it is.
    pub out_of_service: Option<String>,
    /// The reason why this node is suspected of divergence, until the check has finished.
    pub in_doubt: Option<String>,
    /// What an upgrade to another SQLite is waiting for, if anything.
    #[doc(hidden)]
    pub upgrade_obstacle: Option<String>,
    /// Whether this node has yet to obtain the results of the previous release's last writes.
    #[doc(hidden)]
    pub lacks_results: bool,
    /// Whether the log's disk is full. A node with a full disk accepts no entries, and remains the
    /// leader unless a majority has space.
    pub is_full: bool,
    /// Whether the log's disk has completed no sync for several seconds.
    #[doc(hidden)]
    pub is_stalled: bool,
    /// Size in bytes of the entries that the log keeps in memory until it has synced them.
    #[doc(hidden)]
    pub unsynced_bytes: usize,
    /// Whether this node's log lacks entries that the node has acknowledged.
    #[doc(hidden)]
    pub is_outdated: bool,
    /// Size of the clients' idempotency keys, as their limits count it.
    #[doc(hidden)]
    pub key_bytes: u64,
    /// The value of `key_bytes` from which new keys are rejected.
    #[doc(hidden)]
    pub key_bytes_max: u64,
    /// The reason why Raft has stopped, if it has. The process must then exit.
    pub failed: Option<String>,
    /// Counters since the member started.
    pub counts: Counts,
}

impl<M: StateMachine> Member<M> {
    /// Returns the current status.
    #[must_use]
    pub fn status(&self) -> Status {
        let (raft, state) = (&self.inner.raft, &self.inner.state);
        let view = raft.view();
        let log = state.log.state();
        let committed = raft.committed();
        let applied = *state.applied.borrow();
        let trust = state.trust.borrow().clone();
        let upgrade_obstacle = state.upgrade.view.borrow().obstacle.clone();
        let key_bytes = state.keys.borrow().client_bytes();
        let writers = self.inner.writes.writers.all();
        Status {
            node: state.node,
            directory: state.directory,
            cluster: state.metadata.borrow().cluster,
            settings: state.metadata.borrow().settings.clone(),
            role: view.role,
            term: view.term,
            leader: raft.recent_leader(),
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
            waiting: writers.iter().map(|it| it.queue.len()).sum(),
            in_flight: writers
                .iter()
                .map(|it| *it.database.in_flight.count().borrow())
                .sum(),
            contact: state.contact.age(),
            caught_up: self.inner.reads.is_caught_up() && state.allows_next_upgrade(view.leader),
            removed: self.inner.membership.is_removed(),
            out_of_service: trust.fault().map(|fault| fault.why.clone()),
            in_doubt: trust.suspicion().map(|suspicion| suspicion.why.clone()),
            upgrade_obstacle,
            lacks_results: trust.lacks_results(),
            is_full: state.log.is_full(),
            is_stalled: state.syncs.is_stalled(),
            unsynced_bytes: state.syncs.unsynced_bytes(),
            is_outdated: raft.shared.is_outdated.load(Ordering::Relaxed),
            key_bytes,
            key_bytes_max: state.key_limits.full_bytes(),
            failed: raft.failure(),
            counts: self.counts(),
        }
    }

    /// Waits until this node has applied everything that was committed before the call. Afterwards
    /// it is [caught up](Status::caught_up).
    ///
    /// # Errors
    ///
    /// As for a linearizable read.
    pub async fn catch_up(&self, wait_max: Duration) -> Result<(), ReadError> {
        self.inner.reads.catch_up(wait_max).await
    }

    /// Returns the reason why this node is [out of service](Status::out_of_service), is
    /// [suspected](Status::in_doubt) or awaits the leader's state, without computing the full
    /// [`status`](Self::status).
    #[must_use]
    pub fn distrust_reason(&self) -> Option<String> {
        let trust = self.inner.state.trust.borrow();
        let fault = trust.fault().map(|fault| fault.why.clone());
        let differs = || match trust.lacks_results() {
            true => "it is a copy of the leader's until all nodes are upgraded".to_owned(),
            false => "it differs from the leader's state and will be replaced".to_owned(),
        };
        let reason = fault.or_else(|| Some(trust.suspicion()?.why.clone()));
        reason.or_else(|| trust.needs_replacement().then(differs))
    }

    /// Returns whether this node is [caught up](Status::caught_up) and applies new entries, without
    /// computing the full [`status`](Self::status).
    #[doc(hidden)]
    #[must_use]
    pub fn keeps_up(&self) -> bool {
        self.inner.reads.is_caught_up() && self.inner.state.trust.borrow().applies()
    }

    /// Returns this member's Raft role, without computing the full [`status`](Self::status).
    #[must_use]
    pub fn role(&self) -> Role {
        self.inner.raft.view().role
    }

    /// Returns the cluster id, or zero until this node has applied the genesis entry.
    #[must_use]
    pub fn cluster(&self) -> ClusterId {
        self.inner.state.metadata.borrow().cluster
    }

    /// Returns the number of committed entries that have been neither passed to the state machine
    /// nor applied before this start.
    fn unapplied(&self, committed: Option<EntryId>, applied: Option<EntryId>) -> u64 {
        let next = |id: Option<EntryId>| id.map_or(0, |id| id.index.next().0);
        let handed = self.inner.state.delivered.load(Ordering::SeqCst);
        next(committed).saturating_sub(handed.max(next(applied)))
    }

    /// Returns Raft's effective membership, which may not be committed yet.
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
