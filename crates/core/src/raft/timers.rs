//! When Raft looks at the time.
//!
//! openraft ticks five times for each heartbeat, to see whether one is due, or an election. That would be most of what an idle node does, so
//! it ticks only while an election may be due:
//!
//! | this node | openraft ticks | heartbeats |
//! | --- | --- | --- |
//! | leads | no | are asked for here |
//! | has heard its leader within the shortest election timeout | no | |
//! | any other | yes | |
//!
//! When a node stands for election is still openraft's decision, and no lease depends on a tick.

use crate::StateMachine;
use crate::raft::Raft;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::Notify;

/// What the timers are told.
#[derive(Default)]
pub(crate) struct Timers {
    /// A leader sends no heartbeats.
    silent: AtomicBool,
    heartbeat: Notify,
}

impl Timers {
    /// A heartbeat was taken. The thread is awake for it, so the next look is put off now; entries come too often for that.
    pub(super) fn heard_heartbeat(&self) {
        self.heartbeat.notify_one();
    }
}

impl<M: StateMachine> Raft<M> {
    /// Whether this node sends heartbeats while it leads.
    pub(crate) fn beat(&self, beats: bool) {
        self.shared.timers.silent.store(!beats, Ordering::Relaxed);
    }

    /// Runs until Raft has ended.
    pub(crate) async fn keep_time(self) {
        let mut changes = self.changes();
        loop {
            let leads = self.leads().is_some();
            tokio::select! {
                biased;
                goes_on = changes.next() => if !goes_on { return },
                () = self.lead(), if leads => {}
                () = self.follow(), if !leads => {}
            }
        }
    }

    /// It never returns.
    async fn follow(&self) {
        let state = self.state();
        let timeout = Duration::from_millis(state.settings.election_timeout_min_ms);
        loop {
            let heard = state.contact.age().filter(|age| *age < timeout);
            self.openraft.runtime_config().tick(heard.is_none());
            tokio::select! {
                biased;
                () = self.shared.timers.heartbeat.notified() => {}
                () = tokio::time::sleep(timeout - heard.unwrap_or_default()) => {}
            }
        }
    }

    /// It never returns.
    async fn lead(&self) {
        self.openraft.runtime_config().tick(false);
        let state = self.state();
        let period = Duration::from_millis(state.settings.heartbeat_ms.max(1));
        loop {
            if !self.shared.timers.silent.load(Ordering::Relaxed) {
                // An error means that Raft has ended, and the leadership with it.
                self.openraft.trigger().heartbeat().await.ok();
            }
            state.rhythm.next(period).await;
        }
    }
}
