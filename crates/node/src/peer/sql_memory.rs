//! Finds the smallest SQL memory budget among the members. That budget is the memory limit for
//! writes, unless the cluster setting `write_memory_bytes_max` is set.
//!
//! A node announces its budget in the handshake. Members that announce no budget are ignored.

use crate::machine::Member;
use sqlrep_replica::Replica;
use sqlrep_transport_tcp::TcpTransport;
use std::sync::Arc;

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
            .filter_map(|node| tcp.capabilities_of(*node)?.sql_memory_bytes)
            .min()
    });
}
