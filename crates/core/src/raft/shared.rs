//! What Raft's tasks on this node share.

use crate::raft::addresses::Addresses;
use crate::raft::lease::Lease;
use crate::raft::news::News;
use crate::raft::snapshot::Inbox;
use crate::raft::standby::Standby;
use crate::raft::timers::Timers;
use crate::state::{ApplyWorker, Cluster, LocalState, Replacer};
use crate::{StateMachine, Transport};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};
use tokio::sync::watch;

/// One per member, behind an `Arc`.
pub(crate) struct RaftShared<M: StateMachine> {
    pub state: Arc<LocalState<M>>,
    pub worker: ApplyWorker<M>,
    pub replacer: Replacer<M>,
    pub transport: Arc<dyn Transport>,
    /// What ends a lease of this node, and what a read under it has to show.
    pub lease: Arc<Lease>,
    /// What the followers have to hear at once.
    pub news: Arc<News>,
    pub timers: Timers,
    /// Followers that commits do without.
    pub append_standby: Arc<Standby>,
    /// Followers that confirmations of reads do without.
    pub heartbeat_standby: Standby,
    /// Read indexes that a majority has confirmed.
    pub confirmed: AtomicU64,
    /// The members Raft works with, and their cluster: links are opened to where they are now.
    pub cluster: watch::Sender<Arc<Cluster>>,
    /// Where they were found, if it is elsewhere.
    pub addresses: Addresses,
    pub snapshots: Snapshots<M::Sink>,
    /// The newest entry handed to Raft that names another directory under this node's id.
    pub estranged: AtomicU64,
    /// Whether Raft runs: what it is told of snapshots changes then (safety rule 15: snapshot position).
    pub running: AtomicBool,
    /// Commands proposed here.
    pub proposed: AtomicU64,
}

/// States under way between the members.
pub(crate) struct Snapshots<S> {
    /// Snapshots that Raft asked for, as they arrive.
    pub inbox: Arc<Inbox<S>>,
    /// Where those come in that replace a state that isn't trusted.
    pub repairs: Arc<Inbox<S>>,
    /// Bytes of chunks that were sent, repairs too.
    pub sent_bytes: AtomicU64,
    /// Pages that weren't sent because the receiver had them.
    pub skipped_pages: AtomicU64,
    /// Links over which one went on that had begun over another.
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
    pub(crate) fn new(
        state: Arc<LocalState<M>>,
        worker: ApplyWorker<M>,
        transport: Arc<dyn Transport>,
    ) -> Arc<Self> {
        let (cluster, members) = watch::channel(Arc::default());
        Arc::new(Self {
            replacer: Replacer::new(state.clone(), worker.clone()),
            state,
            worker,
            transport,
            lease: Arc::default(),
            news: Arc::default(),
            timers: Timers::default(),
            append_standby: Arc::new(Standby::new(members.clone())),
            heartbeat_standby: Standby::new(members),
            confirmed: AtomicU64::new(0),
            cluster,
            addresses: Addresses::default(),
            snapshots: Snapshots::default(),
            estranged: AtomicU64::new(0),
            running: AtomicBool::new(false),
            proposed: AtomicU64::new(0),
        })
    }
}
