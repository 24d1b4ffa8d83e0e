//! Decides which member gains or loses its vote next.
//!
//! Invariant: a voter is demoted only while there are more voters than the target, so the target is
//! never approached from below by giving up votes.

use sqlrep_core::NodeId;
use std::cmp::Reverse;

/// How a member appears to the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Condition {
    Healthy,
    /// The member may be restarting or catching up.
    Unsteady,
    /// The member hasn't responded for so long that it should be replaced.
    Silent,
}

#[derive(Clone, Debug)]
pub(super) struct Candidate {
    pub(super) node: NodeId,
    pub(super) is_voter: bool,
    pub(super) condition: Condition,
    /// Whether the member is willing and permitted to vote.
    pub(super) may_vote: bool,
    pub(super) domain: String,
    pub(super) priority: i32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    Promote(NodeId),
    Demote(NodeId),
}

/// Returns the next step toward `target` responding voters in as many failure domains as possible.
pub(super) fn decide(members: &[Candidate], leader: NodeId, target: usize) -> Option<Change> {
    let voters = || members.iter().filter(|member| member.is_voter);
    let active = || voters().filter(|voter| voter.condition != Condition::Silent);
    let sharing = |member: &Candidate| active().filter(|it| it.domain == member.domain).count();
    let best_spare = |wanted: &dyn Fn(&Candidate) -> bool| {
        let spares = members.iter().filter(|it| !it.is_voter && it.may_vote);
        let spares = spares.filter(|it| it.condition == Condition::Healthy && wanted(it));
        let best = spares.min_by_key(|it| (sharing(it), Reverse(it.priority), it.node));
        best.map(|spare| Change::Promote(spare.node))
    };
    if active().count() < target
        && let Some(promotion) = best_spare(&|_| true)
    {
        return Some(promotion);
    }
    let has_surplus = voters().count() > target;
    if let Some(silent) = voters().find(|voter| voter.condition == Condition::Silent) {
        return has_surplus.then_some(Change::Demote(silent.node));
    }
    // The remaining changes are improvements, which can wait until nothing else is going on.
    if voters().any(|voter| voter.condition != Condition::Healthy) {
        return None;
    }
    if has_surplus {
        return least_useful(&Vec::from_iter(voters()), leader)
            .map(|voter| Change::Demote(voter.node));
    }
    let most = voters().map(sharing).max()?;
    let spreads = |spare: &Candidate| !spare.domain.is_empty() && sharing(spare) + 1 < most;
    let is_preferred = |spare: &Candidate| {
        let mut all = Vec::from_iter(voters());
        all.push(spare);
        let replaced = least_useful(&all, leader);
        replaced.is_some_and(|replaced| replaced.priority < spare.priority)
    };
    best_spare(&spreads).or_else(|| best_spare(&is_preferred))
}

/// Returns the one of these voters that is demoted first.
fn least_useful<'a>(voters: &[&'a Candidate], leader: NodeId) -> Option<&'a Candidate> {
    let sharing = |member: &Candidate| {
        voters
            .iter()
            .filter(|it| it.domain == member.domain)
            .count()
    };
    let others = voters.iter().copied().filter(|voter| voter.node != leader);
    others.max_by_key(|it| (!it.may_vote, sharing(it), Reverse(it.priority), it.node))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Parses words such as `Va`: a voter (V), spare (S) or read replica (R) in the domain `a`. `+`
    /// marks a higher priority, the suffix `?` an unsteady member, and `!` a silent one. The first
    /// member is the leader.
    fn members(text: &str) -> Vec<Candidate> {
        let parse = |(number, word): (u64, &str)| Candidate {
            node: NodeId::new(number).unwrap(),
            is_voter: word.starts_with('V'),
            condition: match word.chars().last() {
                Some('!') => Condition::Silent,
                Some('?') => Condition::Unsteady,
                _ => Condition::Healthy,
            },
            may_vote: !word.starts_with('R'),
            domain: word.matches(char::is_lowercase).collect(),
            priority: word.contains('+').into(),
        };
        (0..).zip(text.split(' ')).map(parse).collect()
    }

    /// Applies changes until there is none, and returns the voters.
    fn settle(mut members: Vec<Candidate>, target: usize) -> Vec<u64> {
        for _ in 0..30 {
            let voters = members.iter().filter(|member| member.is_voter);
            let voters: Vec<u64> = voters.map(|voter| voter.node.get()).collect();
            let (node, votes) = match decide(&members, members[0].node, target) {
                None => return voters,
                Some(Change::Promote(node)) => (node, true),
                Some(Change::Demote(node)) => (node, false),
            };
            assert!(votes || voters.len() > target);
            members[usize::try_from(node.get()).unwrap()].is_voter = votes;
        }
        panic!("the roles don't settle: {members:?}");
    }

    #[test]
    fn silent_voters_are_replaced_and_votes_are_spread() {
        for (text, expected) in [
            ("V V V! S", &[0, 1, 3][..]),
            ("V V V? S", &[0, 1, 2]),
            ("V V V! R S? S!", &[0, 1, 2]),
            ("Va Vb Vc! Sa Sc", &[0, 1, 4]),
            ("Va Va Vb Sc", &[0, 2, 3]),
            ("Va Va Vb? Sc", &[0, 1, 2]),
            ("Va Va Vb S", &[0, 1, 2]),
            ("Va Va Vb Vb Vc", &[0, 2, 4]),
            ("V S S S", &[0, 1, 2]),
            ("V V V S+", &[0, 1, 3]),
            ("Va Vb Vc Sb+", &[0, 2, 3]),
            ("Va Vb Vc Sa+", &[0, 1, 2]),
        ] {
            assert_eq!(settle(members(text), 3), expected, "{text}");
        }
    }

    proptest! {
        #[test]
        fn roles_settle_and_keep_the_leader(
            text in "V[abc]?[+]?( [VSR][abc]?[+]?[?!]?){0,8}",
            target in 3usize..6,
        ) {
            prop_assert_eq!(settle(members(&text), target)[0], 0);
        }
    }
}
