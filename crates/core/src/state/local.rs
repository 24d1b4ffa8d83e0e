//! The local state that all tasks of a member share.

use crate::codec::CodecError;
use crate::state::{
    Catalog, Contact, CutNeed, Done, Fault, Frontier, KeyLimits, Keys, LeaseClock, Loads, LogSize,
    Lookahead, Metadata, Origin, Retention, Syncs, Ticker, Trust, TrustEvent, Upgrade, Writing,
};
use crate::{
    AppliedState, Binding, DatabaseId, DirectoryId, EntryId, LogIndex, LogStore, MachineError,
    MemberError, Mismatch, NodeId, Settings, StateMachine, WriteError,
};
use bytes::Bytes;
use sqlrep_env::{Env, Pool};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use tokio::sync::{Notify, oneshot, watch};

/// Number of databases that are opened at the same time, and that may wait for that.
const OPENERS: usize = 2;
const OPENINGS_MAX: usize = 4096;

/// The inputs for creating a [`LocalState`].
pub(crate) struct StateInputs<M: StateMachine> {
    pub node: NodeId,
    pub directory: DirectoryId,
    pub machine: Arc<M>,
    pub log: Arc<dyn LogStore>,
    pub env: Env,
    pub settings: Settings,
    pub key_limits: KeyLimits,
}

/// The decoded form of an applied state, from which the apply worker starts.
pub(crate) struct Start {
    pub id: Option<EntryId>,
    pub metadata: Metadata,
    pub keys: Keys,
    pub catalog: Catalog,
}

impl Start {
    pub(crate) fn at(end: &AppliedState) -> Result<Self, CodecError> {
        let table = end.keys.bytes();
        let (keys, rest) = Keys::decode(&table)?;
        Ok(Self {
            id: end.id,
            metadata: Metadata::open(&end.side)?,
            keys,
            catalog: Catalog::decode(rest)?,
        })
    }
}

/// The shared local state of one member.
pub(crate) struct LocalState<M: StateMachine> {
    pub node: NodeId,
    pub directory: DirectoryId,
    pub machine: Arc<M>,
    pub log: Arc<dyn LogStore>,
    pub env: Env,
    pub settings: Settings,
    pub writing: Writing<M>,
    /// The workers that open named databases, which are started for the first of them.
    openers: OnceLock<Pool>,
    pub lookahead: Lookahead<M>,
    /// The workers that execute entries early, which are started for the first of them.
    pub(super) early_workers: OnceLock<Pool>,
    /// The last entry that was in the log when this process started.
    pub(super) stored_at_start: Option<LogIndex>,
    /// The state machine's applied position, which may differ from openraft's (safety rule 16:
    /// repair below Raft).
    pub applied: watch::Sender<Option<EntryId>>,
    /// When this node first applied an entry of that position's term.
    pub term_began: watch::Sender<tokio::time::Instant>,
    /// The metadata at the applied entry.
    pub metadata: watch::Sender<Arc<Metadata>>,
    /// The idempotency keys at the applied entry.
    pub keys: watch::Sender<Keys>,
    pub key_limits: KeyLimits,
    /// The named databases at the applied entry.
    pub catalog: watch::Sender<Catalog>,
    /// Whether only a cut lets the applied state be checkpointed.
    pub cut: watch::Sender<CutNeed>,
    /// Starts a checkpoint that is due, ahead of the periodic check.
    pub checkpoint_awaited: Notify,
    /// The status of loads at the applied entry.
    pub loads: watch::Sender<Loads>,
    /// Whether the state is trusted.
    pub trust: watch::Sender<Trust>,
    pub upgrade: Upgrade,
    /// One past the last entry that Raft has delivered, whether or not it was applied.
    pub delivered: AtomicU64,
    /// Whether this leader's entries are stuck because of other voters' full disks.
    pub quorum_is_full: AtomicBool,
    /// The fatal error that requires the process to stop, if any.
    pub ended: watch::Sender<Option<MemberError>>,
    pub contact: Contact,
    pub frontier: Arc<Frontier>,
    pub lease_clock: LeaseClock,
    pub ticker: Ticker,
    pub retention: Arc<Retention>,
    pub log_size: Arc<LogSize>,
    pub syncs: Arc<Syncs>,
}

