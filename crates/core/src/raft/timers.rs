//! Decides when openraft sends heartbeats, and when it may start an election.
//!
//! This module triggers the heartbeats on the node's shared ticker, which saves wakeups on an idle
//! node. Openraft's election timer runs only if the member has enabled elections, and only in the
//! last of these states:
//!
//! - This node is the leader. Openraft would campaign as soon as a leadership transfer has taken
//!   one election timeout, and compete with a target whose disk is merely slow.
//! - This node had contact with a leader within the minimum election timeout.
//! - This node has promised not to vote, and isn't the only member.
//! - Any other state.
//!
//! A sole voter elects itself without a message that `vote_guard` could stop. After a restart, only
//! the stopped timer makes it wait for the leases that it has granted to read replicas.

use crate::raft::{Raft, vote_in};
use crate::{StateMachine, Vote};
use openraft::raft::TransferLeaderRequest;
use sqlrep_env::Lock;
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
    elections: Lock<Elections>,
}

/// The two conditions for running openraft's election timer. Both are false at startup.
#[derive(Default)]
struct Elections {
    /// Whether the member is fit to lead.
    is_enabled: bool,
    /// Whether this node has neither a recent leader nor a promise to keep.
    is_leaderless: bool,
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

    /// Sets whether this node may start elections.
    pub(crate) fn enable_elections(&self, enabled: bool) {
        self.update_elections(|elections| elections.is_enabled = enabled);
    }

    fn update_elections(&self, update: impl FnOnce(&mut Elections)) {
        // The lock is held until openraft has the result, so that no older result overwrites it.
        let mut elections = self.shared.timers.elections.lock();
        update(&mut elections);
        let is_allowed = elections.is_enabled && elections.is_leaderless;
        let switches = self.openraft.runtime_config();
        // Setting the switch wakes Raft's task, even if the value is the same.
        if switches.is_elect_enabled() != is_allowed {
            switches.elect(is_allowed);
        }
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
        let is_enabled = self.shared.timers.elections.lock().is_enabled;
        if is_enabled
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

    /// Runs openraft's election timer while there is no recent leader contact. Never returns.
    async fn follow(&self) {
        let state = self.state();
        let timeout = Duration::from_millis(state.settings.election_timeout_min_ms);
        loop {
            let mut wait = timeout.saturating_sub(state.contact.age().unwrap_or(timeout));
            if !self.is_only_member() {
                wait = wait.max(self.shared.vote_guard.remaining());
            }
            self.update_elections(|elections| elections.is_leaderless = wait.is_zero());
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
        self.update_elections(|elections| elections.is_leaderless = false);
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
