//! Determines whether this node's cluster continues the database of another cluster.

use super::handle::Node;
use crate::directory::Identity;
use crate::{Lineage, NodeError};
use futures_util::FutureExt;
use sqlrep_core::ClusterId;

/// A cluster and the origin of its database. It serves the server's mounts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Ancestry {
    /// The cluster's ID, which shows the clusters from which it was recovered.
    pub cluster: ClusterId,
    restored_from: Option<ClusterId>,
}

impl Ancestry {
    /// Describes a cluster whose initial data may be the backup of another cluster.
    #[must_use]
    pub fn new(cluster: ClusterId, restored_from: Option<ClusterId>) -> Self {
        Self {
            cluster,
            restored_from,
        }
    }

    /// Returns `None` while initial data is pending, or until the node has caught up. A node that
    /// applies older entries can have the ID of an ancestor.
    #[must_use]
    pub fn current(node: &Node) -> Option<Self> {
        if !node.service.peers.is_caught_up() {
            return None;
        }
        let restored_from = node.initial_data().restored_from().now_or_never()?;
        Some(Self::new(
            node.service.peers.member.cluster(),
            restored_from,
        ))
    }

    /// Returns what the `identity` file shows, which is available without a quorum.
    ///
    /// # Errors
    ///
    /// Fails if the file can't be read.
    pub fn stored(node: &Node) -> Result<Option<Self>, NodeError> {
        let identity = Identity::load(&*node.disk)?.filter(|identity| identity.cluster.0 != 0);
        Ok(identity.map(|identity| Self::new(identity.cluster, None)))
    }

    /// Returns whether the cluster is `ancestor`, or was recovered or restored from it.
    #[must_use]
    pub fn continues(self, ancestor: ClusterId) -> bool {
        let descends = |cluster| cluster == ancestor || Lineage(cluster).is_survivor_of(ancestor);
        descends(self.cluster) || self.restored_from.is_some_and(descends)
    }
}
