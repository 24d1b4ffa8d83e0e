//! Heartbeat and election timers that minimize wakeups on an idle node.
//!
//! Openraft ticks five times per heartbeat interval to check whether a heartbeat or an election is
//! due. That would be most of the work of an idle node, so ticks are enabled only while an election
//! may be due:
//!
//! | state of this node | openraft ticks | heartbeats |
//! | --- | --- | --- |
//! | leader | no | triggered by this module |
//! | had leader contact within the minimum election timeout | no | |
//! | any other | yes | |
//!
//! Openraft still decides when to start an election, and no lease depends on a tick.

use crate::StateMachine;
use crate::raft::Raft;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::Notify;

/// Inputs to the timer task.
#[derive(Default)]
pub(crate) struct Timers {
    /// Whether heartbeats are paused.
    silent: AtomicBool,
    heartbeat: Notify,
}

impl Timers {
    /// Records a received heartbeat. The thread is already awake, so this is a cheap moment to
    /// reset the timer. Append requests do not reset it, because they are too frequent.
    pub(super) fn record_heartbeat(&self) {
        self.heartbeat.notify_one();
    }
}

impl<M: StateMachine> Raft<M> {
    /// Sets whether this node sends heartbeats while it is the leader.
    pub(crate) fn enable_heartbeats(&self, enabled: bool) {
        self.shared.timers.silent.store(!enabled, Ordering::Relaxed);
    }

    /// Runs the timers until Raft stops.
    pub(crate) async fn run_timers(self) {
        let mut changes = self.changes();
        loop {
            let leads = self.leader_term().is_some();
            tokio::select! {
                biased;
                is_running = changes.next() => if !is_running { return },
                () = self.lead(), if leads => {}
                () = self.follow(), if !leads => {}
            }
        }
    }

    /// Enables openraft's ticks while there is no recent leader contact. Never returns.
    async fn follow(&self) {
        let state = self.state();
        let timeout = Duration::from_millis(state.settings.election_timeout_min_ms);
        loop {
            let contact_age = state.contact.age().filter(|age| *age < timeout);
            self.openraft.runtime_config().tick(contact_age.is_none());
            tokio::select! {
                biased;
                () = self.shared.timers.heartbeat.notified() => {}
                () = tokio::time::sleep(timeout - contact_age.unwrap_or_default()) => {}
            }
        }
    }

    /// Triggers heartbeats periodically. Never returns.
    async fn lead(&self) {
        self.openraft.runtime_config().tick(false);
        let state = self.state();
        let period = Duration::from_millis(state.settings.heartbeat_ms.max(1));
        loop {
            if !self.shared.timers.silent.load(Ordering::Relaxed) {
                // An error means that Raft has stopped.
                self.openraft.trigger().heartbeat().await.ok();
            }
            state.ticker.next(period).await;
        }
    }
}
