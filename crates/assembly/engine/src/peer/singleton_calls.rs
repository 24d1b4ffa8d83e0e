//! The calls with which a node passes the requests of its supervisors to the leader. They are sent
//! between nodes, so their encoding must not change.

use crate::settings::Instance;
use serde::{Deserialize, Serialize};
use sqlrep_core::WriteError;
use std::net::SocketAddr;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub enum SingletonCall {
    Acquire {
        name: String,
        instance: Instance,
    },
    Renew {
        generation: u64,
    },
    Release {
        holder: u64,
    },
    /// See `sqlrep_pages_wire::singleton::Watch`.
    Watch {
        watcher: Watcher,
        waits: bool,
        seen: Option<u64>,
        has_seen_address: bool,
    },
    /// An operator has chosen the leader, so the instances on other nodes aren't followed.
    Overrule,
}

/// A supervisor.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Watcher {
    /// The name of its singleton.
    pub name: String,
    pub holder: u64,
    pub node: String,
    pub address: Option<SocketAddr>,
    /// The time since its start, if it wants to take over.
    pub age_ms: Option<u64>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub enum Tenure {
    Granted(u64),
    /// Has the name of the instance's node.
    Taken(String),
    Ended,
    /// Responds to a watch with the instance of another supervisor.
    Occupied {
        generation: u64,
        node: String,
        address: Option<SocketAddr>,
    },
    /// Responds to a watch if no other supervisor has the lease.
    Vacant {
        is_due: bool,
    },
}

/// Only [`WriteError::Unsupported`] makes a retry useless.
pub type SingletonResult = Result<Tenure, WriteError>;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::{PeerRequest, PeerResponse, encode};

    /// Checks that the encoding is stable.
    #[test]
    fn encoding_is_stable() {
        let (generation, holder, name, node) = (5, 6, "a".to_owned(), "n".to_owned());
        let address = "1.2.3.4:8".parse().ok();
        let watch = SingletonCall::Watch {
            watcher: Watcher {
                name: name.clone(),
                holder,
                node: node.clone(),
                address,
                age_ms: Some(9),
            },
            waits: true,
            seen: Some(generation),
            has_seen_address: false,
        };
        let occupied = Tenure::Occupied {
            generation,
            node: String::new(),
            address,
        };
        let instance = Instance {
            generation,
            holder,
            node,
            lease_ms: 7,
        };
        for (call, expected) in [
            (
                SingletonCall::Acquire { name, instance },
                &b"\x12\x00\x01a\x05\x06\x01n\x07"[..],
            ),
            (SingletonCall::Renew { generation }, &[18, 1, 5]),
            (SingletonCall::Release { holder }, &[18, 2, 6]),
            (SingletonCall::Overrule, &[18, 4]),
            (
                watch,
                &[
                    18, 3, 1, b'a', 6, 1, b'n', 1, 0, 1, 2, 3, 4, 8, 1, 9, 1, 1, 5, 0,
                ],
            ),
        ] {
            assert_eq!(encode(&PeerRequest::Singleton(call))[1..], *expected);
        }
        for (tenure, expected) in [
            (Tenure::Granted(5), &[13, 0, 0, 5][..]),
            (Tenure::Taken(String::new()), &[13, 0, 1, 0]),
            (Tenure::Ended, &[13, 0, 2]),
            (occupied, &[13, 0, 3, 5, 0, 1, 0, 1, 2, 3, 4, 8]),
            (Tenure::Vacant { is_due: true }, &[13, 0, 4, 1]),
        ] {
            assert_eq!(encode(&PeerResponse::Singleton(Ok(tenure)))[1..], *expected);
        }
    }
}
