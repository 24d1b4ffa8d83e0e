//! Cluster management: bootstrap, membership, member addresses and leadership transfer.
//!
//! | module | responsibility |
//! | --- | --- |
//! | `genesis` | assigning the cluster id |
//! | `join`, `bootstrap`, `probe` | bootstrapping or joining a cluster |
//! | `rejoin` | distinguishing a new node from a member that has lost its data |
//! | `rivals` | distinguishing a cluster that supersedes this one from a stray node |
//! | `change`, `membership`, `transfer` | membership changes and leadership transfer |
//! | `settings` | changing cluster settings at run time |
//! | `leader_search`, `diagnostics` | probing and logging while there is no leader |
//! | `address_book` | members' current addresses, which may differ from the membership |
//! | `stale_names` | reaching a member whose host name doesn't lead to it yet |
//! | `failure_detector` | logging and removing unresponsive members |
//! | `stall` | warning about a leader that commits nothing |
//! | `force_new_cluster` | recovery from quorum loss |
//! | `disk_full` | transferring leadership when the leader's disk is full |
//! | `stalled_disk` | transferring leadership when the leader's disk hangs |
//! | `events` | logging changes of the leader and the members |
//! | `check_quorum` | allowing an election when the leader reaches only a minority |
//! | `failover` | starting an election early when the leader's process has ended |
//! | `priority` | transferring leadership to a preferred voter |
//! | `upgrade` | preserving results while an upgrade replaces the engine |

mod address_book;
mod bootstrap;
mod change;
mod check_quorum;
mod diagnostics;
mod disk_full;
mod events;
mod failover;
mod failure_detector;
mod force_new_cluster;
mod genesis;
mod join;
mod leader_search;
mod membership;
mod priority;
mod probe;
mod rejoin;
mod rivals;
mod settings;
mod stale_names;
mod stall;
mod stalled_disk;
mod transfer;
mod upgrade;

pub use address_book::has_host_name;
pub use diagnostics::OUTDATED_DIRECTORY;
pub(crate) use force_new_cluster::repeat_hidden_recovery;
pub use force_new_cluster::{
    force_new_cluster, members_in_metadata, members_in_payload, peer_in_metadata, peer_in_payload,
};
pub use genesis::Genesis;
pub use join::{BootstrapPlan, JoinOutcome};

use crate::StateMachine;
use crate::peers::{BootstrapConfig, PeerService, Peers};
use crate::raft::{Raft, StepDownRequests, Tasks};
use crate::state::LocalState;
use crate::write::Writes;
use address_book::AddressBook;
use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use tokio::sync::{RwLock, Semaphore, watch};

/// The cluster management state of one member.
pub(crate) struct Membership<M: StateMachine> {
    raft: Raft<M>,
    state: Arc<LocalState<M>>,
    peers: Arc<Peers<M>>,
    writes: Arc<Writes<M>>,
    service: Arc<dyn PeerService>,
    tasks: Tasks,
    /// The cluster id and settings that this node would propose.
    genesis: Option<Genesis>,
    /// A semaphore with one permit, which serializes membership changes.
    changes: Arc<Semaphore>,
    /// This node's bootstrap configuration, once the plan has been supplied.
    config: watch::Sender<Option<BootstrapConfig>>,
    /// What the attempt to join or form a cluster last waited for.
    pub(crate) join_obstacle: sqlrep_env::Lock<Option<String>>,
    /// Whether this node has been removed from the cluster.
    removed: watch::Sender<bool>,
    /// Set once a graceful shutdown has begun.
    pub(crate) is_stopping: OnceLock<()>,
    /// Shared by the transactions that any change of the leader ends, although they don't have
    /// the writer yet. A transfer to a preferred voter takes it exclusively.
    pub(crate) transactions: Arc<RwLock<()>>,
    address_book: AddressBook,
    /// Addresses of the nodes that introduced themselves while this node had no cluster.
    callers: watch::Sender<BTreeSet<String>>,
}

impl<M: StateMachine> Membership<M> {
    pub(crate) fn start(
        raft: &Raft<M>,
        peers: &Arc<Peers<M>>,
        writes: &Arc<Writes<M>>,
        service: Arc<dyn PeerService>,
        genesis: Option<Genesis>,
        step_down_requests: StepDownRequests,
        tasks: &Tasks,
    ) -> Arc<Self> {
        if let Some(own) = genesis.clone() {
            tasks.spawn(genesis::run_genesis(raft.clone(), own, service.clone()));
        }
        let membership = Arc::new(Self {
            raft: raft.clone(),
            state: raft.state().clone(),
            peers: peers.clone(),
            writes: writes.clone(),
            service,
            tasks: tasks.clone(),
            genesis,
            changes: Arc::new(Semaphore::new(1)),
            config: watch::channel(None).0,
            join_obstacle: sqlrep_env::Lock::default(),
            removed: watch::channel(false).0,
            is_stopping: OnceLock::new(),
            transactions: Arc::default(),
            address_book: AddressBook::default(),
            callers: watch::Sender::default(),
        });
        tasks.spawn(membership.clone().run_disk_full_handler(step_down_requests));
        tasks.spawn(membership.clone().run_stalled_disk_handler());
        tasks.spawn(membership.clone().run_quorum_check());
        tasks.spawn(membership.clone().run_early_elections());
        tasks.spawn(membership.clone().run_priorities());
        if membership.state.upgrade.view.borrow().is_unknown {
            tasks.spawn(membership.clone().run_upgrade());
        }
        let watcher = membership.clone();
        tasks.spawn(async move {
            tokio::join!(
                watcher.run_failure_detector(),
                watcher.detect_stalls(),
                watcher.introduce_to_silent_members()
            );
        });
        tasks.spawn(membership.clone().run_leader_search());
        tasks.spawn(membership.clone().follow_origins());
        tasks.spawn(membership.clone().return_to_names());
        tasks.spawn(events::log_changes(raft.clone()));
        membership
    }

    /// Returns whether this node has been removed from the cluster.
    pub(crate) fn is_removed(&self) -> bool {
        *self.removed.borrow()
    }
}
