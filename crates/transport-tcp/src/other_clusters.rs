//! The nodes that this node has called and found in other clusters.

use crate::Capabilities;
use crate::hello::NodeInfo;
use crate::validate::differ;
use sqlrep_core::{ClusterId, DirectoryId, NodeId};
use std::collections::VecDeque;

/// Maximum number of recorded nodes. The one that was found longest ago makes room.
const FOUND_MAX: usize = 64;

/// A node that was called and found in another cluster.
#[doc(hidden)]
#[derive(Clone, Debug)]
pub struct OtherCluster {
    /// The address that was called.
    pub address: String,
    /// The node that responded there.
    pub node: NodeId,
    /// The data directory of that node.
    pub directory: DirectoryId,
    /// The cluster of that node.
    pub cluster: ClusterId,
    /// Whether that node has passed the checks of its start.
    pub has_entered: bool,
    /// The caller's cluster at the time of the call.
    pub own_cluster: ClusterId,
}

/// The latest response from each address, if it came from another cluster.
#[derive(Default)]
pub(crate) struct OtherClusters(VecDeque<OtherCluster>);

impl OtherClusters {
    pub(crate) fn all(&self) -> Vec<OtherCluster> {
        self.0.iter().cloned().collect()
    }

    /// Records the response of `listener` at `address`. Returns whether it is in another cluster.
    pub(crate) fn record(&mut self, us: &NodeInfo, address: &str, listener: &NodeInfo) -> bool {
        self.0.retain(|found| found.address != address);
        if !differ(us.cluster, listener.cluster) {
            return false;
        }
        if self.0.len() == FOUND_MAX {
            self.0.pop_front();
        }
        self.0.push_back(OtherCluster {
            address: address.to_owned(),
            node: listener.node,
            directory: listener.directory,
            cluster: listener.cluster,
            has_entered: Capabilities::has_entered(&listener.release),
            own_cluster: us.cluster,
        });
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hello::tests::node_info;

    #[test]
    fn the_latest_response_of_a_bounded_number_of_addresses_is_kept() {
        let (us, mut found) = (node_info(1), OtherClusters::default());
        let foreign = NodeInfo {
            cluster: ClusterId(7),
            ..node_info(2)
        };
        for port in (0..100).chain([99]) {
            assert!(found.record(&us, &format!("a:{port}"), &foreign));
        }
        assert_eq!(found.all().len(), FOUND_MAX);
        assert!(!found.record(&us, "a:99", &node_info(2)));
        assert_eq!(found.all().last().unwrap().address, "a:98");
    }
}
