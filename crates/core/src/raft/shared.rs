//! State shared by the Raft tasks of this node.

use crate::raft::addresses::Addresses;
use crate::raft::commit_notify::CommitNotifier;
use crate::raft::election_pace::ElectionPace;
use crate::raft::gate::Gate;
use crate::raft::lease::Lease;
use crate::raft::proof::Proofs;
use crate::raft::snapshot::Inbox;
use crate::raft::standby::Standby;
use crate::raft::timers::Timers;
use crate::raft::vote_guard::VoteGuard;
use crate::state::{ApplyWorker, Cluster, LocalState, Replacer};
use crate::{NodeId, StateMachine, Term, Transport};
use sqlrep_env::Lock;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// Timeout for an accepted repair to start.
const REPAIR_START_TIMEOUT: Duration = Duration::from_secs(10);

/// The same for a node that is in service, whose clients wait meanwhile. The leader may spend two
/// seconds on a reset point first.
const SERVING_REPAIR_START_TIMEOUT: Duration = Duration::from_secs(3);

const REPAIR_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The shared state of one member's Raft tasks.
pub(crate) struct RaftShared<M: StateMachine> {
    pub state: Arc<LocalState<M>>,
    pub worker: ApplyWorker<M>,
    pub replacer: Replacer<M>,
    pub transport: Arc<dyn Transport>,
    /// Tracks lease revocations and the commit position that a lease read must include.
    pub lease: Arc<Lease>,
    pub proofs: Arc<Proofs>,
    pub vote_guard: VoteGuard,
    pub election_pace: Arc<ElectionPace>,
    /// The term of the newest vote, which Raft's task may still be storing.
    pub newest_term: watch::Sender<Term>,
    pub gate: Arc<Gate>,
    /// Decides when followers are notified of commits.
    pub commit_notifier: Arc<CommitNotifier>,
    pub timers: Timers,
    /// Tracks the followers whose append requests are delayed because commits do not need them.
    pub append_standby: Arc<Standby>,
    /// Tracks the followers whose heartbeats are delayed because read confirmations do not need
    /// them.
    pub heartbeat_standby: Standby,
    /// Number of read indexes that a majority has confirmed.
    pub confirmed: AtomicU64,
    /// The nodes to which a connection has failed since the leader's last check of priorities.
    pub disconnected: Lock<BTreeSet<NodeId>>,
    /// The effective membership and the cluster id. New links use these addresses.
    pub cluster: watch::Sender<Arc<Cluster>>,
    /// Overrides for members that were found at another address.
    pub addresses: Addresses,
    pub snapshots: Snapshots<M::Sink>,
    /// The index of the newest received membership entry that has a different data directory under
    /// this node's id.
    pub foreign_membership: AtomicU64,
    /// Whether Raft has started. This determines which snapshot is reported to Raft (safety rule
    /// 15: snapshot position).
    pub running: AtomicBool,
    /// Whether this node lacks entries that it has acknowledged to the current leader.
    pub is_outdated: AtomicBool,
    /// Number of commands proposed by this node.
    pub proposed: AtomicU64,
}

/// The state and counters of snapshot transfers.
pub(crate) struct Snapshots<S> {
    /// Incoming Raft snapshots.
    pub inbox: Arc<Inbox<S>>,
    /// Incoming repair snapshots, which replace a quarantined state.
    pub repairs: Arc<Inbox<S>>,
    /// Number of chunk bytes sent, including repairs.
    pub sent_bytes: AtomicU64,
    /// Number of pages omitted because the receiver already had them.
    pub skipped_pages: AtomicU64,
    /// Number of transfers that resumed on a new link.
    pub resumed: AtomicU64,
}

impl<S> Default for Snapshots<S> {
    fn default() -> Self {
        Self {
            inbox: Arc::default(),
            repairs: Arc::default(),
            sent_bytes: AtomicU64::default(),
            skipped_pages: AtomicU64::default(),
            resumed: AtomicU64::default(),
        }
    }
}

impl<M: StateMachine> RaftShared<M> {
    /// Waits until more than `repairs` repairs are complete, until none is needed, or until no
    /// transfer has been active for a while.
    pub(crate) async fn wait_for_repair(&self, repairs: u64) {
        let patience = match self.state.serves() {
            true => SERVING_REPAIR_START_TIMEOUT,
            false => REPAIR_START_TIMEOUT,
        };
        let mut since = Instant::now();
        while self.state.trust.borrow().needs_replacement()
            && self.replacer.replaced() == repairs
            && since.elapsed() < patience
        {
            if self.snapshots.repairs.is_busy() {
                since = Instant::now();
            }
            tokio::time::sleep(REPAIR_POLL_INTERVAL).await;
        }
    }

    pub(crate) fn new(
        state: Arc<LocalState<M>>,
        worker: ApplyWorker<M>,
        transport: Arc<dyn Transport>,
    ) -> Arc<Self> {
        let (cluster, members) = watch::channel(Arc::default());
        Arc::new(Self {
            replacer: Replacer::new(state.clone(), worker.clone()),
            proofs: Arc::new(Proofs::new(state.node, state.lease_clock.clone())),
            vote_guard: VoteGuard::new(state.lease_clock.clone()),
            gate: Arc::new(Gate::new(state.node, state.lease_clock.clone())),
            state,
            worker,
            transport,
            election_pace: Arc::default(),
            newest_term: watch::Sender::default(),
            lease: Arc::default(),
            commit_notifier: Arc::default(),
            timers: Timers::default(),
            append_standby: Arc::new(Standby::new(members.clone())),
            heartbeat_standby: Standby::new(members),
            confirmed: AtomicU64::new(0),
            disconnected: Lock::default(),
            cluster,
            addresses: Addresses::default(),
            snapshots: Snapshots::default(),
            foreign_membership: AtomicU64::new(0),
            running: AtomicBool::new(false),
            is_outdated: AtomicBool::new(false),
            proposed: AtomicU64::new(0),
        })
    }
}
