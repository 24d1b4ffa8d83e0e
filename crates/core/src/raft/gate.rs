//! The read leases that this node has granted, and the *gate* that keeps an entry from committing
//! without their holders (safety rule 48: read leases).
//!
//! ```text
//!   a follower's acknowledgement ─┐
//!   this node's own sync ─────────┴─► every holder has the entry, or its lease is over ─► Raft
//! ```
//!
//! Raft commits an entry once it learns that a quorum has stored it, and it learns that only
//! through the gate. Everything that follows a commit therefore needs no check of its own.
//!
//! Invariant 1: the gate outlives the leadership, so a sole voter that is elected again still
//! honors its leases.
//!
//! Invariant 2: no lease is granted in a term once the message that transfers its leadership may
//! have been sent, and that message isn't sent while a lease lasts.

use crate::state::LeaseClock;
use crate::{EntryId, NodeId, Term};
use sqlrep_env::{Lock, Moment};
use std::collections::BTreeMap;
use std::sync::MutexGuard;
use std::time::Duration;
use tokio::sync::Notify;

/// A holder that delays an entry for longer than this is barred from renewing its lease.
pub(crate) const HOLDER_DELAY_MAX: Duration = Duration::from_millis(100);

/// The first and the longest time for which a holder is barred. The time doubles unless the holder
/// has caused no delay for the longest time.
const BAR_TIME: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(32));

pub(crate) struct Gate {
    node: NodeId,
    clock: LeaseClock,
    state: Lock<State>,
    acknowledged: Notify,
}

#[derive(Default)]
struct State {
    /// The other nodes that have recently held a lease.
    holders: BTreeMap<NodeId, Holder>,
    /// The newest entry that has arrived at the gate.
    newest: Option<EntryId>,
    /// The end of the last lease, including this node's own.
    granted_until: Moment,
    pauses: usize,
    transferred: Option<Term>,
}

#[derive(Default)]
struct Holder {
    until: Moment,
    /// The newest entry that the holder's reads wait for.
    frontier: Option<EntryId>,
    barred_until: Moment,
    bar_time: Duration,
}

/// Suspends all grants until it is dropped.
pub(crate) struct GrantPause<'a>(&'a Gate);

impl Drop for GrantPause<'_> {
    fn drop(&mut self) {
        self.0.state().pauses -= 1;
    }
}

impl Holder {
    fn is_forgiven(&self, now: Moment) -> bool {
        now.since(self.barred_until) > BAR_TIME.1
    }

    fn bar(&mut self, node: NodeId, now: Moment) {
        if now < self.barred_until {
            return;
        }
        self.bar_time = match self.is_forgiven(now) {
            true => BAR_TIME.0,
            false => (self.bar_time * 2).clamp(BAR_TIME.0, BAR_TIME.1),
        };
        self.barred_until = now.after(self.bar_time);
        let message = "a node with a read lease is delaying writes; suspending its lease";
        // Any busy machine pauses that long now and then. Only a repeat needs an operator.
        match self.bar_time > BAR_TIME.0 {
            true => tracing::warn!(%node, duration = ?self.bar_time, "{message}"),
            false => tracing::debug!(%node, duration = ?self.bar_time, "{message}"),
        }
    }
}

impl State {
    fn may_grant(&self, node: NodeId, term: Term, now: Moment) -> bool {
        let is_barred = |holder: &Holder| now < holder.barred_until;
        self.pauses == 0
            && self.transferred < Some(term)
            && !self.holders.get(&node).is_some_and(is_barred)
    }
}

