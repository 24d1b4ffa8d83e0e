//! Decides whether this node has diverged (safety rule 31: divergence). The decision is a pure
//! function of the checksums at one index.
//!
//! ```text
//!   are the local pages corrupt?                 ── yes ─► diverged (detected earlier, by `check`)
//!   does a majority of voters share a checksum?  ── yes ─► any other is wrong, even the leader's
//!   have all voters responded?                   ── yes ─► the leader's checksum wins
//!        └─ no ─► inconclusive: retry
//! ```
//!
//! A quarantined voter is not counted. Otherwise two other voters that disagree would wait for it
//! forever, while it waits for one of them to repair it. Each node decides only about itself.
//!
//! Invariant 1: given the same responses, a node that has the majority's checksum is never found to
//! have diverged. If there is no majority, the same holds for a node that has the leader's
//! checksum.

use crate::NodeId;
use std::collections::BTreeMap;

/// The checksums collected at one index.
#[derive(Clone, Debug)]
pub(crate) struct Checksums {
    /// The checksum of this node, which may or may not be a voter.
    pub own: u64,
    /// The checksums of all voters that are not quarantined, including this node. `None` means no
    /// response.
    pub voters: BTreeMap<NodeId, Option<u64>>,
    pub leader: Option<NodeId>,
}

/// The result of the decision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    /// This node's state is correct.
    Correct,
    /// A majority of the voters has a different state.
    DiffersFromMajority,
    /// There is no majority, and the leader has a different state.
    DiffersFromLeader,
    /// Too few voters have responded.
    Inconclusive,
}

pub(crate) fn decide(checksums: &Checksums) -> Decision {
    let mut votes: BTreeMap<u64, usize> = BTreeMap::new();
    for checksum in checksums.voters.values().flatten() {
        *votes.entry(*checksum).or_default() += 1;
    }
    let wins = |(_, count): &(&u64, &usize)| **count * 2 > checksums.voters.len();
    if let Some((right, _)) = votes.iter().find(wins) {
        return if checksums.own == *right {
            Decision::Correct
        } else {
            Decision::DiffersFromMajority
        };
    }
    let all_responded = checksums.voters.values().all(Option::is_some);
    let recorded = checksums
        .leader
        .and_then(|leader| checksums.voters.get(&leader).copied().flatten());
    match recorded {
        Some(recorded) if all_responded && recorded == checksums.own => Decision::Correct,
        Some(_) if all_responded => Decision::DiffersFromLeader,
        _ => Decision::Inconclusive,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn checksums(own: u64, voters: &[Option<u64>], leader: u64) -> Checksums {
        let node = |(at, checksum): (usize, &Option<u64>)| {
            let id = NodeId::new(at as u64 + 1).unwrap();
            (id, *checksum)
        };
        Checksums {
            own,
            voters: voters.iter().enumerate().map(node).collect(),
            leader: NodeId::new(leader),
        }
    }

    /// Rule 31: the minority has diverged, even if it includes the leader. Without a majority the
    /// leader's checksum wins. There is no decision while voters that could change it have not
    /// responded.
    #[test]
    fn minority_has_diverged_even_if_it_includes_the_leader() {
        let (a, b, c) = (Some(1), Some(2), Some(3));
        for (own, voters, leader, decision) in [
            (1, vec![a, a, b], 3, Decision::Correct),
            (2, vec![a, a, b], 3, Decision::DiffersFromMajority),
            (1, vec![a, a, None], 3, Decision::Correct),
            (2, vec![a, b, None], 1, Decision::Inconclusive),
            (1, vec![a, b, None], 1, Decision::Inconclusive),
            (1, vec![a, b, c], 1, Decision::Correct),
            (2, vec![a, b, c], 1, Decision::DiffersFromLeader),
            (2, vec![a, b], 1, Decision::DiffersFromLeader),
            (2, vec![a, b], 9, Decision::Inconclusive),
            (9, vec![a, a, b], 1, Decision::DiffersFromMajority),
            (1, vec![a], 1, Decision::Correct),
        ] {
            assert_eq!(
                decide(&checksums(own, &voters, leader)),
                decision,
                "{own} {voters:?} {leader}"
            );
        }
    }

    proptest! {
        #[test]
        fn exactly_one_checksum_wins_once_all_voters_have_responded(
            voters in proptest::collection::vec(1u64..4, 1..6),
            leader in 1u64..6,
        ) {
            let leader = leader.min(voters.len() as u64);
            let all: Vec<Option<u64>> = voters.iter().copied().map(Some).collect();
            let decisions = voters.iter().map(|own| decide(&checksums(*own, &all, leader)));
            let decisions: Vec<Decision> = decisions.collect();
            prop_assert!(decisions.contains(&Decision::Correct));
            prop_assert!(!decisions.contains(&Decision::Inconclusive));
            let right: Vec<u64> = voters.iter().zip(&decisions)
                .filter(|(_, decision)| **decision == Decision::Correct)
                .map(|(own, _)| *own)
                .collect();
            prop_assert!(right.windows(2).all(|pair| pair[0] == pair[1]));
        }
    }
}
