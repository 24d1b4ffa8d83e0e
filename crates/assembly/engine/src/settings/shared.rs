//! The current cluster settings, shared by the node's components. Most can change at run time.

use super::ClusterSettings;
use std::sync::Arc;
use tokio::sync::watch;

/// A handle to the current cluster settings. All clones share one value.
#[derive(Clone)]
pub struct SharedSettings(watch::Sender<Arc<ClusterSettings>>);

impl SharedSettings {
    pub fn new(settings: ClusterSettings) -> Self {
        Self(watch::Sender::new(Arc::new(settings)))
    }

    pub fn get(&self) -> Arc<ClusterSettings> {
        self.0.borrow().clone()
    }

    pub fn set(&self, settings: ClusterSettings) {
        self.0.send_replace(Arc::new(settings));
    }

    pub async fn wait_until(&self, test: impl Fn(&ClusterSettings) -> bool) {
        // This cannot fail, because `self` owns a sender.
        self.0.subscribe().wait_for(|it| test(it)).await.ok();
    }
}
