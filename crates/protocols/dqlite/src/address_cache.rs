//! The members' dqlite addresses that a server has learned.

use sqlrep_core::NodeId;
use sqlrep_service::Status;
use std::collections::BTreeMap;
use std::sync::Mutex;

/// The last known address of each member, used when the member is unreachable.
#[derive(Debug, Default)]
pub(crate) struct AddressCache(Mutex<BTreeMap<NodeId, String>>);

impl AddressCache {
    pub(crate) fn update(&self, status: &Status, node: NodeId, address: Option<&String>) {
        let mut addresses = self
            .0
            .lock()
            .expect("no code panics while holding this lock");
        addresses.retain(|node, _| status.members.iter().any(|member| member.id == *node));
        match address {
            Some(address) => addresses.insert(node, address.clone()),
            None => addresses.remove(&node),
        };
    }

    pub(crate) fn get(&self, node: NodeId) -> Option<String> {
        let addresses = self
            .0
            .lock()
            .expect("no code panics while holding this lock");
        addresses.get(&node).cloned()
    }
}
