//! The search that a member runs while it has no contact with a leader.
//!
//! ```text
//!   no leader ─► probe all known addresses ─┬► record members' new addresses (`address_book`)
//!                                           ├► check whether this node was removed
//!                                           └► log with exponential backoff (`diagnostics`)
//! ```
//!
//! Raft does not notify a removed node, because the entry that removes the node is no longer sent
//! to it. If the other members report a membership without this node, its status shows it as
//! removed. It keeps probing, so that a wrong conclusion is corrected. It cannot disrupt the
//! cluster: members that have a leader reject its pre-votes.

use crate::cluster::Membership;
use crate::cluster::bootstrap::Heard;
use crate::cluster::diagnostics::Search;
use crate::cluster::probe::greet_all;
use crate::peers::{Bearing, Greeting};
use crate::state::Metadata;
use crate::{EntryId, NodeId, Peer, Role, StateMachine};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Intervals between rounds of probes, during and after `INITIAL_PERIOD`. Both are shorter than the
/// wait of a member that restarts without its data (`rejoin`).
const POLL_INTERVAL: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(1));

/// Minimum interval between rounds, so that nodes that exchange new addresses do not cause a busy
/// loop.
const ROUND_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// Duration of the initial period of more frequent probes.
const FIRST_WHILE: Duration = Duration::from_secs(10);

/// Number of maximum election timeouts without a leader before the first warning.
const ELECTIONS: u32 = 4;

/// Maximum interval between warnings. The interval doubles until it reaches this limit.
const LOG_INTERVAL_MAX: Duration = Duration::from_secs(300);

/// A period without a leader.
struct Alone {
    since: Instant,
    /// The time of the next warning.
    log_at: Instant,
    logged: bool,
}

impl Alone {
    fn begins(patience: Duration) -> Self {
        let since = Instant::now();
        Self {
            since,
            log_at: since + patience,
            logged: false,
        }
    }

    fn pause(&self) -> Duration {
        let (first, later) = POLL_INTERVAL;
        match self.since.elapsed() < FIRST_WHILE {
            true => first,
            false => later,
        }
    }
}

impl<M: StateMachine> Membership<M> {
    /// Searches for a leader whenever there is none. Runs until the member stops.
    pub(super) async fn keep_lookout(self: Arc<Self>) {
        let patience = ELECTIONS * self.raft.election_timeout_max();
        let mut alone: Option<Alone> = None;
        loop {
            let pause = alone.as_ref().map_or(POLL_INTERVAL.0, Alone::pause);
            let has_news = self.next_look(pause).await;
            if self.is_left_alone() {
                let alone = alone.get_or_insert_with(|| Alone::begins(patience));
                let heard = self.look_around().await;
                let removed = self.is_gone_on_without(&heard);
                if !removed && Instant::now() >= alone.log_at && self.is_left_alone() {
                    self.log_search(alone, &heard);
                }
                continue;
            }
            if let Some(alone) = alone.take().filter(|alone| alone.logged) {
                let (node, after) = (self.state.node, alone.since.elapsed());
                tracing::warn!(%node, ?after, "a leader is available again");
            }
            self.note_removed(false);
            if has_news {
                self.look_around().await;
            }
        }
    }

    /// Waits for up to `pause`. Returns `true` if the wait ended because a new address was
    /// reported.
    async fn next_look(&self, pause: Duration) -> bool {
        let earliest = Instant::now() + ROUND_INTERVAL_MIN;
        let has_news = tokio::select! {
            biased;
            () = self.whereabouts.news() => true,
            () = self.state.rhythm.next(pause) => false,
        };
        tokio::time::sleep_until(earliest).await;
        has_news
    }

    /// Returns whether this node is a member without contact to a leader, or a leader without
    /// contact to a majority.
    fn is_left_alone(&self) -> bool {
        let ended = self.raft.view().role == Role::Stopped;
        !ended && !self.raft.members().peers.is_empty() && self.raft.leader_heard().is_none()
    }

