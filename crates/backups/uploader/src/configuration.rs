//! Keeps the cluster's settings and users in the backup.
//!
//! Each term stores them anew, so that its file outranks a late upload of a former leader.

use super::authority::confirm_leadership;
use super::manager::BackupManager;
use sqlrep_backup::configuration::{Configuration, ConfigurationFiles};
use sqlrep_backup::salvage::is_loss;
use sqlrep_backup::{BackupError, rotation};
use sqlrep_core::ReadLevel;
use sqlrep_engine::settings::ClusterSettings;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Interval at which the file is read back. A lifecycle rule may have deleted it.
const CHECK_INTERVAL: Duration = Duration::from_secs(3600);

struct Stored {
    index: u64,
    settings: Arc<ClusterSettings>,
    users: u64,
    /// The target of a rotation.
    key: Option<String>,
    checked: Instant,
}

/// The leader's uploads of the configuration.
pub(super) struct ConfigurationUploads {
    files: Option<ConfigurationFiles>,
    /// The files that the next upload replaces.
    outdated: Vec<u64>,
    stored: Option<Stored>,
}

impl ConfigurationUploads {
    /// The caller must confirm its leadership afterwards, which shows that no file is newer.
    pub(super) async fn open(manager: &BackupManager) -> Result<Self, BackupError> {
        let files = manager.configuration_files();
        let outdated = match &files {
            Some(files) => files.list().await?,
            None => Vec::new(),
        };
        Ok(Self {
            files,
            outdated,
            stored: None,
        })
    }

    /// Stores the configuration if it or the key has changed, or if it was lost. A backup begins
    /// with the first data.
    pub(super) async fn update(&mut self, manager: &BackupManager) -> Result<(), BackupError> {
        let Some(files) = self
            .files
            .as_ref()
            .filter(|_| !manager.is_empty() && manager.is_trusted())
        else {
            return Ok(());
        };
        let key = rotation::target(&*manager.backup.store);
        let stored_key = self.stored.as_ref().and_then(|old| old.key.as_ref());
        let has_new_key = key.as_ref() != stored_key;
        if has_new_key {
            // A barrier entry provides an unused name for the file.
            Box::pin(confirm_leadership(&manager.member, ReadLevel::Strong)).await?;
        }
        let new = Stored {
            key,
            index: manager.applied_index(),
            settings: manager.settings.get(),
            users: manager.member.catalog().borrow().users().digest(),
            checked: Instant::now(),
        };
        // A change is visible just before its index, and then waits for the next call.
        if let Some(old) = &mut self.stored
            && (old.index == new.index
                || (!has_new_key && old.users == new.users && old.settings == new.settings))
        {
            if old.checked.elapsed() < CHECK_INTERVAL {
                return Ok(());
            }
            old.checked = new.checked;
            if Box::pin(manager.read_configuration(files)).await?.is_some() {
                return Ok(());
            }
            tracing::warn!("the backup has lost the settings and users; storing them again");
            files.delete(old.index).await?;
        }
        Box::pin(files.put(new.index, &manager.configuration(), manager.now_ms())).await?;
        for index in std::mem::replace(&mut self.outdated, vec![new.index]) {
            if index > new.index {
                // The data directories were set back to an earlier state.
                files.delete(index).await?;
            } else if index < new.index
                && manager.levels().delete
                && let Err(error) = files.delete(index).await
            {
                tracing::warn!(%error, "failed to delete earlier settings and users from the backup");
            }
        }
        self.stored = Some(new);
        Ok(())
    }
}

impl BackupManager {
    fn configuration_files(&self) -> Option<ConfigurationFiles> {
        ConfigurationFiles::of(&*self.backup.store, self.member.cluster().0)
    }

    fn configuration(&self) -> Configuration {
        let users = self.member.catalog().borrow().users().clone();
        Configuration {
            settings: self.settings.get().describe(),
            users: users
                .all()
                .map(|(name, record)| (name.clone(), record.clone()))
                .collect(),
        }
        .without_unset_retention()
    }

    /// Returns `None` if the newest file is missing or damaged.
    async fn read_configuration(
        &self,
        files: &ConfigurationFiles,
    ) -> Result<Option<Configuration>, BackupError> {
        match files.read(&self.env.clock).await {
            Err(error) if is_loss(&error) => Ok(None),
            result => result,
        }
    }

    /// Stores the last change after Raft has stopped. Without a majority, nothing is deleted.
    pub(super) async fn finish_configuration(&self) -> Result<(), BackupError> {
        let Some(files) = self.configuration_files().filter(|_| self.is_trusted()) else {
            return Ok(());
        };
        let (index, own) = (self.applied_index(), self.configuration());
        if files.list().await?.pop() >= Some(index)
            || self.read_configuration(&files).await?.as_ref() == Some(&own)
        {
            return Ok(());
        }
        files.put(index, &own, self.now_ms()).await
    }
}
