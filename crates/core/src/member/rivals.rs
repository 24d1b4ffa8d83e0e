//! Questions about the nodes of other clusters that a member has met.

use crate::member::Member;
use crate::{DirectoryId, MemberCall, NodeId, StateMachine};

impl<M: StateMachine> Member<M> {
    /// Returns a call in which another cluster has expected this node as its member, provided that
    /// this node formed its cluster alone, at this address, and has been alone ever since.
    #[doc(hidden)]
    #[must_use]
    pub fn claim_on_sole_founder(&self) -> Option<MemberCall> {
        self.inner.membership.claim_on_sole_founder()
    }

    /// Returns whether `node` is a member with that data directory, and `address` is its address.
    #[doc(hidden)]
    pub async fn expects_at(&self, node: NodeId, directory: DirectoryId, address: &str) -> bool {
        let membership = &self.inner.membership;
        membership.expects_at(node, directory, address).await
    }

    /// Probes the other members, and returns whether they show that a `node` that was found in
    /// another cluster is no loss to this one. Either the original of that node still responds as
    /// a member, or a member that is in contact with a leader doesn't list it.
    #[doc(hidden)]
    pub async fn is_stray(&self, node: NodeId) -> bool {
        Box::pin(self.inner.membership.is_stray(node)).await
    }
}
