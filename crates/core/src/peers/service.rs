//! The handler of the requests that other members send.

use crate::NodeId;
use async_trait::async_trait;
use bytes::Bytes;

/// Handles the application's own requests between nodes, such as queries for the leader or requests
/// for versions and addresses.
#[async_trait]
pub trait PeerService: Send + Sync {
    /// Handles a request from the member `from`. The future is dropped if `from` stops waiting.
    async fn call(&self, from: NodeId, request: Bytes) -> Bytes;

    /// Returns the credentials that this node presents to join a cluster, which the leader checks
    /// with [`admits`](Self::admits). Empty bytes mean no credentials.
    fn pass(&self) -> Bytes {
        Bytes::new()
    }

    /// Checks whether a node may join as a voter or as a read replica. A read replica that requests
    /// promotion is checked again. The error is sent to that node.
    async fn admits(&self, pass: Bytes, voter: bool) -> Result<(), String> {
        let _ = (pass, voter);
        Ok(())
    }

    /// Returns a *voucher*: the credentials that this node sends to the member `to` before a
    /// request that may change state. The receiver checks them with [`authorize`](Self::authorize).
    /// Called after the handshake with `to`.
    ///
    /// `with_pass` is true if a read replica calls a voter. Otherwise the voucher must not contain
    /// a secret that `to` could reuse. The size limit is 4 KiB. Empty bytes mean no voucher.
    fn voucher(&self, to: NodeId, with_pass: bool) -> Bytes {
        let _ = (to, with_pass);
        Bytes::new()
    }

    /// Checks whether the node `from`, which isn't a voter, may write or change the cluster. Called
    /// for each such request, with the newest voucher on its connection. The error is sent to
    /// `from`.
    async fn authorize(&self, from: NodeId, voucher: Bytes) -> Result<(), String> {
        let _ = (from, voucher);
        Ok(())
    }

    /// Called instead of [`call`](Self::call) if `from` isn't a voter. Only the application knows
    /// which of its own requests need [authorization](Self::authorize).
    async fn call_from_non_voter(&self, from: NodeId, voucher: Bytes, request: Bytes) -> Bytes {
        let _ = voucher;
        self.call(from, request).await
    }

    /// Handles a response from `from` that arrived after its caller had stopped waiting, so that
    /// any resource that it refers to can be released.
    async fn unclaimed(&self, from: NodeId, response: Bytes) {
        let _ = (from, response);
    }

    /// Returns the settings for the genesis entry, given those that the founding members have
    /// agreed on. `None` postpones the entry.
    #[doc(hidden)]
    fn genesis_settings(&self, agreed: Bytes) -> Option<Bytes> {
        Some(agreed)
    }

    /// Returns whether the cluster `settings` let the leader expire idempotency keys by age. They
    /// may do so only if all members can apply such an entry.
    #[doc(hidden)]
    fn expires_keys_by_age(&self, _settings: &[u8]) -> bool {
        false
    }

    /// Returns the node that should lead if priorities don't decide, and a number that identifies
    /// the reason. Every member calls it once a second, with the total number of requests and
    /// commits that it has taken as the leader.
    #[doc(hidden)]
    fn favorite(&self, _leader: Option<NodeId>, _writes: u64) -> Option<(NodeId, u64)> {
        None
    }
}
