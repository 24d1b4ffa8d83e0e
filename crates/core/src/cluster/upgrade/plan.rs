//! Decides the next step of an upgrade, as a pure function of what the members have reported.

use crate::state::{Members, UpgradeView};
use crate::{EntryId, NodeId};
use std::collections::{BTreeMap, BTreeSet};

/// What is known about another member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Report {
    /// Its last handshake announced an earlier engine.
    Earlier { responds: bool },
    /// It has this node's engine, and a trustworthy state up to `applied`.
    Upgraded { applied: Option<EntryId> },
    /// It doesn't respond, and isn't known to have an earlier engine.
    Silent,
}

/// The leader's next step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Wait,
    Transfer(NodeId),
    /// Fetch the results from this voter, which has the earlier engine.
    Borrow(NodeId),
    /// Execute the earlier engine's commands, because no voter has their results.
    Replay,
}

pub(super) struct Survey {
    pub node: NodeId,
    pub members: Members,
    pub applied: Option<EntryId>,
    /// Whether the entry after `applied` is a command for an earlier engine.
    pub awaits_results: bool,
    /// The reports of all other members.
    pub reports: BTreeMap<NodeId, Report>,
}

impl Survey {
    fn has_majority(&self) -> bool {
        let is_upgraded = |node: &NodeId| {
            *node == self.node || matches!(self.reports.get(node), Some(Report::Upgraded { .. }))
        };
        self.members.is_quorum(is_upgraded)
    }

    fn voters(&self) -> impl Iterator<Item = (NodeId, Report)> {
        let all = self.reports.iter().map(|(node, report)| (*node, *report));
        all.filter(|(node, _)| self.members.votes(*node))
    }

    /// Returns the voters that may have results, but can't be asked for them.
    fn unreachable_voters(&self) -> BTreeSet<NodeId> {
        let is_unreachable =
            |report| matches!(report, Report::Silent | Report::Earlier { responds: false });
        let unreachable = self.voters().filter(|(_, report)| is_unreachable(*report));
        unreachable.map(|(node, _)| node).collect()
    }

    /// Returns the upgraded voter that has applied most, if that is more than this node has.
    fn voter_ahead(&self) -> Option<NodeId> {
        let positions = self.voters().filter_map(|(node, report)| match report {
            Report::Upgraded { applied } => Some((applied, node)),
            Report::Earlier { .. } | Report::Silent => None,
        });
        let (applied, node) = positions.max()?;
        (applied > self.applied).then_some(node)
    }

    pub(super) fn step(&self) -> Step {
        let is_earlier = |(_, report): &(_, Report)| *report == Report::Earlier { responds: true };
        let earlier = self.voters().find(is_earlier).map(|(node, _)| node);
        if !self.has_majority() {
            return earlier.map_or(Step::Wait, Step::Transfer);
        }
        if !self.awaits_results {
            return Step::Wait;
        }
        match (self.voter_ahead(), earlier) {
            (Some(ahead), _) => Step::Transfer(ahead),
            (None, Some(earlier)) => Step::Borrow(earlier),
            (None, None) if self.unreachable_voters().is_empty() => Step::Replay,
            (None, None) => Step::Wait,
        }
    }

    fn is_stuck(&self) -> bool {
        self.awaits_results && self.has_majority() && self.step() == Step::Wait
    }

    pub(super) fn view(&self) -> UpgradeView {
        let earlier = (self.reports.iter()).filter(|(_, it)| matches!(it, Report::Earlier { .. }));
        let earlier = earlier.map(|(node, _)| *node).collect();
        UpgradeView {
            is_unknown: false,
            is_stuck: self.is_stuck(),
            obstacle: self.obstacle(&earlier),
            has_majority: !earlier.is_empty() && self.has_majority(),
            earlier,
        }
    }

    fn obstacle(&self, earlier: &BTreeSet<NodeId>) -> Option<String> {
        if self.is_stuck() {
            return Some(format!(
                "the results of the last writes before the upgrade may exist only on {}; start it, \
                 or run the previous release on another voter once more",
                list(&self.unreachable_voters())
            ));
        }
        if earlier.is_empty() {
            return None;
        }
        let effect = match self.has_majority() {
            true => "writes wait until it is upgraded or removed",
            false => "until it is upgraded, this node copies pages instead of executing writes",
        };
        let earlier = list(earlier);
        Some(format!("{earlier} has an earlier SQLite; {effect}"))
    }
}

/// Returns a subject in the singular for one or more nodes.
fn list(nodes: &BTreeSet<NodeId>) -> String {
    let names = Vec::from_iter(nodes.iter().map(NodeId::to_string)).join(", ");
    match nodes.len() {
        1 => format!("node {names}"),
        _ => format!("each of the nodes {names}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::LogIndex;

    const OLD: Report = Report::Earlier { responds: true };
    const OLD_DOWN: Report = Report::Earlier { responds: false };

    fn node(id: u64) -> NodeId {
        NodeId::new(id).unwrap()
    }

    fn entry(index: u64) -> Option<EntryId> {
        Some(EntryId {
            index: LogIndex(index),
            ..EntryId::default()
        })
    }

    fn new(applied: u64) -> Report {
        let applied = entry(applied);
        Report::Upgraded { applied }
    }

    /// Returns the survey of node 1, which has applied entry 5. Nodes 1 to 3 vote.
    fn survey(awaits_results: bool, reports: &[Report]) -> Survey {
        Survey {
            node: node(1),
            members: Members {
                voters: vec![[1, 2, 3].map(node).into()],
                ..Members::default()
            },
            applied: entry(5),
            awaits_results,
            reports: (2..).map(node).zip(reports.iter().copied()).collect(),
        }
    }

    /// Rule 32: commands are executed again only if no voter can have their results.
    #[test]
    fn results_come_from_the_member_that_has_them() {
        for (awaits_results, reports, step) in [
            (true, &[OLD, OLD][..], Step::Transfer(node(2))),
            (false, &[Report::Silent, OLD], Step::Transfer(node(3))),
            (true, &[new(5), OLD], Step::Borrow(node(3))),
            (true, &[new(6), OLD], Step::Transfer(node(2))),
            (false, &[new(6), OLD], Step::Wait),
            (true, &[new(5), OLD_DOWN], Step::Wait),
            (true, &[new(5), Report::Silent], Step::Wait),
            (true, &[new(6), Report::Silent], Step::Transfer(node(2))),
            (true, &[new(6), new(7)], Step::Transfer(node(3))),
            (true, &[new(5), new(4)], Step::Replay),
            (true, &[new(5), new(4), OLD], Step::Replay),
        ] {
            assert_eq!(survey(awaits_results, reports).step(), step, "{reports:?}");
        }
    }

    #[test]
    fn the_obstacle_names_the_nodes_that_the_upgrade_waits_for() {
        let obstacle = |awaits, reports: &[Report]| survey(awaits, reports).view().obstacle;
        for (awaits_results, reports, expected) in [
            (true, [OLD, OLD], "each of the nodes 2, 3 has an earlier"),
            (false, [new(5), OLD], "node 3 has an earlier SQLite; writes"),
            (true, [new(5), OLD_DOWN], "may exist only on node 3"),
        ] {
            let found = obstacle(awaits_results, &reports).unwrap();
            assert!(found.contains(expected), "{found}");
        }
        let complete = survey(false, &[new(5), Report::Silent]);
        assert_eq!(complete.view(), UpgradeView::default());
    }
}
