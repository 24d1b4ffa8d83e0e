//! Which rules of SQL a cluster may use: those that all its members know. So a cluster is upgraded node by node.
//!
//! A node tells its newest ones in the handshake, behind its release: `v0.1.0+rules.2`. A release that tells none knows the first. A
//! member that wasn't heard of since the start counts as one of those, unless newer rules stand in the log already.

use crate::RELEASE;
use crate::front::Front;
use crate::machine::{Kind, Machine, Member};
use sqlrep_core::NodeId;
use sqlrep_sql::Rules;
use sqlrep_transport_tcp::TcpTransport;
use std::sync::Arc;

const MARK: &str = "+rules.";

/// Told by releases that know a database and settings which come through the log.
const LOADS: &str = "+loads";

/// Announced by releases that accept a voucher on the client lane.
const VOUCHERS: &str = "+vouchers";

/// What this node tells the others of its release.
pub(crate) fn told(newest: Rules, sql_memory_bytes: u64) -> String {
    let memory = crate::sql_memory::announce(sql_memory_bytes);
    format!(
        "{RELEASE}{LOADS}{VOUCHERS}{memory}{MARK}{}",
        newest.number()
    )
}

/// The newest rules of a node that told this release, none for the first one; a later one's numbers include ours.
fn of(release: &str) -> Option<Rules> {
    let (_, number) = release.split_once(MARK)?;
    let number: u8 = number.parse().ok()?;
    Rules::numbered(number.min(Rules::default().number()))
}

/// Whether a node of this release stays in service behind such an entry.
fn loads(release: &str) -> bool {
    release.contains(LOADS)
}

/// Whether a node of this release accepts a voucher. An earlier one would close the connection.
pub(crate) fn reads_vouchers(release: &str) -> bool {
    release.contains(VOUCHERS)
}

impl Front {
    /// Whether `node` understands forwarded batches of writes and named COMMITs, which came with
    /// version 5. Without handshakes, all members are assumed to run this release.
    pub(crate) fn knows_version_5(&self, node: NodeId) -> bool {
        self.facts.tcp.as_ref().is_none_or(|tcp| {
            let release = tcp.release_of(node);
            release.and_then(|release| of(&release)) >= Some(Rules::V5)
        })
    }

    /// A member of an earlier release would be out of service behind an entry with `what`. One that wasn't heard of since the start is
    /// taken for an equal.
    pub(crate) fn all_take(&self, what: &str) -> Result<(), String> {
        let Some(tcp) = &self.facts.tcp else {
            return Ok(());
        };
        let cluster = self.member.membership().borrow().clone();
        let is_old = |node: &&NodeId| {
            let release = tcp.release_of(**node);
            **node != self.facts.node && release.is_some_and(|release| !loads(&release))
        };
        match cluster.members.keys().find(is_old) {
            None => Ok(()),
            Some(node) => Err(format!(
                "node {node} runs an earlier release, which can't take {what} through the log: upgrade it first"
            )),
        }
    }
}

/// Has the machine ask for the members' rules whenever it leads. Where links come without a handshake nothing is known of the others,
/// who are then taken for equals.
pub(crate) fn follow(
    machine: &Machine,
    own: Rules,
    member: &Member,
    tcp: Option<&Arc<TcpTransport>>,
) {
    let Kind::Statement(machine) = &machine.kind else {
        return;
    };
    let (cluster, tcp) = (member.membership(), tcp.map(Arc::downgrade));
    let this = member.status().node;
    machine.rules_known_by_all(move || {
        let Some(tcp) = &tcp else { return Some(own) };
        let tcp = tcp.upgrade()?;
        let cluster = cluster.borrow().clone();
        let others = cluster.members.keys().filter(|node| **node != this);
        let mut known = own;
        for node in others {
            known = known.min(of(&tcp.release_of(*node)?)?);
        }
        Some(known)
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_release_tells_its_rules_and_a_later_one_knows_ours() {
        for (release, rules) in [
            ("v0.1.0", None),
            ("v0.1.0+rules.1", Some(Rules::V1)),
            ("v0.1.0+rules.2", Some(Rules::V2)),
            ("v9.0.0+rules.200", Some(Rules::V5)),
            ("v0.1.0+rules.x", None),
            ("v0.1.0+rules.0", None),
        ] {
            assert_eq!(of(release), rules, "{release}");
        }
        assert_eq!(of(&told(Rules::V2, 1)), Some(Rules::V2));
        assert!(reads_vouchers(&told(Rules::V1, 1)) && !reads_vouchers("v0.1.0+loads+rules.4"));
        assert!(loads(&told(Rules::V1, 1)) && !loads("v0.1.0+rules.2"));
    }
}
