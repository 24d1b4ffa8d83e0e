//! Restores the settings and the users of a backup, while the initial data is pending.

use super::handle::InitialData;
use crate::WRITE_WAIT_MAX;
use crate::files::failed;
use sqlrep_backup::configuration::Configuration;
use sqlrep_core::UserChange;
use sqlrep_engine::settings::{BACKUP_RETENTION, ClusterSettings, DATABASES};
use sqlrep_service::FileError;
use sqlrep_service::users::UserStore;

/// Number of users in one log entry.
const BATCH_USERS: usize = 250;

impl InitialData {
    /// Returns the current settings. Fails once this node is no longer the loader, because clients
    /// may then have changed them.
    async fn settings_of_loader(&self) -> Result<ClusterSettings, FileError> {
        let view = self.state.current_view().await.ok_or(FileError::NoLeader)?;
        let is_loader = view.record().is_pending_on(self.state.peers.node);
        is_loader
            .then_some(view.settings)
            .ok_or(FileError::Conflict)
    }

    /// A later call continues the work of an earlier one.
    pub(super) async fn restore_configuration(
        &self,
        saved: &Configuration,
    ) -> Result<(), FileError> {
        let current = self.settings_of_loader().await?;
        let (known, mut values) = (current.describe(), saved.settings.clone());
        // The list of databases has that setting.
        values.retain(|name, value| name != DATABASES && known.get(name) != Some(value));
        // A restore never shortens the retention.
        values.retain(|name, value| {
            name != BACKUP_RETENTION || value.parse().ok() > current.backup_retention
        });
        let rejected = |why: String| {
            FileError::Input(format!(
                "failed to restore the settings: {why}; --restore-data-only omits the settings and users"
            ))
        };
        let wanted = current
            .with(&values)
            .map_err(|error| rejected(error.to_string()))?;
        if let Some(fixed) = wanted.differences(&current).iter().find(|it| it.is_fixed()) {
            let (name, saved) = (&fixed.name, &fixed.asked);
            return Err(rejected(format!(
                "all nodes need empty data directories and --setting {name}={saved}"
            )));
        }
        if !values.is_empty() {
            self.settings
                .change(&values, WRITE_WAIT_MAX)
                .await
                .map_err(failed)?;
        }
        let existing = self.users.read(WRITE_WAIT_MAX).await.map_err(failed)?;
        let mut changes = Vec::from_iter(saved.users.iter().map(|(name, record)| UserChange {
            name: name.clone(),
            from: existing.get(name).cloned(),
            to: Some(record.clone()),
        }));
        changes.retain(|change| change.from != change.to);
        for batch in changes.chunks(BATCH_USERS) {
            self.settings_of_loader().await?;
            self.users
                .commit(batch.to_vec(), WRITE_WAIT_MAX)
                .await
                .map_err(failed)?;
        }
        tracing::info!(changed = ?values, users = saved.users.len(), "restored the configuration");
        Ok(())
    }
}
