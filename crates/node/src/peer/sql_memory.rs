//! Finds the smallest SQL memory budget among the members. That budget is the memory limit for
//! writes, unless the cluster setting `write_memory_bytes_max` is set.
//!
//! A node announces its budget in the handshake, as part of its release string:
//! `v0.1.0+loads+memory.33554432+rules.5`. Members that announce no budget are ignored.

use crate::machine::Member;
use sqlrep_replica::Replica;
use sqlrep_transport_tcp::TcpTransport;
use std::sync::Arc;

const MARK: &str = "+memory.";

/// Returns the part of the release text that announces `bytes`.
pub(crate) fn announce(bytes: u64) -> String {
    format!("{MARK}{bytes}")
}

fn parse(release: &str) -> Option<u64> {
    let (_, rest) = release.split_once(MARK)?;
    rest.split('+').next()?.parse().ok()
}

/// Makes `replica` derive its write memory limit from the budgets that the members announce.
pub(crate) fn follow(replica: &Replica, member: &Member, tcp: Option<&Arc<TcpTransport>>) {
    let Some(tcp) = tcp.map(Arc::downgrade) else {
        return;
    };
    let cluster = member.membership();
    replica.sql_memory().follow_members(move || {
        let (tcp, cluster) = (tcp.upgrade()?, cluster.borrow().clone());
        let members = cluster.members.keys();
        members
            .filter_map(|node| parse(&tcp.release_of(*node)?))
            .min()
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use sqlrep_sql::Rules;

    #[test]
    fn the_announcement_is_read_from_the_release() {
        let release = crate::peer::rules::release_string(Rules::V5, 32 << 20);
        assert_eq!(parse(&release), Some(32 << 20));
        // Earlier releases parse everything after `+rules.` as a number, so it must come last.
        assert!(release.ends_with("+rules.5"), "{release}");
        for release in ["v0.1.0", "v0.1.0+loads+rules.4", "v0.1.0+memory.x"] {
            assert_eq!(parse(release), None, "{release}");
        }
    }
}
