//! [`Member`], the public handle that ties together all components of a cluster member.
//!
//! ```text
//!   write  ─► (forward to the leader) ─► queue ─► proposer ─► Raft ─► apply worker ─► reply
//!   permit ─► shared confirmation round ─► wait for the applied position ─► ReadPermit
//! ```
//!
//! | module | responsibility |
//! | --- | --- |
//! | `api` | public methods |
//! | `databases` | the catalog, and handles for named databases |
//! | `serve` | handling requests from other members |
//! | `status`, `leadership` | status for operators and applications |
//! | `rivals` | questions about the nodes of other clusters |
//! | `checkpoints` | scheduling checkpoints and log purges |
//! | `settle`, `stop` | graceful and immediate shutdown |

mod api;
mod checkpoints;
mod databases;
mod leadership;
mod rivals;
mod serve;
mod settle;
mod status;
mod stop;

pub use leadership::Leadership;
pub use status::{Counts, MemberStatus, Status};

use crate::cluster::{Genesis, Membership, repeat_hidden_recovery};
use crate::codec::CodecError;
use crate::divergence::Integrity;
use crate::peers::{PeerService, Peers};
use crate::raft::{Raft, RaftShared, Tasks, step_down_channel};
use crate::read::Reads;
use crate::state::{KeyLimits, LocalState, Start, StateInputs, apply_worker};
use crate::write::{Counters, Writers, Writes};
use crate::{
    DirectoryId, LogStore, MemberError, NodeId, PanicAlarm, Settings, StateMachine, Transport,
};
use sqlrep_env::Env;
use std::sync::Arc;
use tokio::sync::{Mutex, mpsc};

/// The dependencies and configuration of a member.
pub struct Parts<M: StateMachine> {
    /// This node.
    pub node: NodeId,
    /// The id of this node's data directory.
    pub directory: DirectoryId,
    /// The replicated state machine.
    pub machine: Arc<M>,
    /// The durable log.
    pub log: Arc<dyn LogStore>,
    /// Links to the other members.
    pub transport: Arc<dyn Transport>,
    /// The handler for application requests from other members.
    pub service: Arc<dyn PeerService>,
    /// The cluster id and settings that this node would propose, or `None` on a node that only
    /// joins. Every founding member supplies them on every start, and the first genesis entry in
    /// the log takes effect.
    pub genesis: Option<Genesis>,
    /// Retention limits for idempotency keys. They must be equal on every member.
    pub keys: KeyLimits,
    /// Time, randomness, threads.
    pub env: Env,
    /// Timeouts and limits.
    pub settings: Settings,
}

/// A running cluster member. Clones share the member, which stops when the last clone is dropped or
/// the runtime shuts down.
pub struct Member<M: StateMachine> {
    inner: Arc<Inner<M>>,
    scope: databases::Scope,
    /// Aborts the background tasks when the last clone is dropped.
    _guard: Arc<Guard>,
}

impl<M: StateMachine> Clone for Member<M> {
    fn clone(&self) -> Self {
        Self {
            inner: self.inner.clone(),
            scope: self.scope,
            _guard: self._guard.clone(),
        }
    }
}

struct Guard(Tasks);

impl Drop for Guard {
    fn drop(&mut self) {
        self.0.abort_all();
    }
}

/// The components of a member.
struct Inner<M: StateMachine> {
    raft: Raft<M>,
    state: Arc<LocalState<M>>,
    peers: Arc<Peers<M>>,
    reads: Reads<M>,
    writes: Arc<Writes<M>>,
    integrity: Arc<Integrity<M>>,
    membership: Arc<Membership<M>>,
    service: Arc<dyn PeerService>,
    counters: Arc<Counters>,
    checkpoint_requests: mpsc::Sender<checkpoints::CheckpointRequest>,
    tasks: Tasks,
    stopped: Mutex<bool>,
    runtime: tokio::runtime::Handle,
}

