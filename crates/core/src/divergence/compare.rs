//! On-demand comparison of all members' checksums at one entry, for operators.
//!
//! It uses the same request as a divergence check (see `check`), so a member whose checksum differs
//! from this node's becomes suspected (safety rule 31: divergence). If a member does not respond,
//! or no longer has the checksum of that entry, the comparison is repeated at a newer entry.

use crate::deadline::after;
use crate::divergence::Integrity;
use crate::divergence::check::{REQUEST_TIMEOUT, RETRY_INTERVAL};
use crate::peers::ChecksumReport;
use crate::{LogIndex, NodeId, StateMachine};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// Maximum number of rounds while a checksum is missing.
const ROUNDS_MAX: u32 = 4;

/// One member's result in a comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ComparedMember {
    /// The member.
    pub node: NodeId,
    /// The member's checksum, or `None` if it is unknown.
    pub checksum: Option<u64>,
    /// Whether the member is in service, or `None` if it did not respond.
    pub in_service: Option<bool>,
}

/// The checksums of all members at one entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Comparison {
    /// The index of the entry, or `None` if this node has not applied any entry.
    pub index: Option<LogIndex>,
    /// The members, ordered by id.
    pub members: Vec<ComparedMember>,
}

impl Comparison {
    /// Returns whether all checksums are equal. Returns `None` if no checksum differs but at least
    /// one is missing.
    #[must_use]
    pub fn equal(&self) -> Option<bool> {
        let all = self.members.iter().map(|member| member.checksum);
        let known: BTreeSet<u64> = all.clone().flatten().collect();
        match known.len() {
            0 => None,
            1 => all.clone().all(|one| one.is_some()).then_some(true),
            _ => Some(false),
        }
    }
}

impl<M: StateMachine> Integrity<M> {
    /// See [`Member::compare`](crate::Member::compare).
    pub(crate) async fn compare(&self, wait_max: Duration) -> Comparison {
        let until = after(Instant::now(), wait_max);
        let mut rounds = 1;
        loop {
            let found = self.compare_once(until).await;
            let next = Instant::now() + RETRY_INTERVAL;
            let known = found.equal().is_some() || !self.state.serves();
            if known || rounds == ROUNDS_MAX || next >= until {
                return found;
            }
            rounds += 1;
            tokio::time::sleep_until(next).await;
        }
    }

    async fn compare_once(&self, until: Instant) -> Comparison {
        let index = self.state.applied.borrow().map(|id| id.index);
        let own = index.and_then(|index| Some((index, self.own_report(index).checksum?)));
        let until = until.min(Instant::now() + REQUEST_TIMEOUT);
        let reports = match own {
            Some((index, own)) => self.collect_checksums(|_| true, index, own, until).await,
            None => self.only_own(index),
        };
        let member = |(node, response): (NodeId, Option<ChecksumReport>)| ComparedMember {
            node,
            checksum: response.and_then(|known| known.checksum),
            in_service: response.map(|known| known.trusted),
        };
        let members = reports.into_iter().map(member).collect();
        Comparison { index, members }
    }

    /// Lists all members with only this node's own report, for when it has no checksum to compare.
    fn only_own(&self, index: Option<LogIndex>) -> BTreeMap<NodeId, Option<ChecksumReport>> {
        let own = |node| index.filter(|_| node == self.state.node);
        let report_of = |node| own(node).map(|index| self.own_report(index));
        let cluster = self.raft.cluster();
        let nodes = cluster.members.keys().copied();
        nodes.map(|node| (node, report_of(node))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn equal(checksums: &[Option<u64>]) -> Option<bool> {
        let member = |(id, checksum): (u64, &Option<u64>)| ComparedMember {
            node: NodeId::new(id).unwrap(),
            checksum: *checksum,
            in_service: Some(true),
        };
        let members = (1..).zip(checksums).map(member).collect();
        let index = Some(LogIndex(1));
        Comparison { index, members }.equal()
    }

    #[test]
    fn missing_checksum_is_inconclusive_unless_another_differs() {
        assert_eq!(equal(&[Some(1), Some(1), Some(1)]), Some(true));
        assert_eq!(equal(&[Some(1), None, Some(1)]), None);
        assert_eq!(equal(&[Some(1), None, Some(2)]), Some(false));
        assert_eq!(equal(&[None]), None);
        assert_eq!(equal(&[]), None);
    }
}