impl<M: StateMachine> LocalState<M> {
    /// Creates the state at the state machine's current position.
    pub(crate) fn open(inputs: StateInputs<M>, start: &Start) -> Arc<Self> {
        let StateInputs {
            node,
            directory,
            machine,
            log,
            env,
            settings,
            key_limits,
        } = inputs;
        let (boot, ticker) = (env.entropy.next(), Ticker::begin(env.clock.clone()));
        let retention = Arc::new(Retention::new(log.clone()));
        retention.durable(machine.durable().id.map(|id| id.index));
        let contact = Contact::new(&settings, start.id.map(|id| id.index));
        let trust = machine.distrusted().map_or(Trust::Trusted, |why| {
            Trust::Quarantined(Fault {
                why,
                diverged: true,
                recorded: true,
            })
        });
        Arc::new(Self {
            node,
            directory,
            writing: Writing::new(&env, machine.clone(), Origin { node, boot }),
            openers: OnceLock::new(),
            lookahead: Lookahead::default(),
            early_workers: OnceLock::new(),
            stored_at_start: log.state().last.map(|id| id.index),
            frontier: Arc::default(),
            lease_clock: LeaseClock::new(env.clock.clone(), &settings),
            syncs: Arc::new(Syncs::new(&settings)),
            upgrade: Upgrade::new(&*machine),
            machine,
            log,
            env,
            settings,
            applied: watch::channel(start.id).0,
            term_began: watch::channel(tokio::time::Instant::now()).0,
            metadata: watch::channel(Arc::new(start.metadata.clone())).0,
            keys: watch::channel(start.keys.clone()).0,
            key_limits,
            catalog: watch::channel(start.catalog.clone()).0,
            cut: watch::channel(CutNeed::None).0,
            checkpoint_awaited: Notify::new(),
            loads: watch::channel(Loads::default()).0,
            trust: watch::channel(trust).0,
            delivered: AtomicU64::new(0),
            quorum_is_full: AtomicBool::new(false),
            ended: watch::channel(None).0,
            contact,
            ticker,
            retention,
            log_size: Arc::default(),
        })
    }

    /// Applies a trust event, and blocks epochs while the node is out of service.
    pub(crate) fn update_trust(&self, event: TrustEvent) {
        let (mut served, mut serves) = (true, true);
        self.trust.send_if_modified(|trust| {
            served = trust.serves();
            let next = trust.clone().next(event);
            serves = next.serves();
            let changed = next != *trust;
            *trust = next;
            changed
        });
        if !serves {
            self.writing.shut();
        } else if !served {
            self.writing.reopen();
        }
    }

    /// Takes this node out of service because it cannot read or write its data. The node continues
    /// to acknowledge entries and vote (safety rule 16: repair below Raft).
    pub(crate) fn quarantine(&self, error: &MachineError) {
        tracing::error!(
            node = %self.node,
            %error,
            "this node's state is unusable; out of service until it is repaired"
        );
        self.update_trust(TrustEvent::Unreadable(error.to_string()));
        if error.is_final {
            self.ended.send_replace(Some(error.clone().into()));
        }
    }

    /// Takes this node out of service because its state is wrong. This persists across restarts.
    pub(crate) fn diverged(&self, why: String) {
        tracing::error!(
            node = %self.node,
            %why,
            "this node's state has diverged; out of service until it is repaired"
        );
        self.update_trust(TrustEvent::Diverged(why));
    }

    /// Marks the state as suspect, which starts a comparison with the other nodes (safety rule 31:
    /// divergence).
    pub(crate) fn suspect(&self, why: String) {
        if *self.trust.borrow() == Trust::Trusted {
            tracing::error!(
                node = %self.node,
                %why,
                "this node's state may have diverged; comparing it with the other nodes"
            );
        }
        self.update_trust(TrustEvent::Suspect(why));
    }

    /// Marks the state as suspect if the last entry of `machine` recorded another checksum. If the
    /// entries are those of an earlier engine, no node has a better state, and this one stops.
    pub(super) fn check_mismatch(&self, machine: &M) {
        let Some(Mismatch {
            index,
            ours,
            recorded,
        }) = machine.mismatch()
        else {
            return;
        };
        let why = format!(
            "this node's checksum at entry {index} is {ours:016x}, but the log records \
             {recorded:016x}"
        );
        if *self.trust.borrow() != Trust::Replaying {
            return self.suspect(why);
        }
        let why = format!(
            "this release's SQLite gives the last writes other results than they had ({why}), so \
             they were not stored; start all nodes with release 0.1.7, wait until they are \
             ready, stop them without writing, and upgrade again"
        );
        self.update_trust(TrustEvent::Unreadable(why.clone()));
        self.end(why);
    }

    /// Handles an internal error that occurred while applying `entry`. All results from that entry
    /// onward are withheld until the state has been compared with the other nodes.
    pub(crate) fn withhold(&self, entry: EntryId, what: &str) {
        tracing::error!(
            node = %self.node,
            entry = %entry.index,
            what,
            "internal error while applying an entry; withholding results until this node's state \
             has been compared with the other nodes"
        );
        let why = format!("internal error in entry {}: {what}", entry.index);
        self.update_trust(TrustEvent::Withhold(entry, why));
    }

    /// Reports a fatal error. The process must exit, and the next one recovers from the durable
    /// state.
    pub(crate) fn end(&self, why: String) {
        let node = self.node;
        self.ended
            .send_replace(Some(MemberError::Stopped { node, why }));
    }

    pub(crate) fn serves(&self) -> bool {
        self.trust.borrow().serves()
    }

