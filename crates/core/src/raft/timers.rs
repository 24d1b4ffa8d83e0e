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
//! | has promised not to vote, and isn't the only member | no | |
//! | any other | yes | |
//!
//! A sole voter elects itself without a message that `vote_guard` could stop. After a restart, only
//! the missing ticks make it wait for the leases that it has granted to read replicas.

use crate::raft::{Raft, vote_in};
use crate::{StateMachine, Vote};
use openraft::raft::TransferLeaderRequest;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::Notify;

/// Inputs to the timer task.
#[derive(Default)]
pub(crate) struct Timers {
    /// Whether heartbeats are paused.
    silent: AtomicBool,
    heartbeat: Notify,
    /// Signals periodically that this node has no contact with a leader, and is free to vote.
    silence: Notify,
    may_campaign: AtomicBool,
}

impl Timers {
    pub(super) fn set_may_campaign(&self, may_campaign: bool) {
        self.may_campaign.store(may_campaign, Ordering::Relaxed);
    }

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

    /// Waits until an election may be due, because the leader has been silent.
    pub(crate) async fn wait_for_silence(&self) {
        self.shared.timers.silence.notified().await;
    }

    /// Lets openraft vote before its own lease for the leader of `vote` has expired. That lease
    /// stays disabled for the rest of the term, and `vote_guard` takes its place.
    pub(crate) async fn end_lease_for(&self, vote: Vote) {
        let leader = vote.node.filter(|leader| *leader != self.node());
        if let (Some(leader), Ok(vote)) = (leader, vote_in(vote)) {
            let request = TransferLeaderRequest::new(vote, leader.get(), None);
            // An error means that Raft has stopped.
            self.openraft.handle_transfer_leader(request).await.ok();
        }
    }

    /// Starts an election with a pre-vote, unless this node may not or has heard from a leader.
    pub(crate) async fn campaign(&self) {
        if self.shared.timers.may_campaign.load(Ordering::Relaxed)
            && self.matches_own_directory()
            && self.shared.vote_guard.remaining().is_zero()
        {
            // An error means that Raft has stopped.
            self.openraft.trigger().elect(true).await.ok();
        }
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
            let mut wait = timeout.saturating_sub(state.contact.age().unwrap_or(timeout));
            if !self.is_only_member() {
                wait = wait.max(self.shared.vote_guard.remaining());
            }
            self.openraft.runtime_config().tick(wait.is_zero());
            if wait.is_zero() {
                self.shared.timers.silence.notify_waiters();
                wait = timeout;
            }
            tokio::select! {
                biased;
                () = self.shared.timers.heartbeat.notified() => {}
                () = tokio::time::sleep(wait) => {}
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
