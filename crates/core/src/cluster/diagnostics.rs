//! Diagnostics that a node logs when it cannot find a leader: which nodes it reaches, their
//! responses, and advice for the operator.
//!
//! This module only formats messages. `address_book` locates the members, and Raft elects the
//! leader.

use crate::NodeId;
use crate::cluster::bootstrap::Heard;
use crate::peers::Bearing;
use crate::state::Members;
use std::collections::BTreeSet;

/// The results of one round of probes by a node that has no leader.
pub(crate) struct Search<'a> {
    pub node: NodeId,
    pub own: &'a Bearing,
    /// This node's address for the other members.
    pub address: &'a str,
    pub members: &'a Members,
    pub heard: &'a [Heard],
}

impl Search<'_> {
    pub(crate) fn answers(&self) -> String {
        let answer = |heard: &Heard| format!("{}: {}", heard.address, self.answer(heard));
        let answers: Vec<String> = self.heard.iter().map(answer).collect();
        match answers.is_empty() {
            true => "no address of another node is known".to_owned(),
            false => answers.join("; "),
        }
    }

    fn answer(&self, heard: &Heard) -> String {
        let said = match &heard.said {
            Ok(said) => said,
            Err(silence) => return silence.why.clone(),
        };
        let node = said.node;
        match self.members.peers.get(&node) {
            None => return format!("node {node}, which is not a member"),
            Some(known) if known.directory != said.directory => {
                return format!(
                    "node {node} with data directory {}, but the member has {}",
                    said.directory, known.directory
                );
            }
            Some(_) => {}
        }
        let Some(bearing) = &heard.bearing else {
            return format!("node {node}");
        };
        let mut told = match (bearing.follows, bearing.votes_for) {
            (Some(leader), _) if leader == node => format!("node {node} is the leader"),
            (Some(leader), _) => format!("node {node} follows node {leader}"),
            (None, Some(voted)) => {
                format!(
                    "node {node} votes for node {voted} in term {}",
                    bearing.term
                )
            }
            (None, None) => format!("node {node} has no leader"),
        };
        if bearing.last > self.own.last {
            let last = bearing.last.unwrap_or_default();
            told += &format!(", its log is newer and ends with entry {last}");
        }
        if let Some(why) = &bearing.out_of_service {
            told += &format!(", out of service: {why}");
        }
        told
    }

    /// Returns the members that responded, including this node.
    fn reached(&self) -> BTreeSet<NodeId> {
        let said = self
            .heard
            .iter()
            .filter_map(|heard| heard.said.as_ref().ok());
        let members = said.filter(|said| {
            let known = self.members.peers.get(&said.node);
            known.is_some_and(|known| known.directory == said.directory)
        });
        members.map(|said| said.node).chain([self.node]).collect()
    }

    /// Returns advice for the operator.
    pub(crate) fn advice(&self) -> String {
        let voters = self.members.voters.last().cloned().unwrap_or_default();
        let reached = self.reached();
        let (here, all) = (voters.intersection(&reached).count(), voters.len());
        let bearings = self.heard.iter().filter_map(|heard| heard.bearing.as_ref());
        let elsewhere = bearings.filter_map(|bearing| bearing.follows);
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
                 leader, their network or disks are too slow for their profile"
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
    use crate::cluster::bootstrap::Silence;
    use crate::peers::Greeting;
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

    fn heard(id: u64, directory: u64, bearing: Option<Bearing>) -> Heard {
        let said = Greeting {
            node: node(id),
            directory: DirectoryId(directory),
            empty: false,
            cluster: ClusterId(7),
            settings: bytes::Bytes::new(),
            leader: None,
            members: BTreeMap::new(),
            members_at: None,
            terms: None,
        };
        Heard {
            address: format!("host{id}"),
            said: Ok(said),
            bearing,
        }
    }

    fn silent() -> Heard {
        let silence = Silence {
            why: "can't reach host3: refused".to_owned(),
            refused: false,
            other_cluster: false,
        };
        Heard {
            said: Err(silence),
            ..heard(3, 3, None)
        }
    }

    /// Returns the responses and the advice that node 1 would log.
    fn told(heard: &[Heard]) -> (String, String) {
        let search = Search {
            node: node(1),
            own: &Bearing::default(),
            address: "host1",
            members: &members(),
            heard,
        };
        (search.answers(), search.advice())
    }

    #[test]
    fn reports_each_response_and_gives_advice() {
        let last = EntryId {
            term: Term(2),
            index: LogIndex(9),
        };
        let voter = Bearing {
            term: Term(4),
            votes_for: Some(node(2)),
            last: Some(last),
            follows: None,
            out_of_service: Some("page 7".to_owned()),
        };
        let (answers, advice) = told(&[heard(2, 2, Some(voter)), silent()]);
        assert_eq!(
            answers,
            format!(
                "host2: node 2 votes for node 2 in term 4, its log is newer and ends with entry {last}, out of service: \
                 page 7; host3: can't reach host3: refused"
            )
        );
        assert!(
            advice.contains("2 of 3 voters are responding, which is enough"),
            "{advice}"
        );

        let (answers, advice) = told(&[heard(2, 20, None), heard(9, 9, None), silent()]);
        assert!(answers.contains("the member has"), "{answers}");
        assert!(
            answers.contains("node 9, which is not a member"),
            "{answers}"
        );
        assert!(
            advice.contains("1 of 3 voters are responding and 2 are needed: start node 2 or 3"),
            "{advice}"
        );
    }

    #[test]
    fn reports_a_leader_that_only_reaches_other_nodes() {
        let follower = Bearing {
            follows: Some(node(3)),
            ..Bearing::default()
        };
        let (answers, advice) = told(&[heard(2, 2, Some(follower)), silent()]);
        assert!(answers.contains("node 2 follows node 3"), "{answers}");
        assert!(
            advice.contains("node 3 is the leader but its messages do not arrive here"),
            "{advice}"
        );
        assert!(advice.contains("at host1"), "{advice}");
    }
}
