//! Decides whether this node has diverged (safety rule 31: divergence). The decision is a pure
//! function of the checksums at one index.
//!
//! ```text
//!   are the local pages corrupt?                 ── yes ─► diverged (detected earlier, by `check`)
//!   does a majority of voters share a checksum?  ── yes ─► any other is wrong, even the leader's
//!   have all voters responded?                   ── yes ─► the leader's wins, as the log records it
//!        └─ no ─► inconclusive: retry
//! ```
//!
//! A quarantined voter is not counted. Otherwise two other voters that disagree would wait for it
//! forever, while it waits for one of them to repair it. Each node decides only about itself.
//!
//! Invariant 1: given the same responses, no node that has the majority's checksum is found to have
//! diverged. Without a majority, no node that has the leader's checksum is.

use crate::NodeId;
use std::collections::BTreeMap;

/// The checksums collected at one index.
#[derive(Clone, Debug)]
pub(crate) struct Case {
    /// The checksum of this node, which may or may not be a voter.
    pub own: u64,
    /// The checksums of all voters that are not quarantined, including this node. `None` means no
    /// response.
    pub voters: BTreeMap<NodeId, Option<u64>>,
    pub leader: Option<NodeId>,
}

/// The result of the decision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// This node's state is correct.
    Right,
    /// A majority of the voters has a different state.
    Outvoted,
    /// There is no majority, and the leader has a different state.
    Unlike,
    /// Too few voters have responded.
    Open,
}

pub(crate) fn judge(case: &Case) -> Verdict {
    let mut votes: BTreeMap<u64, usize> = BTreeMap::new();
    for checksum in case.voters.values().flatten() {
        *votes.entry(*checksum).or_default() += 1;
    }
    let wins = |(_, count): &(&u64, &usize)| **count * 2 > case.voters.len();
    if let Some((right, _)) = votes.iter().find(wins) {
        return if case.own == *right {
            Verdict::Right
        } else {
            Verdict::Outvoted
        };
    }
    let all_answered = case.voters.values().all(Option::is_some);
    let recorded = case
        .leader
        .and_then(|leader| case.voters.get(&leader).copied().flatten());
    match recorded {
        Some(recorded) if all_answered && recorded == case.own => Verdict::Right,
        Some(_) if all_answered => Verdict::Unlike,
        _ => Verdict::Open,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn case(own: u64, voters: &[Option<u64>], leader: u64) -> Case {
        let node = |(at, checksum): (usize, &Option<u64>)| {
            let id = NodeId::new(at as u64 + 1).unwrap();
            (id, *checksum)
        };
        Case {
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
        for (own, voters, leader, verdict) in [
            (1, vec![a, a, b], 3, Verdict::Right),
            (2, vec![a, a, b], 3, Verdict::Outvoted),
            (1, vec![a, a, None], 3, Verdict::Right),
            (2, vec![a, b, None], 1, Verdict::Open),
            (1, vec![a, b, None], 1, Verdict::Open),
            (1, vec![a, b, c], 1, Verdict::Right),
            (2, vec![a, b, c], 1, Verdict::Unlike),
            (2, vec![a, b], 1, Verdict::Unlike),
            (2, vec![a, b], 9, Verdict::Open),
            (9, vec![a, a, b], 1, Verdict::Outvoted),
            (1, vec![a], 1, Verdict::Right),
        ] {
            assert_eq!(
                judge(&case(own, &voters, leader)),
                verdict,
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
            let verdicts = voters.iter().map(|own| judge(&case(*own, &all, leader)));
            let verdicts: Vec<Verdict> = verdicts.collect();
            prop_assert!(verdicts.contains(&Verdict::Right));
            prop_assert!(!verdicts.contains(&Verdict::Open));
            let right: Vec<u64> = voters.iter().zip(&verdicts)
                .filter(|(_, verdict)| **verdict == Verdict::Right)
                .map(|(own, _)| *own)
                .collect();
            prop_assert!(right.windows(2).all(|pair| pair[0] == pair[1]));
        }
    }
}
