//! Delays joining nodes until rqlite's database is loaded.
//!
//! A node with an empty data directory, such as a read replica on a temporary volume, knows nothing
//! about the takeover. If it runs an earlier release, it serves clients as soon as it is a member,
//! and a write through it would prevent the load.

use async_trait::async_trait;
use sqlrep_core::NodeId;
use sqlrep_node::JoinAuthorizer;
use std::sync::Arc;
use tokio::sync::watch;

/// A join authorizer that waits for the load, and then leaves the decision to `inner`.
#[derive(Debug)]
pub(super) struct LoadAuthorizer {
    pub(super) inner: Option<Arc<dyn JoinAuthorizer>>,
    pub(super) is_loaded: watch::Receiver<bool>,
}

#[async_trait]
impl JoinAuthorizer for LoadAuthorizer {
    fn pass(&self) -> Vec<u8> {
        let pass = self.inner.as_ref().map(|inner| inner.pass());
        pass.unwrap_or_default()
    }

    async fn admits(&self, pass: &[u8], voter: bool) -> Result<(), String> {
        let mut is_loaded = self.is_loaded.clone();
        // An error would make the joining node exit, whereas it retries a request that times out.
        if is_loaded.wait_for(|is_loaded| *is_loaded).await.is_err() {
            return std::future::pending().await;
        }
        match &self.inner {
            Some(inner) => inner.admits(pass, voter).await,
            None => Ok(()),
        }
    }

    fn prove(&self, to: NodeId) -> Vec<u8> {
        let proof = self.inner.as_ref().map(|inner| inner.prove(to));
        proof.unwrap_or_default()
    }

    fn verify(&self, own: NodeId, proof: &[u8]) -> bool {
        let inner = self.inner.as_ref();
        inner.is_some_and(|inner| inner.verify(own, proof))
    }
}
