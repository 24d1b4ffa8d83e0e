//! Tracks when a follower last heard from its leader, and how old the follower's data is.
//!
//! A message can wait in a socket for a long time, for example while this process is paused. The
//! time of a contact is therefore the estimated time at which the leader sent the message, not its
//! arrival time. The leader sends a heartbeat only after it has received the response to the
//! previous one on the same connection, or after it has opened a new connection. The follower knows
//! when that happened, and estimates the send time as at most one heartbeat interval later. Append
//! requests are pipelined, so their send time is estimated from the newest heartbeat.
//!
//! An *outage* is a period in which this node may have missed commits: the time before it started,
//! a gap between two contacts, or the lag that made a snapshot necessary. The outage is over once
//! the node has applied what the leader reported as committed afterwards.
//!
//! Raft's safety doesn't depend on any of this. A clock that jumps only affects readiness and the
//! freshness of reads at consistency level `none`.

use crate::{LogIndex, Settings};
use sqlrep_env::Lock;
use std::time::Duration;
use tokio::time::Instant;

/// If catching up after an outage takes longer than this, the node must also apply the entries that
/// were committed in the meantime, in another round.
const ROUND_MAX: Duration = Duration::from_secs(1);

/// Maximum number of catch-up rounds, so that constant load can't prolong an outage forever.
const ROUNDS_MAX: u32 = 3;

/// Longest outage that does not affect readiness, in election timeouts. A normal failover takes
/// less time.
const TOLERATED_ELECTIONS: u32 = 4;

/// The leader's commit index at one moment.
#[derive(Clone, Copy)]
struct Commit {
    index: LogIndex,
    at: Instant,
}

/// A period in which this node may have missed commits that it hasn't applied yet.
#[derive(Clone, Copy)]
struct Outage {
    /// The length of the outage, or `Duration::MAX` if it is unknown.
    length: Duration,
    ended: Instant,
    /// Number of catch-up rounds completed since `ended`.
    rounds: u32,
}

impl Outage {
    fn new(length: Duration, ended: Instant) -> Self {
        Self {
            length,
            ended,
            rounds: 0,
        }
    }
}

#[derive(Default)]
struct State {
    /// The time at which the last message arrived.
    received: Option<Instant>,
    /// The estimated send time of the newest heartbeat.
    heartbeat: Option<Instant>,
    /// The estimated send time of the newest message of any kind.
    sent: Option<Instant>,
    applied: Option<LogIndex>,
    newest: Option<Commit>,
    /// The next commit to reach. It stays fixed until it is applied, because a busy follower may
    /// never reach `newest`.
    target: Option<Commit>,
    /// The latest time for which this node has applied everything that was committed by then.
    caught_up: Option<Instant>,
    outage: Option<Outage>,
}

impl State {
    /// Updates `target`, `caught_up` and `outage` after a commit was reported or applied.
    fn advance(&mut self) {
        let applied = self.applied;
        let is_applied = |commit: &Commit| applied >= Some(commit.index);
        if let Some(newest) = self.newest.filter(is_applied) {
            self.target = None;
            return self.catch_up(newest.at);
        }
        if let Some(target) = self.target.take_if(|target| is_applied(target)) {
            self.finish_round(target.at);
        }
        self.target = self.target.or(self.newest);
    }

    /// Records that this node has applied all entries committed by the time `at`, but not yet the
    /// newer ones.
    fn finish_round(&mut self, at: Instant) {
        if let Some(outage) = self.outage.as_mut().filter(|outage| at >= outage.ended) {
            outage.rounds += 1;
            if outage.rounds < ROUNDS_MAX && at.elapsed() > ROUND_MAX {
                self.caught_up = self.caught_up.max(Some(at));
                return;
            }
        }
        self.catch_up(at);
    }

    fn catch_up(&mut self, at: Instant) {
        self.caught_up = self.caught_up.max(Some(at));
        self.outage = self.outage.filter(|outage| at < outage.ended);
    }

    fn outage_length(&self) -> Duration {
        self.outage.map_or(Duration::ZERO, |outage| outage.length)
    }
}

/// The follower's view of its leader.
pub(crate) struct Contact {
    heartbeat_interval: Duration,
    /// Longest gap between two contacts that does not count as an outage.
    gap_max: Duration,
    /// Longest outage that does not affect readiness. After a longer outage, this node is not ready
    /// until it has caught up.
    tolerated: Duration,
    state: Lock<State>,
}

