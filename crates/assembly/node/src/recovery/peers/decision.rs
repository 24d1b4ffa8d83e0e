//! What a node with data does about `raft/peers.json`: a pure function of the other nodes' states.
//!
//! Invariant: no node forms a new cluster while another listed voter may resume the old one or may
//! form a cluster itself. A node forms a cluster only if it sees every listed voter, and each of
//! them is either empty or waiting with the same file and an older log. It also evaluates each
//! waiting voter's condition for resuming, with at least the nodes that this voter can have seen.

use super::file::PEERS;
use crate::Lineage;
use serde::{Deserialize, Serialize};
use sqlrep_core::{ClusterId, EntryId, NodeId};
use std::collections::BTreeSet;

/// The notice of a waiting node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Notice {
    /// The names of the voters in the node's file.
    pub(super) listed: BTreeSet<NodeId>,
    /// The voters of the newest membership in the node's log.
    pub(super) voters: BTreeSet<NodeId>,
    pub(super) last: Option<EntryId>,
}

/// A node that responded.
#[derive(Clone, Debug)]
pub(super) struct Seen {
    pub(super) node: NodeId,
    pub(super) cluster: ClusterId,
    /// `None` if the node is running.
    pub(super) notice: Option<Notice>,
}

/// The result of one round of visits.
pub(super) struct View {
    pub(super) node: NodeId,
    pub(super) cluster: ClusterId,
    pub(super) notice: Notice,
    /// The other listed voters, or the reason why they weren't reached.
    pub(super) listed: Vec<Result<Seen, String>>,
    /// The nodes that responded at the other addresses of the old membership.
    pub(super) unlisted: Vec<Seen>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Decision {
    /// The cluster still has a majority. Start as its member.
    Resume,
    /// Form a new cluster from this node's log.
    Recover,
    /// Discard this node's data, and join the cluster that another node has recovered.
    Rejoin,
    Wait(String),
    Reject(String),
}

fn has_majority(voters: &BTreeSet<NodeId>, present: impl Iterator<Item = NodeId>) -> bool {
    voters.intersection(&present.collect()).count() * 2 > voters.len()
}

impl View {
    pub(super) fn decide(&self) -> Decision {
        let is_successor = |other: &&Seen| Lineage(other.cluster).is_survivor_of(self.cluster);
        let is_related = |other: &&Seen| {
            [ClusterId(0), self.cluster].contains(&other.cluster)
                || is_successor(other)
                || Lineage(self.cluster).is_survivor_of(other.cluster)
        };
        if let Some(Seen { node, cluster, .. }) = self.reached().find(|other| !is_related(other)) {
            return Decision::Reject(format!(
                "{PEERS} lists node {node}, which belongs to cluster {cluster}, but this node \
                 belongs to cluster {}; correct the file",
                self.cluster
            ));
        }
        if let Some(successor) = self
            .reached()
            .filter(is_successor)
            .min_by_key(|other| other.notice.is_some())
        {
            return match successor.notice {
                None => Decision::Rejoin,
                Some(_) => Decision::Wait(format!("node {} has newer data", successor.node)),
            };
        }
        if let Some(Seen { node, .. }) = self.unlisted.iter().find(is_successor) {
            return Decision::Reject(format!(
                "node {node} has already recovered this cluster, and {PEERS} would form a second \
                 one; add node {node} to the file, or empty this node's data directory"
            ));
        }
        if self.can_resume() {
            return Decision::Resume;
        }
        match self.obstacle() {
            Some(why) => Decision::Wait(why),
            None => Decision::Recover,
        }
    }

    fn reached(&self) -> impl Iterator<Item = &Seen> {
        self.listed.iter().flatten()
    }

    /// Returns whether the old cluster can go on.
    fn can_resume(&self) -> bool {
        let is_member = |other: &&Seen| other.cluster == self.cluster;
        let listed = || self.reached().filter(is_member);
        let all = || listed().chain(self.unlisted.iter().filter(is_member));
        let id = |other: &Seen| other.node;
        let runs = |other: &&Seen| other.notice.is_none();
        // The file asks for no other voters than the cluster has, and enough of them are present.
        let is_intact = |notice: &Notice| {
            let names: BTreeSet<_> = notice.voters.iter().map(|node| node.name()).collect();
            names == notice.listed
                && has_majority(&notice.voters, listed().map(id).chain([self.node]))
        };
        let voters = &self.notice.voters;
        is_intact(&self.notice)
            || listed()
                .filter_map(|other| other.notice.as_ref())
                .any(is_intact)
            || has_majority(voters, all().filter(runs).map(id))
            || (listed().any(|other| runs(&other))
                && has_majority(voters, all().map(id).chain([self.node])))
    }

