//! Who belongs to the cluster, where they are, and who leads when one can't.
//!
//! | part | owns |
//! | --- | --- |
//! | `founder` | the cluster's name |
//! | `enter`, `founding`, `greet` | how a node comes to belong to a cluster |
//! | `rejoin` | whether an empty node is new, or a member that has lost its data |
//! | `change`, `membership`, `transfer` | members that come and go, leadership handed over |
//! | `settings` | what is equal on all members, while the cluster runs |
//! | `lookout`, `leaderless` | what a node finds out, and logs for its operator, when it hears from no leader |
//! | `whereabouts` | where the members are now, whatever the membership says |
//! | `absent` | which voters don't answer, for the leader's log |
//! | `stall` | the warning of a leader that commits nothing |
//! | `alone` | a survivor that goes on without the others |
//! | `space` | who leads while the leader's disk is full |
//! | `silence` | who leads where the leader reaches only a minority |

mod absent;
mod alone;
mod change;
mod enter;
mod founder;
mod founding;
mod greet;
mod leaderless;
mod lookout;
mod membership;
mod rejoin;
mod settings;
mod silence;
mod space;
mod stall;
mod transfer;
mod whereabouts;

pub use alone::{alone, place_at, place_in};
pub use enter::{BootstrapPlan, Entered, is_name};
pub use founder::Genesis;

use crate::StateMachine;
use crate::peers::{PeerService, Peers, Terms};
use crate::raft::{Raft, Tasks, WayRequests};
use crate::state::LocalState;
use crate::write::Writes;
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::sync::{Semaphore, watch};
use whereabouts::Whereabouts;

/// One member's part in its cluster.
pub(crate) struct Membership<M: StateMachine> {
    raft: Raft<M>,
    state: Arc<LocalState<M>>,
    peers: Arc<Peers<M>>,
    writes: Arc<Writes<M>>,
    service: Arc<dyn PeerService>,
    tasks: Tasks,
    /// How this node would name the cluster.
    genesis: Option<Genesis>,
    /// One permit: one change of the members at a time.
    changes: Arc<Semaphore>,
    /// What this node was started with, once it is known.
    terms: watch::Sender<Option<Terms>>,
    /// Whether the others go on without this node.
    removed: watch::Sender<bool>,
    whereabouts: Whereabouts,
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
        way_requests: WayRequests,
        tasks: &Tasks,
    ) -> Arc<Self> {
        if let Some(own) = genesis.clone() {
            tasks.spawn(founder::found(raft.clone(), own));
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
            terms: watch::channel(None).0,
            removed: watch::channel(false).0,
            whereabouts: Whereabouts::default(),
            callers: watch::Sender::default(),
        });
        tasks.spawn(membership.clone().keep_space(way_requests));
        tasks.spawn(membership.clone().keep_silence());
        let watcher = membership.clone();
        tasks.spawn(async move {
            tokio::join!(
                watcher.keep_watch(),
                watcher.detect_stalls(),
                watcher.introduce_to_silent_members()
            );
        });
        tasks.spawn(membership.clone().keep_lookout());
        membership
    }

    /// Whether the others go on without this node.
    pub(crate) fn is_removed(&self) -> bool {
        *self.removed.borrow()
    }
}