impl Contact {
    pub(crate) fn new(settings: &Settings, applied: Option<LogIndex>) -> Self {
        let ms = Duration::from_millis;
        Self {
            heartbeat_interval: ms(settings.heartbeat_ms),
            gap_max: ms(settings.election_timeout_min_ms),
            tolerated: TOLERATED_ELECTIONS * ms(settings.election_timeout_max_ms),
            state: Lock::new(State {
                applied,
                outage: Some(Outage::new(Duration::MAX, Instant::now())),
                ..State::default()
            }),
        }
    }

    /// Records an accepted heartbeat that the leader can't have sent before `not_before`.
    /// `committed` is `None` until the leader has committed an entry of its own term.
    pub(crate) fn record_heartbeat(&self, not_before: Instant, committed: Option<LogIndex>) {
        let now = Instant::now();
        let sent = now.min(not_before + self.heartbeat_interval);
        let mut state = self.state.lock();
        state.received = Some(now);
        state.heartbeat = state.heartbeat.max(Some(sent));
        self.record(&mut state, sent, committed);
    }

    /// Records an accepted append request.
    pub(crate) fn record_append(&self, committed: Option<LogIndex>) {
        let now = Instant::now();
        let mut state = self.state.lock();
        state.received = Some(now);
        if let Some(heartbeat) = state.heartbeat {
            let sent = now.min(heartbeat + self.heartbeat_interval);
            self.record(&mut state, sent, committed);
        }
    }

    fn record(&self, state: &mut State, sent: Instant, committed: Option<LogIndex>) {
        let sent = state.sent.map_or(sent, |before| before.max(sent));
        let gap = state.sent.map_or(Duration::ZERO, |before| sent - before);
        if gap > self.gap_max {
            state.outage = Some(Outage::new(gap.max(state.outage_length()), sent));
        }
        state.sent = Some(sent);
        if let Some(index) = committed {
            let index = state.newest.map_or(index, |newest| newest.index.max(index));
            state.newest = Some(Commit { index, at: sent });
            state.advance();
        }
    }

    /// Records that the leader has started to send a snapshot: this node is far behind.
    pub(crate) fn record_snapshot(&self) {
        let mut state = self.state.lock();
        state.outage = Some(Outage::new(Duration::MAX, Instant::now()));
        (state.newest, state.target) = (None, None);
    }

    /// Records that this node has applied a read index that it requested at `requested`.
    pub(crate) fn record_read_index(&self, requested: Instant) {
        let mut state = self.state.lock();
        state.sent = state.sent.max(Some(requested));
        state.catch_up(requested);
    }

    /// Records that an entry was applied here.
    pub(crate) fn applied(&self, applied: Option<LogIndex>) {
        let mut state = self.state.lock();
        state.applied = applied;
        state.advance();
    }

    /// Returns the time since the last message from the leader, or `None` if there has been none.
    pub(crate) fn age(&self) -> Option<Duration> {
        self.state
            .lock()
            .received
            .map(|received| received.elapsed())
    }

    /// Returns whether the leader was in contact within `limit`, and this node has caught up after
    /// every outage longer than `limit`. With `strict`, the applied data itself must not be older
    /// than `limit`.
    pub(crate) fn is_fresh(&self, limit: Duration, strict: bool) -> bool {
        let state = self.state.lock();
        let is_recent = |at: Option<Instant>| at.is_some_and(|at| at.elapsed() <= limit);
        let length = state.outage_length();
        let is_covered = length <= limit && length < Duration::MAX;
        is_recent(state.caught_up) || (!strict && is_covered && is_recent(state.sent))
    }

