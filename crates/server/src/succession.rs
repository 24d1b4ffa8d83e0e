//! Allows a cluster that has just been restored from a backup to write its own backups to the same
//! destination.

use crate::auto_backup::AutoBackup;
use crate::options::{Seed, ServerOptions};
use sqlrep_backup::{BackupError, Grant, Level, Owner, Provenance, Store};
use sqlrep_core::ClusterId;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

const ATTEMPTS: u32 = 10;
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// Records the cluster as the successor at every backup destination that it was restored from. With
/// `--restore-from`, `source` holds the backup and its owner at the time of the restore. With
/// `--auto-restore`, it is `None`.
pub(crate) async fn record(
    cluster: ClusterId,
    options: &ServerOptions,
    source: Option<&RestoredBackup>,
) {
    for attempt in 1..=ATTEMPTS {
        let recorded = match source {
            Some(source) => source.grant_destinations(cluster, options).await,
            None => inherit_upload(cluster, options).await,
        };
        let Err(error) = recorded else { return };
        tracing::warn!(%error, attempt, "failed to record the restore at the backup destination");
        sleep(RETRY_DELAY).await;
    }
}

async fn inherit_upload(cluster: ClusterId, options: &ServerOptions) -> Result<(), BackupError> {
    if let (Some(backup), Some(Seed::AutoRestore(restore))) = (&options.auto_backup, &options.seed)
        && backup.replaces(restore)?
    {
        backup.take_ownership(cluster).await?;
    }
    Ok(())
}

/// The continuous backup that a cluster was restored from.
pub(crate) struct RestoredBackup {
    store: Arc<dyn Store>,
    provenance: Provenance,
}

impl RestoredBackup {
    pub(crate) async fn read(store: Arc<dyn Store>) -> Result<Self, BackupError> {
        let provenance = Provenance::read(&store).await?;
        Ok(Self { store, provenance })
    }

    async fn grant_destinations(
        &self,
        cluster: ClusterId,
        options: &ServerOptions,
    ) -> Result<(), BackupError> {
        let Some(predecessor) = self.provenance.owner else {
            return Ok(());
        };
        if let Some(backup) = &options.node.backup
            && self.is_same_backup(&backup.store).await?
        {
            let grant = Grant {
                successor: cluster.0,
                predecessor,
            };
            grant.store(&*backup.store).await?;
        }
        if let Some(uploads) = &options.auto_backup {
            inherit_if_owned(uploads, predecessor, cluster).await?;
        }
        Ok(())
    }

    /// Returns whether `other` is the same backup. Comparing names is not enough, because one
    /// destination can have several names, for example through a symbolic link.
    async fn is_same_backup(&self, other: &Arc<dyn Store>) -> Result<bool, BackupError> {
        if self.store.name() == other.name() {
            return Ok(true);
        }
        let newest_snapshot = async |store: &dyn Store| {
            let files = store.list(Level::SNAPSHOTS).await?;
            Ok::<_, BackupError>(files.last().copied())
        };
        let newest = newest_snapshot(&*self.store).await?;
        Ok(newest.is_some() && newest == newest_snapshot(&**other).await?)
    }
}

/// Takes over the predecessor's full backups too. This loses nothing, because they are no newer
/// than the continuous backup that was restored.
async fn inherit_if_owned(
    uploads: &AutoBackup,
    predecessor: Owner,
    cluster: ClusterId,
) -> Result<(), BackupError> {
    if uploads.owner().await? == Some(predecessor) {
        uploads.take_ownership(cluster).await?;
    }
    Ok(())
}