impl<M: StateMachine> Member<M> {
    /// Starts Raft from the stored log and state, and begins serving the other members.
    ///
    /// # Errors
    ///
    /// Fails if the settings are invalid, or if the log and the state are inconsistent.
    pub async fn start(parts: Parts<M>) -> Result<Self, MemberError> {
        parts.settings.check()?;
        let genesis = parts.genesis;
        if genesis.as_ref().is_some_and(|own| own.cluster.0 == 0) {
            let what = "cluster id 0 is reserved for nodes without a cluster".to_owned();
            return Err(MemberError::Settings { what });
        }
        let inputs = StateInputs {
            node: parts.node,
            directory: parts.directory,
            machine: parts.machine,
            log: parts.log,
            env: parts.env,
            settings: parts.settings,
            key_limits: parts.keys,
        };
        let node = parts.node;
        let unreadable = |error: CodecError| MemberError::Stored {
            node,
            what: error.to_string(),
        };
        let start = Start::at(&inputs.machine.applied()).map_err(unreadable)?;
        if !start.metadata.settings.is_empty() {
            inputs.machine.configure(&start.metadata.settings)?;
        }
        let repeated = repeat_hidden_recovery(&*inputs.log, inputs.machine.durable().id);
        repeated.await.map_err(|error| MemberError::Stored {
            node,
            what: error.to_string(),
        })?;
        let state = LocalState::open(inputs, &start);
        let worker = apply_worker(state.clone(), start);
        let shared = RaftShared::new(state, worker, parts.transport);
        let alarm = PanicAlarm::current();
        let raft = alarm.watch(Raft::start(shared)).await?;
        Ok(Self::run(&raft, parts.service, genesis, alarm))
    }

    /// Creates the components in dependency order and starts their tasks.
    fn run(
        raft: &Raft<M>,
        service: Arc<dyn PeerService>,
        genesis: Option<Genesis>,
        alarm: PanicAlarm,
    ) -> Self {
        let state = raft.state().clone();
        let tasks = Tasks::new(state.env.entropy.clone(), alarm);
        let (step_down, step_down_requests) = step_down_channel();
        let (checkpoint_requests, received) = mpsc::channel(checkpoints::REQUESTS_MAX);
        let counters = Arc::<Counters>::default();
        let peers = Arc::new(Peers::new(raft.clone(), service.clone(), tasks.clone()));
        let reads = Reads::start(raft, &peers, &step_down, &tasks);
        let confirmations = reads.confirmations().clone();
        let writers = Writers::start(
            raft.clone(),
            counters.clone(),
            confirmations,
            step_down,
            tasks.clone(),
        );
        let writes = Arc::new(Writes::new(writers, peers.clone()));
        if state.machine.databases().is_some() {
            tasks.spawn(writes.clone().run_cuts());
        }
        tasks.spawn(writes.clone().run_load_watchdog());
        tasks.spawn(writes.clone().run_key_expiry(service.clone()));
        let integrity = Integrity::start(raft, &peers, &writes, &tasks);
        let membership = Membership::start(
            raft,
            &peers,
            &writes,
            service.clone(),
            genesis,
            step_down_requests,
            &tasks,
        );
        raft.publish_cluster_now();
        tasks.spawn(raft.clone().publish_cluster());
        tasks.spawn(raft.clone().run_timers());
        tasks.spawn(checkpoints::run_checkpoints(raft.clone(), received));
        let inner = Arc::new(Inner {
            raft: raft.clone(),
            state,
            peers,
            reads,
            writes,
            integrity,
            membership,
            service,
            counters,
            checkpoint_requests,
            tasks: tasks.clone(),
            stopped: Mutex::new(false),
            runtime: tokio::runtime::Handle::current(),
        });
        tasks.spawn(serve::accept_all(inner.clone()));
        tasks.spawn(inner.clone().stop_after_a_panic());
        Self {
            inner,
            scope: databases::Scope::default(),
            _guard: Arc::new(Guard(tasks)),
        }
    }
}
