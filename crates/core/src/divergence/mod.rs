//! Detection and repair of diverged states. `state::trust` tracks the current status.
//!
//! | module | responsibility |
//! | --- | --- |
//! | `check`, `decision` | deciding whether a suspected state has diverged |
//! | `compare` | on-demand comparison for operators |
//! | `quarantine` | preventing untrusted nodes from becoming the leader |
//! | `repair` | requesting and sending the leader's state |

mod check;
mod compare;
mod decision;
mod quarantine;
mod repair;

pub use compare::{ComparedMember, Comparison};

use crate::StateMachine;
use crate::peers::Peers;
use crate::raft::{Raft, Tasks};
use crate::state::LocalState;
use crate::write::Writes;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::Semaphore;

/// Keeps this member's state consistent with the other members.
pub(crate) struct Integrity<M: StateMachine> {
    raft: Raft<M>,
    state: Arc<LocalState<M>>,
    peers: Arc<Peers<M>>,
    writes: Arc<Writes<M>>,
    tasks: Tasks,
    /// Number of divergence checks that this node has run.
    checks: AtomicU64,
    /// A semaphore that limits outgoing repairs to one at a time.
    sending: Arc<Semaphore>,
}

impl<M: StateMachine> Integrity<M> {
    pub(crate) fn start(
        raft: &Raft<M>,
        peers: &Arc<Peers<M>>,
        writes: &Arc<Writes<M>>,
        tasks: &Tasks,
    ) -> Arc<Self> {
        let integrity = Arc::new(Self {
            raft: raft.clone(),
            state: raft.state().clone(),
            peers: peers.clone(),
            writes: writes.clone(),
            tasks: tasks.clone(),
            checks: AtomicU64::new(0),
            sending: Arc::new(Semaphore::new(1)),
        });
        tasks.spawn(integrity.clone().run_quarantine());
        tasks.spawn(integrity.clone().run_repairs());
        tasks.spawn(integrity.clone().run_checks());
        integrity
    }

    pub(crate) fn checks(&self) -> u64 {
        self.checks.load(Ordering::Relaxed)
    }
}
