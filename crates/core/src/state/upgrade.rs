//! The progress of an upgrade that replaces the engine, as `cluster::upgrade` last found it.

use crate::state::{LocalState, Trust};
use crate::{NodeId, StateMachine};
use bytes::Bytes;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::watch;

/// What the upgrade demands of this node. The default demands nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct UpgradeView {
    /// Whether this node has yet to learn the other members' releases.
    pub is_unknown: bool,
    /// The members that last announced an earlier engine.
    pub earlier: BTreeSet<NodeId>,
    /// Whether a majority of the voters responds, and has this node's engine.
    pub has_majority: bool,
    /// Whether the results that this node awaits can be only on voters that don't respond.
    pub is_stuck: bool,
    /// What the upgrade waits for, and what the operator can do about it.
    pub obstacle: Option<String>,
}

pub(crate) struct Upgrade {
    pub view: watch::Sender<UpgradeView>,
    /// Whether this process has applied a command for its own engine, in any database.
    has_applied_own: AtomicBool,
}

impl Upgrade {
    pub(super) fn new(machine: &impl StateMachine) -> Self {
        let view = UpgradeView {
            is_unknown: machine.rules().is_some_and(|rules| !rules.has_switched()),
            ..UpgradeView::default()
        };
        Self {
            view: watch::Sender::new(view),
            has_applied_own: AtomicBool::new(false),
        }
    }

    /// Returns whether this node must neither follow `node`, nor help to elect it.
    pub(crate) fn shuts_out(&self, node: NodeId) -> bool {
        let view = self.view.borrow();
        view.has_majority && view.earlier.contains(&node)
    }

    /// Waits until this node may seal commands, which a member with an earlier engine can't apply.
    pub(crate) async fn wait_until_writable(&self) {
        let mut view = self.view.subscribe();
        let is_writable = |view: &UpgradeView| !view.is_unknown && view.earlier.is_empty();
        // This cannot fail, because `self` owns the sender.
        view.wait_for(is_writable).await.ok();
    }
}

impl<M: StateMachine> LocalState<M> {
    /// Returns whether the log has reached this node's engine, so that no upgrade is in progress.
    pub(crate) fn has_switched(&self) -> bool {
        self.upgrade.has_applied_own.load(Ordering::Relaxed)
            || (self.machine.rules()).is_none_or(|rules| rules.has_switched())
    }

    /// Returns whether `machine` may execute the committed command `body` now.
    pub(super) fn may_execute(&self, machine: &M, body: &Bytes) -> bool {
        let Some(rules) = machine.rules() else {
            return true;
        };
        if rules.is_for_earlier_engine(body) {
            return *self.trust.borrow() == Trust::Replaying;
        }
        self.upgrade.has_applied_own.store(true, Ordering::Relaxed);
        true
    }

    /// Returns whether this node is in service, and has the results of all entries so far.
    pub(crate) fn can_lead(&self) -> bool {
        let trust = self.trust.borrow();
        trust.serves() && !trust.lacks_results()
    }

    /// Returns whether the operator may stop the next node, although it may be the last one that
    /// can execute the earlier entries. `leader` is the present leader.
    pub(crate) fn allows_next_upgrade(&self, leader: Option<NodeId>) -> bool {
        let view = self.upgrade.view.borrow().clone();
        let is_switching = view.has_majority && !view.earlier.is_empty();
        let has_all_results = || {
            leader.is_some_and(|leader| !view.earlier.contains(&leader))
                && self.trust.borrow().applies()
                && self.next_index() >= self.delivered.load(Ordering::SeqCst)
        };
        !view.is_unknown && (!is_switching || has_all_results())
    }
}