impl Gate {
    pub(super) fn new(node: NodeId, clock: LeaseClock) -> Self {
        Self {
            node,
            clock,
            state: Lock::default(),
            acknowledged: Notify::new(),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    pub(crate) fn may_grant(&self, node: NodeId, term: Term) -> bool {
        self.state().may_grant(node, term, self.clock.now())
    }

    /// Grants a lease for a request that arrived at `arrived`, in the term of the read index
    /// `index`. Returns the entry that the holder's reads must wait for, or `None` if it refuses.
    pub(crate) fn grant(&self, node: NodeId, index: EntryId, arrived: Moment) -> Option<EntryId> {
        let mut state = self.state();
        let (now, until) = (self.clock.now(), arrived.after(self.clock.granted_time()));
        if !state.may_grant(node, index.term, now) {
            return None;
        }
        state.granted_until = state.granted_until.max(until);
        if node == self.node {
            return Some(index);
        }
        let newest = state.newest;
        (state.holders).retain(|_, holder| now < holder.until || !holder.is_forgiven(now));
        let holder = state.holders.entry(node).or_default();
        if holder.until <= now {
            // These entries may have passed without the holder.
            holder.frontier = holder.frontier.max(newest);
        }
        holder.until = holder.until.max(until);
        holder.frontier.max(Some(index))
    }

    /// Returns whether the reads of every holder wait for `entry`.
    pub(super) fn holders_have(&self, entry: Option<EntryId>) -> bool {
        let has_entry = |it: &Holder| it.frontier >= entry || it.until <= self.clock.now();
        self.state().holders.values().all(has_entry)
    }

    /// Returns whether all leases that this node has granted have ended.
    pub(super) fn is_expired(&self) -> bool {
        self.state().granted_until <= self.clock.now()
    }

    pub(super) fn has_lease(&self, node: NodeId) -> bool {
        let is_valid = |holder: &Holder| self.clock.now() < holder.until;
        self.state().holders.get(&node).is_some_and(is_valid)
    }

    /// Records that `node` has stored `entry`, and has raised its frontier to it.
    pub(super) fn acknowledge(&self, node: NodeId, entry: EntryId) {
        let raise = |holder: &mut Holder| holder.frontier = holder.frontier.max(Some(entry));
        if self.state().holders.get_mut(&node).map(raise).is_some() {
            self.acknowledged.notify_waiters();
        }
    }

    /// Returns whether Raft may learn now that a node has stored `entry`.
    pub(super) fn try_pass(&self, entry: EntryId) -> bool {
        self.obstruction(entry, &mut None).is_none()
    }

    /// Waits until Raft may learn that a node has stored `entry`.
    pub(super) async fn pass(&self, entry: EntryId) {
        if self.try_pass(entry) {
            return;
        }
        let mut blamed = None;
        loop {
            let acknowledged = self.acknowledged.notified();
            let Some(wait) = self.obstruction(entry, &mut blamed) else {
                return;
            };
            // The next iteration tells the two results apart.
            tokio::time::timeout(wait, acknowledged).await.ok();
        }
    }

    /// Returns how long to wait for the slowest holder that lacks `entry`. Only that holder is to
    /// blame, because the others may be queued behind a response that waits for it. `blamed` is the
    /// slowest holder so far, with the time at which it becomes overdue.
    fn obstruction(
        &self,
        entry: EntryId,
        blamed: &mut Option<(NodeId, Moment)>,
    ) -> Option<Duration> {
        let mut state = self.state();
        state.newest = state.newest.max(Some(entry));
        if state.holders.is_empty() {
            return None;
        }
        let now = self.clock.now();
        let holders = state.holders.iter_mut();
        let behind = holders.filter(|(_, it)| now < it.until && it.frontier < Some(entry));
        let (node, slowest) = behind.min_by_key(|(_, holder)| holder.frontier)?;
        blamed.take_if(|(earlier, _)| earlier != node);
        let (_, overdue) = *blamed.get_or_insert((*node, now.after(HOLDER_DELAY_MAX)));
        if now < overdue {
            return Some(slowest.until.min(overdue).since(now));
        }
        slowest.bar(*node, now);
        Some(slowest.until.since(now))
    }

    /// Stops granting leases, and waits until all leases have ended. Writes continue meanwhile.
    pub(crate) async fn end_leases(&self) -> GrantPause<'_> {
        self.state().pauses += 1;
        let pause = GrantPause(self);
        loop {
            let remaining = self.clock.until(self.state().granted_until);
            if remaining.is_zero() {
                return pause;
            }
            tokio::time::sleep(remaining).await;
        }
    }

    /// Returns whether the leadership of `term` may be transferred now (invariant 2).
    pub(super) fn allow_transfer(&self, term: Term) -> bool {
        let mut state = self.state();
        state.transferred = state.transferred.max(Some(term));
        state.granted_until <= self.clock.now()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{LogIndex, Settings};
    use sqlrep_env::Env;

    fn node(id: u64) -> NodeId {
        NodeId::new(id).unwrap()
    }

    fn entry(index: u64) -> EntryId {
        let (term, index) = (Term(1), LogIndex(index));
        EntryId { term, index }
    }

    fn gate() -> Gate {
        let clock = LeaseClock::new(Env::inline(1).clock, &Settings::default());
        Gate::new(node(1), clock)
    }

    /// Rule 48: a new holder waits for every entry that may commit without it.
    #[tokio::test(start_paused = true)]
    async fn grant_names_the_entries_that_have_already_passed() {
        let gate = gate();
        let grant = || gate.grant(node(2), entry(3), gate.clock.now());
        assert!(gate.try_pass(entry(7)));
        assert_eq!(grant(), Some(entry(7)));
        assert!(gate.try_pass(entry(7)) && !gate.try_pass(entry(8)));
        assert_eq!(grant(), Some(entry(7)));
        tokio::time::advance(gate.clock.granted_time()).await;
        assert!(gate.try_pass(entry(9)));
        assert_eq!(grant(), Some(entry(9)));
    }

    /// Node 3 gets the next entry only once its acknowledgement of the first has passed.
    #[tokio::test(start_paused = true)]
    async fn holder_that_waited_behind_another_is_not_barred() {
        let gate = gate();
        let grant = |id| gate.grant(node(id), entry(0), gate.clock.now());
        assert!(grant(2).is_some());
        tokio::time::advance(HOLDER_DELAY_MAX).await;
        assert!(grant(3).is_some());
        let healthy = async {
            gate.acknowledge(node(3), entry(1));
            gate.pass(entry(1)).await;
            tokio::time::sleep(Duration::from_millis(1)).await;
            gate.acknowledge(node(3), entry(2));
        };
        tokio::join!(healthy, gate.pass(entry(2)));
        assert!(!gate.may_grant(node(2), Term(1)) && gate.may_grant(node(3), Term(1)));
    }

    /// Rule 48: a lease and a transfer exclude each other, whichever comes first.
    #[tokio::test(start_paused = true)]
    async fn transfer_waits_for_leases_and_prevents_new_ones() {
        let gate = gate();
        let grant = || gate.grant(node(1), entry(3), gate.clock.now());
        assert!(grant().is_some() && !gate.allow_transfer(Term(1)));
        drop(gate.end_leases().await);
        assert!(grant().is_none() && gate.allow_transfer(Term(1)));
        assert!(gate.may_grant(node(1), Term(2)));
    }
}
