//! Passes backup destinations from one cluster to the next. A cluster that stops completes its
//! backups, and a cluster that was restored records the state that it may continue.

use crate::error::ServerError;
use crate::options::{Seed, ServerOptions};
use sqlrep_backup::databases::{
    Manifest, manifest_stamp, read_cluster_manifest, salvage_cluster_manifest,
};
use sqlrep_backup::{
    BackupError, Level, Provenance, RestoreFile, RestoreRecord, Stamp, Store, Txid,
};
use sqlrep_core::ClusterId;
use sqlrep_env::Env;
use sqlrep_node::Node;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

const ATTEMPTS: u32 = 10;
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// Stops the node. Fails unless each backup is complete or another node continues it.
pub(crate) async fn stop(mut node: Node, options: &ServerOptions) -> Result<(), ServerError> {
    let mut finished = node.finish_backup().await.map_err(Into::into);
    if let (Some(uploads), Some(last)) = (&options.auto_backup, node.last_node()) {
        finished = finished.and(
            Box::pin(uploads.finish(&node, last))
                .await
                .map_err(Into::into),
        );
    }
    Box::pin(node.stop()).await;
    finished.map_err(ServerError::BackupIncomplete)
}

/// Records the cluster as the successor at every backup destination that it was restored from. With
/// `--restore-from`, `source` holds the backup and its owner at the time of the restore. With
/// `--auto-restore`, it is `None`.
///
/// A failure doesn't stop the node, because a drill may have read-only credentials. Without the
/// record, the cluster gets a destination only by a comparison with its newest state.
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
    tracing::error!(
        "the restore wasn't recorded, so this cluster's backups may need --backup-takeover"
    );
}

async fn inherit_upload(cluster: ClusterId, options: &ServerOptions) -> Result<(), BackupError> {
    if let (Some(backup), Some(Seed::AutoRestore(restore))) = (&options.auto_backup, &options.seed)
    {
        backup.record_restore(cluster, restore).await?;
    }
    Ok(())
}

/// The continuous backup that a cluster was restored from.
pub(crate) struct RestoredBackup {
    store: Arc<dyn Store>,
    provenance: Provenance,
    /// The last restored transaction.
    txid: Txid,
    /// The newest file of the manifest of the named databases.
    manifest_stamp: Option<(Txid, Stamp)>,
    manifest: Option<Manifest>,
}

impl RestoredBackup {
    pub(crate) async fn read(
        store: Arc<dyn Store>,
        accepts_loss: bool,
    ) -> Result<Self, BackupError> {
        let provenance = Provenance::read(&store).await?;
        // A manifest that is stored in between only makes the restore count as stale.
        let manifest_stamp = manifest_stamp(&*store).await?;
        let (owner, clock) = (provenance.owner, Env::real().clock);
        let manifest = match accepts_loss {
            true => salvage_cluster_manifest(&*store, owner, clock).await?,
            false => read_cluster_manifest(&*store, owner, clock).await?,
        };
        Ok(Self {
            manifest_stamp,
            manifest,
            store,
            provenance,
            txid: Txid(0),
        })
    }

    pub(crate) fn named_databases(&self) -> Option<(&dyn Store, &Manifest)> {
        Some((&*self.store, self.manifest.as_ref()?))
    }

    fn record(&self) -> RestoreRecord {
        self.provenance
            .restore_of(self.txid)
            .with_manifest(self.manifest_stamp)
    }

    /// Sets the last transaction that was restored.
    pub(crate) fn at(self, txid: Txid) -> Self {
        Self { txid, ..self }
    }

    /// Returns whether `cluster` was restored from the same state, and may continue this backup.
    pub(crate) async fn has_successor(&self, cluster: ClusterId) -> Result<bool, BackupError> {
        let file = RestoreFile::new(self.store.clone(), cluster.0);
        let (record, own) = (file.read().await?, self.record());
        Ok(record.is_some_and(|record| record.check(&own.state, own.checksum).is_ok()))
    }

    async fn grant_destinations(
        &self,
        cluster: ClusterId,
        options: &ServerOptions,
    ) -> Result<(), BackupError> {
        if let Some(backup) = &options.node.backup
            && self.is_same_backup(&backup.store).await?
        {
            let file = RestoreFile::new(backup.store.clone(), cluster.0);
            file.create(&self.record()).await?;
        }
        if let (Some(uploads), Some((txid, stamp))) = (&options.auto_backup, self.provenance.stamp)
            && txid <= self.txid
        {
            uploads.record_continuous_restore(cluster, stamp).await?;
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
