//! Voters that don't answer their leader, named in its log: each is one less that may fail, and one that has lost its data doesn't come
//! back by itself (safety rule 6: two slots). Members that are away for longer than an operator allows are removed.

use crate::cluster::Membership;
use crate::{NodeId, StateMachine};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Between two looks.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A restart takes less.
const QUIET: Duration = Duration::from_secs(10);

/// Since when voters don't answer, and whether that was logged.
#[derive(Default)]
struct Absent(BTreeMap<NodeId, (Instant, bool)>);

/// Since when this leader knows each member: who has just come in can't have answered yet.
#[derive(Default)]
struct Known(BTreeMap<NodeId, Instant>);

impl Known {
    fn look<'a>(&mut self, members: impl Iterator<Item = &'a NodeId>) {
        let now = Instant::now();
        let before = std::mem::take(&mut self.0);
        let since = |node: &NodeId| (*node, before.get(node).copied().unwrap_or(now));
        self.0 = members.map(since).collect();
    }

    /// How long `node` is silent, as far as this leader can tell, that heard it `acknowledged` ago or never.
    fn silence(&self, node: NodeId, acknowledged: Option<Duration>) -> Duration {
        let known = self.0.get(&node).map_or(Duration::ZERO, Instant::elapsed);
        acknowledged.map_or(known, |age| age.min(known))
    }
}

/// What there is to log.
#[derive(Debug, PartialEq, Eq)]
enum News {
    Gone(NodeId),
    Back(NodeId),
}

impl Absent {
    /// Takes in who of `voters` answers now.
    fn look(&mut self, voters: &BTreeSet<NodeId>, heard: &BTreeSet<NodeId>) -> Vec<News> {
        let mut news = Vec::new();
        self.0.retain(|node, (_, told)| {
            let is_back = heard.contains(node);
            if is_back && *told {
                news.push(News::Back(*node));
            }
            !is_back && voters.contains(node)
        });
        for node in voters.difference(heard) {
            let (since, told) = self.0.entry(*node).or_insert((Instant::now(), false));
            if !*told && since.elapsed() >= QUIET {
                *told = true;
                news.push(News::Gone(*node));
            }
        }
        news
    }
}

impl<M: StateMachine> Membership<M> {
    /// Logs which voters are gone for long while this node leads.
    pub(super) async fn keep_watch(self: Arc<Self>) {
        let mut absent = Absent::default();
        let mut known = Known::default();
        loop {
            self.state.rhythm.next(POLL_INTERVAL).await;
            if self.raft.leads().is_none() {
                (absent, known) = (Absent::default(), Known::default());
                continue;
            }
            known.look(self.raft.members().peers.keys());
            self.reap(&known).await;
            let voters: BTreeSet<NodeId> =
                self.raft.members().voters.into_iter().flatten().collect();
            let heard = self.raft.voters_heard();
            let (here, all) = (heard.len(), voters.len());
            for news in absent.look(&voters, &heard) {
                match news {
                    News::Gone(node) => {
                        tracing::warn!(%node, here, all, "a voter doesn't answer; if its log or its disk is lost, start it with an \
                         empty data directory: it takes its own place")
                    }
                    News::Back(node) => tracing::info!(%node, here, all, "a voter answers again"),
                }
            }
        }
    }
}

impl<M: StateMachine> Membership<M> {
    /// Removes a member that hasn't answered for as long as it may be away.
    async fn reap(&self, known: &Known) {
        let members = self.raft.members();
        let settings = &self.state.settings;
        let is_dead = |node: &&NodeId| {
            let allowed = match members.votes(**node) {
                true => settings.reap_voter_ms,
                false => settings.reap_learner_ms,
            };
            let silent = known.silence(**node, self.raft.follower(**node).acknowledged);
            allowed > 0 && **node != self.state.node && silent >= Duration::from_millis(allowed)
        };
        let Some(node) = members.peers.keys().find(is_dead) else {
            return;
        };
        match self.remove_here(*node).await {
            Ok(()) => tracing::warn!(%node, "a member that didn't answer for long is removed"),
            // Too few others answer, or another node leads now: the next look finds out.
            Err(undone) => {
                let error = undone.error();
                tracing::info!(%node, %error, "a member that doesn't answer can't be removed yet");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn who_has_just_come_in_is_not_silent_for_as_long_as_its_leader_leads() {
        let [old, new] = [1, 2].map(|id| NodeId::new(id).unwrap());
        let (long, short) = (Duration::from_secs(60), Duration::from_secs(1));
        let mut known = Known::default();
        known.look([old].iter());
        tokio::time::advance(long).await;
        known.look([old, new].iter());
        tokio::time::advance(short).await;
        known.look([old, new].iter());
        assert_eq!(known.silence(new, None), short);
        assert_eq!(known.silence(old, None), long + short);
        assert_eq!(known.silence(old, Some(short)), short);
        known.look([old].iter());
        known.look([old, new].iter());
        assert_eq!(known.silence(new, None), Duration::ZERO, "it came anew");
    }

    #[tokio::test(start_paused = true)]
    async fn a_voter_that_is_gone_for_long_is_told_once_and_so_is_its_return() {
        let nodes = |ids: &[u64]| -> BTreeSet<NodeId> {
            ids.iter().filter_map(|id| NodeId::new(*id)).collect()
        };
        let (all, third) = (nodes(&[1, 2, 3]), NodeId::new(3).unwrap());
        let mut absent = Absent::default();
        assert_eq!(absent.look(&all, &nodes(&[1, 2])), []);
        tokio::time::advance(QUIET / 2).await;
        assert_eq!(absent.look(&all, &all), [], "it was a restart");
        assert_eq!(absent.look(&all, &nodes(&[1, 2])), []);
        tokio::time::advance(QUIET).await;
        assert_eq!(absent.look(&all, &nodes(&[1, 2])), [News::Gone(third)]);
        assert_eq!(absent.look(&all, &nodes(&[1, 2])), []);
        assert_eq!(absent.look(&all, &all), [News::Back(third)]);
        absent.look(&all, &nodes(&[1, 2]));
        tokio::time::advance(QUIET).await;
        let left = nodes(&[1, 2]);
        assert_eq!(absent.look(&left, &left), [], "it was removed");
    }
}