    /// Probes all known addresses and records where the members are. The probes also announce this
    /// node's address.
    pub(crate) async fn look_around(&self) -> Vec<Heard> {
        let members = self.raft.members().peers;
        let own = self.terms.borrow().as_ref().map(|terms| terms.peer.clone());
        let own = own.or_else(|| members.get(&self.state.node).cloned());
        let others = members.iter().filter(|(id, _)| **id != self.state.node);
        let others = others.map(|(id, peer)| (*id, peer.clone())).collect();
        let addresses = self
            .whereabouts
            .addresses(&self.raft.shared.addresses, &others);
        let own = own.filter(|_| !members.is_empty());
        let heard = greet_all(&*self.raft.shared.transport, &addresses, own.as_ref()).await;
        let cluster = self.state.metadata.borrow().cluster;
        self.whereabouts
            .note(&self.raft.shared.addresses, cluster, &others, &heard);
        heard
    }

    /// Handles the announcement that the member `from` is at `peer`, and returns this node's
    /// election state.
    pub(crate) fn met(&self, from: NodeId, peer: &Peer) -> Bearing {
        let members = self.raft.members().peers;
        if members.is_empty() {
            self.record_caller(peer);
        }
        if let Some(known) = members.get(&from) {
            self.whereabouts
                .hear(&self.raft.shared.addresses, from, known, peer);
        }
        self.bearing()
    }

    fn bearing(&self) -> Bearing {
        let vote = self.raft.vote();
        Bearing {
            term: vote.term,
            votes_for: vote.node.filter(|_| vote.term.0 > 0),
            last: self.state.log.state().last,
            follows: self.raft.leader_heard(),
            out_of_service: self
                .state
                .trust
                .borrow()
                .flaw()
                .map(|flaw| flaw.why.clone()),
        }
    }

    /// Updates and returns whether the probe results show that this node was removed.
    fn is_gone_on_without(&self, heard: &[Heard]) -> bool {
        let metadata: Arc<Metadata> = self.state.metadata.borrow().clone();
        let node = self.state.node;
        let mut said = heard.iter().filter_map(|heard| heard.said.as_ref().ok());
        let belonged = metadata.members_at.is_some();
        let removed = belonged && said.any(|said| says_removed(said, node, &metadata));
        self.note_removed(removed);
        removed
    }

    fn note_removed(&self, removed: bool) {
        let was = self.removed.send_replace(removed);
        if removed && !was {
            let node = self.state.node;
            tracing::warn!(%node, "this node was removed from its cluster");
        }
    }

    fn log_search(&self, alone: &mut Alone, heard: &[Heard]) {
        let (node, without) = (self.state.node, alone.since.elapsed());
        let (own, members) = (self.bearing(), self.raft.members());
        let address = self
            .terms
            .borrow()
            .as_ref()
            .map(|terms| terms.peer.raft.clone());
        let search = Search {
            node,
            own: &own,
            address: &address.unwrap_or_default(),
            members: &members,
            heard,
        };
        let (answers, advice) = (search.answers(), search.advice());
        match self.raft.view().role {
            Role::Leader => {
                tracing::warn!(%node, ?without, %answers, %advice, "this node is the leader, but a majority is not responding");
            }
            _ => tracing::warn!(%node, ?without, %answers, %advice, "no leader found"),
        }
        alone.logged = true;
        alone.log_at = Instant::now() + without.min(LOG_INTERVAL_MAX);
    }
}

/// Returns whether `info` comes from a member of the same cluster that has a leader and an equally
/// new or newer membership without `node`.
fn says_removed(greeting: &Greeting, node: NodeId, metadata: &Metadata) -> bool {
    let newer = |theirs: Option<EntryId>| theirs >= metadata.members_at;
    greeting.cluster == metadata.cluster
        && greeting.leader.is_some()
        && newer(greeting.members_at)
        && !greeting.members.contains_key(&node)
}
