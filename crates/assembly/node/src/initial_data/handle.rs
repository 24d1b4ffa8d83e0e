//! The handle through which the application supplies the initial data.

use super::POLL_INTERVAL;
use super::state::InitialState;
use crate::cluster::{ClusterUsers, SettingsChanges};
use crate::files::Loads;
use async_trait::async_trait;
use sqlrep_backup::Store;
use sqlrep_backup::databases::Manifest;
use sqlrep_core::ClusterId;
use sqlrep_engine::requests::InitialDataGate;
use sqlrep_engine::settings::Phase;
use sqlrep_service::FileError;
use std::sync::Arc;

/// Restores the named databases of a backup while the initial data is pending.
#[async_trait]
pub(crate) trait NamedData: Send + Sync {
    /// Fails with [`FileError::Conflict`] once this node is no longer the loader. A later call
    /// continues the work of an earlier one.
    async fn restore(
        &self,
        root: &dyn Store,
        manifest: &Manifest,
        accepts_loss: bool,
    ) -> Result<(), FileError>;
}

/// A handle to the initial data of a node's cluster.
#[derive(Clone)]
pub struct InitialData {
    pub(crate) state: Arc<InitialState>,
    pub(crate) gate: Arc<InitialDataGate>,
    pub(crate) loads: Arc<Loads>,
    pub(crate) named: Arc<dyn NamedData>,
    pub(crate) settings: Arc<SettingsChanges>,
    pub(crate) users: Arc<ClusterUsers>,
}

impl InitialData {
    /// Sets whether this node's clients wait even if the cluster has no pending initial data.
    pub fn hold_clients(&self, is_held: bool) {
        self.gate.hold(is_held);
    }

    /// Returns whether the node belonged to no cluster at startup.
    #[must_use]
    pub fn is_new_node(&self) -> bool {
        !self.gate.was_member
    }

    /// Waits until the cluster exists and has no pending initial data. Returns the cluster from
    /// whose backup it was restored, if any.
    pub async fn restored_from(&self) -> Option<ClusterId> {
        loop {
            match self.state.local_view().map(|view| view.record()) {
                Some(record) if record.phase == Phase::Loaded => {
                    return record.candidates.first()?.origin.map(ClusterId);
                }
                Some(record) if record.phase != Phase::Pending => return None,
                _ => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
    }
}