    /// Waits until this node may return results from its state. Returns `false` if it is out of
    /// service.
    pub(crate) async fn wait_until_confirmed(&self) -> bool {
        let mut trust = self.trust.subscribe();
        let decided = trust.wait_for(|trust| trust.may_respond() || !trust.serves());
        // This cannot fail, because `self` owns the sender.
        decided.await.is_ok_and(|trust| trust.serves())
    }

    /// Waits until this node is out of service.
    pub(crate) async fn out_of_service(&self) {
        let mut trust = self.trust.subscribe();
        // This cannot fail, because `self` owns the sender.
        trust.wait_for(|trust| !trust.serves()).await.ok();
    }

    pub(crate) fn applied_index(&self) -> LogIndex {
        self.applied.borrow().map_or(LogIndex(0), |id| id.index)
    }

    /// Returns the newest entry whose effects this node may have shown.
    pub(crate) fn exposed_index(&self) -> LogIndex {
        let seen = self.lookahead.seen().unwrap_or(LogIndex(0));
        seen.max(self.applied_index())
    }

    /// Returns the index after the last applied entry.
    pub(crate) fn next_index(&self) -> u64 {
        self.applied.borrow().map_or(0, |id| id.index.next().0)
    }

    /// Waits until the cluster id is known.
    pub(crate) async fn wait_for_cluster_id(&self) {
        let mut metadata = self.metadata.subscribe();
        let named = metadata.wait_for(|metadata| metadata.cluster.0 != 0);
        // This cannot fail, because `self` owns the sender.
        named.await.ok();
    }

    /// Waits until all entries before `next` are applied, or until this node stops applying
    /// entries.
    pub(crate) async fn applied_before(&self, next: LogIndex) {
        let (mut applied, mut trust) = (self.applied.subscribe(), self.trust.subscribe());
        let there = applied.wait_for(|id| id.map_or(0, |id| id.index.next().0) >= next.0);
        // Neither wait can fail, because `self` owns the senders.
        tokio::select! {
            biased;
            there = there => drop(there),
            stopped = trust.wait_for(|trust| !trust.applies()) => drop(stopped),
        }
    }

    /// Returns whether full disks keep this leader from committing a new entry.
    pub(crate) fn lacks_space(&self) -> bool {
        self.log.is_full() || self.quorum_is_full.load(Ordering::Relaxed)
    }

    /// Records that Raft has delivered all entries up to `last`.
    pub(crate) fn record_delivered(&self, last: Option<EntryId>) {
        let next = last.map_or(0, |last| last.index.next().0);
        self.delivered.fetch_max(next, Ordering::SeqCst);
    }

    pub(crate) fn is_bound(&self, binding: Binding) -> bool {
        binding.id == DatabaseId::DEFAULT || self.catalog.borrow().is_bound(binding)
    }

    /// Returns the machine of any database. This call blocks.
    pub(crate) fn machine_of(&self, id: DatabaseId) -> Result<Arc<M>, MachineError> {
        match id {
            DatabaseId::DEFAULT => Ok(self.machine.clone()),
            _ => self.databases()?.open(id),
        }
    }

    pub(super) fn databases(&self) -> Result<&dyn crate::Databases<M>, MachineError> {
        let unsupported = || {
            let what = std::io::Error::other("this state machine has only one database");
            MachineError::new(what, crate::Retry::Useless)
        };
        self.machine.databases().ok_or_else(unsupported)
    }

    /// Opens the machine of a named database on a worker. Also returns the number of snapshots
    /// that had been installed before. A damaged database takes this node out of service.
    pub(crate) async fn open_machine(
        self: &Arc<Self>,
        id: DatabaseId,
    ) -> Result<(Arc<M>, u64), WriteError> {
        let start = || Pool::start(&*self.env.executor, "open", OPENERS, OPENINGS_MAX);
        let ((sender, receiver), state) = (oneshot::channel(), self.clone());
        let open = move || {
            let installs = state.writing.installs();
            let opened = state.machine_of(id);
            if let Err(error) = &opened
                && error.retry == crate::Retry::Useless
                && installs == state.writing.installs()
            {
                state.quarantine(error);
            }
            // Sending fails only if the caller has stopped waiting.
            sender.send(opened.map(|machine| (machine, installs))).ok();
        };
        let queued = self.openers.get_or_init(start).send(open);
        queued.map_err(|_| WriteError::Overloaded)?;
        let opened = receiver.await.map_err(|_| WriteError::Stopped)?;
        opened.map_err(|error| WriteError::Failed {
            what: error.to_string(),
        })
    }

    /// Returns the stored reply of a request that was already executed at `at`.
    pub(crate) fn replayed(
        &self,
        at: EntryId,
        reply: Option<&Bytes>,
    ) -> Result<Done<M::Reply>, WriteError> {
        let kept = reply.and_then(|bytes| self.machine.decode_reply(bytes).ok());
        let reply = kept.ok_or(WriteError::ReplyNotKept { at })?;
        let replayed = true;
        Ok(Done {
            reply,
            at,
            replayed,
        })
    }
}