    /// Returns whether this node has caught up after every long outage, and is receiving the
    /// committed entries. `stored` is the end of its log. A node that is merely busy applying stays
    /// caught up.
    pub(crate) fn is_caught_up(&self, stored: Option<LogIndex>) -> bool {
        let state = self.state.lock();
        let is_recent = |at: Instant| at.elapsed() <= self.tolerated;
        let is_missing = |target: Commit| stored < Some(target.index) && !is_recent(target.at);
        state.outage_length() <= self.tolerated
            && state.sent.is_some_and(is_recent)
            && !state.target.is_some_and(is_missing)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::advance;

    const MS: Duration = Duration::from_millis(1);
    const SECOND: Duration = Duration::from_secs(1);

    fn at(index: u64) -> Option<LogIndex> {
        Some(LogIndex(index))
    }

    fn contact(applied: Option<LogIndex>) -> Contact {
        Contact::new(&Settings::default(), applied)
    }

    /// Simulates the given number of heartbeats, each arriving on time.
    async fn beat(contact: &Contact, heartbeats: u32, committed: Option<LogIndex>) {
        for _ in 0..heartbeats {
            let responded = Instant::now();
            advance(100 * MS).await;
            contact.record_heartbeat(responded, committed);
        }
    }

    /// Returns whether the node is caught up, fresh, and strictly fresh, with a limit of one
    /// second.
    fn state(contact: &Contact) -> [bool; 3] {
        let fresh = |strict| contact.is_fresh(SECOND, strict);
        [contact.is_caught_up(at(1000)), fresh(false), fresh(true)]
    }

    #[tokio::test(start_paused = true)]
    async fn lag_is_measured_from_the_last_fully_applied_contact() {
        let contact = contact(at(5));
        let lag_is = |lag| contact.is_fresh(lag, true) && !contact.is_fresh(lag - MS, true);
        assert_eq!(contact.age(), None);
        assert!(!contact.is_fresh(Duration::MAX, false));
        beat(&contact, 1, at(5)).await;
        advance(30 * MS).await;
        contact.record_append(at(8));
        assert!(contact.age() == Some(Duration::ZERO) && lag_is(30 * MS));
        advance(10 * MS).await;
        contact.applied(at(8));
        assert!(contact.age() == Some(10 * MS) && lag_is(10 * MS));
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_that_has_started_waits_for_a_commit_of_the_current_leader() {
        let contact = contact(at(3));
        beat(&contact, 2, None).await;
        assert_eq!(state(&contact), [false; 3]);
        beat(&contact, 2, at(9)).await;
        contact.applied(at(8));
        assert_eq!(state(&contact), [false; 3]);
        contact.applied(at(9));
        assert_eq!(state(&contact), [true; 3]);
    }

    #[tokio::test(start_paused = true)]
    async fn messages_that_waited_during_a_pause_are_not_recent() {
        let contact = contact(at(5));
        beat(&contact, 1, at(5)).await;
        let responded = Instant::now();
        advance(4 * SECOND).await;
        contact.record_heartbeat(responded, at(5));
        contact.record_append(at(6));
        contact.applied(at(6));
        assert_eq!(state(&contact), [false; 3]);
        beat(&contact, 1, at(400)).await;
        contact.record_append(at(7));
        contact.applied(at(7));
        assert_eq!(state(&contact), [false; 3]);
        assert!(
            contact.is_fresh(10 * SECOND, false),
            "a longer limit is met"
        );
        contact.applied(at(400));
        assert_eq!(state(&contact), [true; 3]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_long_write_and_a_failover_keep_a_node_ready() {
        let contact = contact(at(5));
        beat(&contact, 1, at(5)).await;
        beat(&contact, 100, at(6)).await;
        assert_eq!(state(&contact), [true, true, false]);
        assert!(!contact.is_caught_up(at(5)), "the entry never arrived");
        advance(1500 * MS).await;
        beat(&contact, 1, at(7)).await;
        assert_eq!(state(&contact), [true, false, false]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_snapshot_and_the_backlog_after_it_have_to_be_applied() {
        let contact = contact(at(5));
        beat(&contact, 1, at(5)).await;
        contact.record_snapshot();
        beat(&contact, 20, at(100)).await;
        beat(&contact, 1, at(200)).await;
        assert_eq!(state(&contact), [false; 3]);
        contact.applied(at(100));
        assert_eq!(state(&contact), [false; 3]);
        beat(&contact, 1, at(210)).await;
        contact.applied(at(200));
        assert_eq!(state(&contact), [true; 3], "writes never stop");
    }

    #[tokio::test(start_paused = true)]
    async fn an_applied_read_index_ends_an_outage() {
        let contact = contact(at(5));
        contact.record_read_index(Instant::now());
        assert_eq!(state(&contact), [true; 3]);
    }
}
