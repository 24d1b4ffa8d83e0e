//! Connects a SQL state machine to its member: what the other members support, and what a reader's
//! failure means for this one.

use sqlrep_core::{Member, ReadError, StateMachine};
use sqlrep_sql::{ReadLimits, Reply, Request, Rules, SqlSettings};
use sqlrep_state_machine::{QueryJob, Readers, Replica, ReplicaError};
use sqlrep_statement_sm::StatementMachine;
use sqlrep_transport_tcp::{Capabilities, TcpTransport};
use std::sync::{Arc, Weak};
use tokio::sync::oneshot;

/// Returns a new cluster's `transaction_pages_max`, which allows 2 GiB with the default page size.
/// Larger pages get the same size, which fits in the spill file, unless the first release allowed
/// more.
#[must_use]
pub fn transaction_pages_default(page_bytes: u32) -> u32 {
    let first_release = SqlSettings::default().transaction_pages_max;
    first_release.max((2 << 30) / page_bytes.max(4096))
}

/// Returns the rules of the previous release, below which the handshake admits no node. Tests of
/// earlier rules lower this floor with `own`.
#[must_use]
pub fn oldest_peer_rules(own: Rules) -> Rules {
    own.min(Rules::V10)
}

/// Returns the newest rules that both this node and `peer` support, or `None` if `peer` announces
/// no rules.
pub fn common_rules(peer: Capabilities) -> Option<Rules> {
    Rules::from_number(peer.rules?.min(Rules::default().number()))
}

/// Lets the state machine, while this node is the leader, look up the rules that all members
/// support. Without handshakes, all members are assumed to run this release.
pub fn follow_rules<M: StateMachine>(
    machine: &StatementMachine,
    own: Rules,
    member: &Member<M>,
    tcp: Option<&Arc<TcpTransport>>,
) {
    let (cluster, tcp) = (member.membership(), tcp.map(Arc::downgrade));
    let this = member.status().node;
    let common = move || {
        let Some(tcp) = &tcp else { return Some(own) };
        let tcp = tcp.upgrade()?;
        let cluster = cluster.borrow().clone();
        let others = cluster.members.keys().filter(|node| **node != this);
        let mut known = own;
        for node in others {
            known = known.min(common_rules(tcp.capabilities_of(*node)?)?);
        }
        Some(known)
    };
    // Earlier rules would claim the results of another SQLite. The member keeps the state machine
    // from sealing any entry while a node is known to need them.
    let oldest = oldest_peer_rules(own).max(own.first_of_sqlite());
    machine.set_rules_provider(move || common().map_or(oldest, |known| known.max(oldest)));
}

/// Returns a callback for the oldest rules that a member is known to be limited to. A member that
/// has been down since this node started must not make a database unwritable, so it doesn't count.
pub fn oldest_known_rules<M: StateMachine>(
    own: Rules,
    member: &Member<M>,
    tcp: Option<&Arc<TcpTransport>>,
) -> Box<dyn Fn() -> Rules + Send + Sync> {
    let (cluster, tcp) = (member.membership(), tcp.map(Arc::downgrade));
    Box::new(move || {
        let Some(tcp) = tcp.as_ref().and_then(Weak::upgrade) else {
            return own;
        };
        let cluster = cluster.borrow().clone();
        let peers = (cluster.members.keys()).filter_map(|node| tcp.capabilities_of(*node));
        peers.filter_map(common_rules).fold(own, Rules::min)
    })
}

/// Limits the memory of writes to the smallest budget that a member announces in its handshake,
/// unless the cluster setting `write_memory_bytes_max` is set. Members without one are ignored.
pub fn follow_sql_memory<M: StateMachine>(
    replica: &Replica,
    member: &Member<M>,
    tcp: Option<&Arc<TcpTransport>>,
) {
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

/// Runs a query on one of `readers`. The caller must have a read permit.
pub async fn read_on_worker<M: StateMachine>(
    member: &Member<M>,
    readers: &Readers,
    request: &Request,
    limits: ReadLimits,
) -> Result<Reply, ReadError> {
    let (sender, receiver) = oneshot::channel();
    let job = QueryJob {
        request: request.clone(),
        limits,
        done: Box::new(move |outcome| {
            // The send fails only if the client has disconnected.
            sender.send(outcome).ok();
        }),
    };
    // Dropping this future drops the ticket, which frees the queue slot or the reader.
    let _ticket = readers.query(job).map_err(|_| ReadError::Overloaded)?;
    let outcome = receiver.await.map_err(|_| ReadError::Stopped)?;
    outcome.map_err(|error| handle_read_failure(member, error))
}

/// Converts a reader's failure into a read error. Corrupt or unreadable pages take this node out of
/// service, because a later query might read a bad page that looks valid (safety rule 7: page
/// hashes).
pub fn handle_read_failure<M: StateMachine>(member: &Member<M>, error: ReplicaError) -> ReadError {
    let what = error.to_string();
    if error.is_damage() {
        member.distrust(&error.into());
        return ReadError::Quarantined;
    }
    if error.is_unreadable() {
        member.suspend(&error.into());
        return ReadError::Quarantined;
    }
    ReadError::Failed { what }
}