    /// Returns the reason why this node must not form the new cluster, if there is one.
    fn obstacle(&self) -> Option<String> {
        let obstacle = |other: &Result<Seen, String>| {
            let Seen {
                node,
                cluster,
                notice,
            } = match other {
                Ok(other) => other,
                Err(why) => return Some(why.clone()),
            };
            let Some(notice) = notice else {
                let why = format!("node {node} is running; restart it with the same {PEERS}");
                return (cluster.0 != 0).then_some(why);
            };
            if notice.listed != self.notice.listed {
                return Some(format!("node {node} has a {PEERS} with other voters"));
            }
            let is_ahead = (notice.last, *node) > (self.notice.last, self.node);
            (*cluster == self.cluster && is_ahead)
                .then(|| format!("node {node} has the newest log"))
        };
        let obstacles: Vec<String> = self.listed.iter().filter_map(obstacle).collect();
        (!obstacles.is_empty()).then(|| obstacles.join("; "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use sqlrep_core::{LogIndex, Term};

    const OLD: ClusterId = ClusterId(0x1234_5678_0100_0002);
    const RECOVERED: ClusterId = ClusterId(0x1234_5678_0200_0002);

    fn ids(ids: &[u64]) -> BTreeSet<NodeId> {
        ids.iter().map(|id| NodeId::new(*id).unwrap()).collect()
    }

    fn running(node: u64, cluster: ClusterId) -> Seen {
        Seen {
            node: NodeId::new(node).unwrap(),
            cluster,
            notice: None,
        }
    }

    fn waiting(node: u64, last: u64, voters: &[u64], listed: &[u64]) -> Seen {
        let notice = Notice {
            listed: ids(listed),
            voters: ids(voters),
            last: Some(EntryId {
                term: Term(1),
                index: LogIndex(last),
            }),
        };
        Seen {
            notice: Some(notice),
            ..running(node, OLD)
        }
    }

    fn decide(own: &Seen, listed: &[Option<Seen>], unlisted: &[Seen]) -> Decision {
        let reached = |other: &Option<Seen>| other.clone().ok_or("down".to_owned());
        let view = View {
            node: own.node,
            cluster: own.cluster,
            notice: own.notice.clone().unwrap(),
            listed: listed.iter().map(reached).collect(),
            unlisted: unlisted.to_vec(),
        };
        view.decide()
    }

    #[test]
    fn each_situation_has_its_decision() {
        const ALL: [u64; 3] = [1, 2, 3];
        let wait = |why: &str| Decision::Wait(why.to_owned());
        let own = waiting(1, 5, &ALL, &ALL);
        let empty = |node| Some(running(node, ClusterId(0)));
        for (listed, expected) in [
            ([empty(2), empty(3)], Decision::Recover),
            ([empty(2), None], wait("down")),
            ([Some(waiting(2, 9, &ALL, &ALL)), None], Decision::Resume),
            ([Some(running(2, OLD)), None], Decision::Resume),
            ([Some(running(2, RECOVERED)), None], Decision::Rejoin),
        ] {
            assert_eq!(decide(&own, &listed, &[]), expected, "{listed:?}");
        }

        let of_five = |node, last| waiting(node, last, &[1, 2, 3, 4, 5], &[1, 2]);
        let with = |other| decide(&of_five(1, 5), &[Some(other)], &[]);
        assert_eq!(with(of_five(2, 4)), Decision::Recover);
        assert_eq!(with(of_five(2, 5)), wait("node 2 has the newest log"));
        for (other, part) in [
            (running(2, OLD), "restart it"),
            (waiting(2, 1, &ALL, &[2]), "other voters"),
            (running(2, ClusterId(6)), "Reject"),
        ] {
            let decision = format!("{:?}", with(other));
            assert!(decision.contains(part), "{decision}");
        }

        let alone = |unlisted: &[Seen]| decide(&waiting(1, 5, &ALL, &[1]), &[], unlisted);
        assert_eq!(alone(&[running(2, OLD)]), Decision::Recover);
        assert_eq!(alone(&[running(2, OLD), running(3, OLD)]), Decision::Resume);
        assert!(matches!(
            alone(&[running(2, RECOVERED)]),
            Decision::Reject(_)
        ));
    }

    proptest! {
        /// Three listed nodes have arbitrary logs and memberships, and reach arbitrary others.
        #[test]
        fn node_that_recovers_is_the_only_one_to_start(
            lasts: [bool; 3],
            voters in [proptest::sample::subsequence(vec![1, 2, 3, 4, 5], 1..=5),
                       proptest::sample::subsequence(vec![1, 2, 3, 4], 2..=4),
                       proptest::sample::subsequence(vec![1, 2, 3, 4], 3..=4)],
            reaches in proptest::array::uniform9(proptest::bool::weighted(0.8)),
        ) {
            let node = |at: usize| waiting(at as u64 + 1, lasts[at].into(), &voters[at], &[1, 2, 3]);
            let decisions = [0, 1, 2].map(|own| {
                let others = (0..3).filter(|other| *other != own);
                let listed = others.map(|other| reaches[3 * own + other].then(|| node(other)));
                decide(&node(own), &listed.collect::<Vec<_>>(), &[])
            });
            let starting = decisions.iter().filter(|one| !matches!(one, Decision::Wait(_)));
            prop_assert!(!decisions.contains(&Decision::Recover) || starting.count() == 1);
        }
    }
}
