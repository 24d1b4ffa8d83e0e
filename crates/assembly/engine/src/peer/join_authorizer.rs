//! The check of a joining node, which the server implements with its users.

use async_trait::async_trait;
use sqlrep_core::NodeId;
use std::fmt;

/// Authenticates and authorizes joining nodes in clusters that do not use certificates for this
/// purpose.
#[async_trait]
pub trait JoinAuthorizer: fmt::Debug + Send + Sync {
    /// Returns the credentials that this node presents when it joins a cluster. They may be empty.
    fn pass(&self) -> Vec<u8>;

    /// Checks whether a node with the credentials `pass` may join as a voter or as a read replica.
    /// The error message is sent to that node.
    async fn admits(&self, pass: &[u8], voter: bool) -> Result<(), String>;

    /// Returns a proof, addressed to the node `to`, that both nodes authorize their clients by the
    /// same rules. A read replica may forward writes and cluster changes only if it has such a
    /// proof, or credentials that would let it join as a voter. The proof must not be valid for any
    /// other recipient. The default implementation returns no proof.
    fn prove(&self, to: NodeId) -> Vec<u8> {
        let _ = to;
        Vec::new()
    }

    /// Returns whether `proof` is a valid [proof](Self::prove) for this node, whose ID is `own`.
    fn verify(&self, own: NodeId, proof: &[u8]) -> bool {
        let _ = (own, proof);
        false
    }
}
