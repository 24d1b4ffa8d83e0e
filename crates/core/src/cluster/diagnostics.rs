//! Diagnostics that a node logs when it cannot find a leader: which nodes it reaches, their
//! responses, and advice for the operator.
//!
//! This module only formats messages. `address_book` locates the members, and Raft elects the
//! leader.

use crate::NodeId;
use crate::cluster::bootstrap::ProbeResult;
use crate::peers::ElectionState;
use crate::state::Members;
use std::collections::BTreeSet;

/// The diagnosis and the remedy for a node whose log has gone backwards.
pub const OUTDATED_DIRECTORY: &str = "this node's data directory is outdated, as after the \
    restore of a disk snapshot; stop the node, empty the directory, and start it with --join";

/// The results of one round of probes by a node that has no leader.
pub(crate) struct SearchReport<'a> {
    pub node: NodeId,
    pub own: &'a ElectionState,
    /// This node's address for the other members.
    pub address: &'a str,
    pub members: &'a Members,
    pub probes: &'a [ProbeResult],
}

impl SearchReport<'_> {
    pub(crate) fn describe_probes(&self) -> String {
        let describe_one =
            |probe: &ProbeResult| format!("{}: {}", probe.address, self.describe_probe(probe));
        let responses: Vec<String> = self.probes.iter().map(describe_one).collect();
        match responses.is_empty() {
            true => "no address of another node is known".to_owned(),
            false => responses.join("; "),
        }
    }

    fn describe_probe(&self, probe: &ProbeResult) -> String {
        let info = match &probe.info {
            Ok(info) => info,
            Err(failure) => return failure.why.clone(),
        };
        let node = info.node;
        match self.members.peers.get(&node) {
            None => return format!("node {node}, which is not a member"),
            Some(known) if known.directory != info.directory => {
                return format!(
                    "node {node}, whose data directory {} is not the directory {} that the \
                     cluster has recorded for it",
                    info.directory, known.directory
                );
            }
            Some(_) => {}
        }
        let Some(election_state) = &probe.election_state else {
            return format!("node {node}");
        };
        let mut text = match (election_state.follows, election_state.votes_for) {
            (Some(leader), _) if leader == node => format!("node {node} is the leader"),
            (Some(leader), _) => format!("node {node} follows node {leader}"),
            (None, Some(voted)) => {
                format!(
                    "node {node} votes for node {voted} in term {}",
                    election_state.term
                )
            }
            (None, None) => format!("node {node} has no leader"),
        };
        if election_state.last > self.own.last {
            let last = election_state.last.unwrap_or_default();
            text += &format!(", its log is newer and ends with entry {last}");
        }
        if let Some(why) = &election_state.out_of_service {
            text += &format!(", out of service: {why}");
        }
        text
    }

    /// Returns the members that responded, including this node.
    fn reached(&self) -> BTreeSet<NodeId> {
        let info = self
            .probes
            .iter()
            .filter_map(|probe| probe.info.as_ref().ok());
        let members = info.filter(|info| {
            let known = self.members.peers.get(&info.node);
            known.is_some_and(|known| known.directory == info.directory)
        });
        members.map(|info| info.node).chain([self.node]).collect()
    }

    /// Returns advice for the operator.
    pub(crate) fn advice(&self) -> String {
        let reached = self.reached();
        // During a change of voters, both the old and the new set need a majority.
        let sets = &self.members.voters;
        let lacks_majority =
            |set: &&BTreeSet<NodeId>| set.intersection(&reached).count() * 2 <= set.len();
        let voters = sets.iter().rfind(lacks_majority).or(sets.last());
        let voters = voters.cloned().unwrap_or_default();
        let (here, all) = (voters.intersection(&reached).count(), voters.len());
        let states = self
            .probes
            .iter()
            .filter_map(|probe| probe.election_state.as_ref());
        let elsewhere = states.filter_map(|election_state| election_state.follows);
        if let Some(leader) = elsewhere.filter(|leader| *leader != self.node).min() {
            return format!(
                "node {leader} is the leader but its messages do not arrive here: check that it \
                 can reach this node at {}",
                self.address
            );
        }
        if here * 2 > all {
            return format!(
                "{here} of {all} voters are responding, which is enough: if they still elect no \
                 leader, their network or disks are too slow for their timing profile"
            );
        }
        let missing: Vec<String> = voters
            .difference(&reached)
            .map(ToString::to_string)
            .collect();
        format!(
            "{here} of {all} voters are responding and {} are needed: start node {}, and add its \
             current address to --join if it has moved",
            all / 2 + 1,
            missing.join(" or ")
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::bootstrap::ProbeFailure;
    use crate::peers::NodeInfo;
    use crate::{ClusterId, DirectoryId, EntryId, LogIndex, Peer, Term};
    use std::collections::BTreeMap;

    fn node(id: u64) -> NodeId {
        NodeId::new(id).unwrap()
    }

    fn members() -> Members {
        let peer = |id: u64| Peer {
            raft: format!("host{id}"),
            http: String::new(),
            directory: DirectoryId(id),
        };
        Members {
            voters: vec![(1..=3).map(node).collect()],
            peers: (1..=3).map(|id| (node(id), peer(id))).collect(),
        }
    }

    fn probe_of(id: u64, directory: u64, election_state: Option<ElectionState>) -> ProbeResult {
        let info = NodeInfo {
            node: node(id),
            directory: DirectoryId(directory),
            empty: false,
            cluster: ClusterId(7),
            settings: bytes::Bytes::new(),
            leader: None,
            members: BTreeMap::new(),
            members_at: None,
            config: None,
        };
        ProbeResult {
            address: format!("host{id}"),
            info: Ok(info),
            election_state,
        }
    }

    fn silent() -> ProbeResult {
        let failure = ProbeFailure {
            why: "can't reach host3: refused".to_owned(),
            rejected: false,
            other_cluster: false,
        };
        ProbeResult {
            info: Err(failure),
            ..probe_of(3, 3, None)
        }
    }

    /// Returns the responses and the advice that node 1 would log.
    fn describe(probes: &[ProbeResult]) -> (String, String) {
        let search = SearchReport {
            node: node(1),
            own: &ElectionState::default(),
            address: "host1",
            members: &members(),
            probes,
        };
        (search.describe_probes(), search.advice())
    }

    #[test]
    fn reports_each_response_and_gives_advice() {
        let last = EntryId {
            term: Term(2),
            index: LogIndex(9),
        };
        let voter = ElectionState {
            term: Term(4),
            votes_for: Some(node(2)),
            last: Some(last),
            follows: None,
            out_of_service: Some("page 7".to_owned()),
        };
        let (responses, advice) = describe(&[probe_of(2, 2, Some(voter)), silent()]);
        assert_eq!(
            responses,
            format!(
                "host2: node 2 votes for node 2 in term 4, its log is newer and ends with entry \
                 {last}, out of service: page 7; host3: can't reach host3: refused"
            )
        );
        assert!(
            advice.contains("2 of 3 voters are responding, which is enough"),
            "{advice}"
        );

        let (responses, advice) =
            describe(&[probe_of(2, 20, None), probe_of(9, 9, None), silent()]);
        assert!(responses.contains("is not the directory"), "{responses}");
        assert!(
            responses.contains("node 9, which is not a member"),
            "{responses}"
        );
        assert!(
            advice.contains("1 of 3 voters are responding and 2 are needed: start node 2 or 3"),
            "{advice}"
        );
    }

    #[test]
    fn a_change_of_voters_needs_a_majority_before_and_after_it() {
        let (two, three) = (BTreeSet::from([1, 3]), BTreeSet::from([1, 2, 3]));
        for sets in [[&two, &three], [&three, &two]] {
            let voters = sets.map(|set| set.iter().copied().map(node).collect());
            let search = SearchReport {
                node: node(1),
                own: &ElectionState::default(),
                address: "host1",
                members: &Members {
                    voters: voters.to_vec(),
                    ..members()
                },
                probes: &[probe_of(2, 2, None), silent()],
            };
            let advice = search.advice();
            assert!(
                advice.contains("1 of 2 voters are responding and 2 are needed: start node 3"),
                "{advice}"
            );
        }
    }

    #[test]
    fn reports_a_leader_that_only_reaches_other_nodes() {
        let follower = ElectionState {
            follows: Some(node(3)),
            ..ElectionState::default()
        };
        let (responses, advice) = describe(&[probe_of(2, 2, Some(follower)), silent()]);
        assert!(responses.contains("node 2 follows node 3"), "{responses}");
        assert!(
            advice.contains("node 3 is the leader but its messages do not arrive here"),
            "{advice}"
        );
        assert!(advice.contains("at host1"), "{advice}");
    }
}
