//! Acquires the destination's lease. A restored cluster does so only once it has changes of its
//! own, and only if the owner isn't running then, so that a restore drill is harmless.

use super::POLL_INTERVAL;
use super::authority::Authority;
use super::history::History;
use super::manager::BackupManager;
use sqlrep_backup::configuration::ConfigurationFiles;
use sqlrep_backup::{
    BackupError, Goal, Grant, Lease, LeaseFile, Owner, Plan, Provenance, Rejection, StoredFile,
    list_uploads,
};
use sqlrep_core::{ClusterId, Term};
use sqlrep_engine::settings::{BACKUP_RETENTION, Retention};
use sqlrep_env::Retry;
use std::time::Duration;
use tokio::time::sleep;

/// Interval at which an unchanged successor inspects the destination.
const INSPECT_INTERVAL: Duration = Duration::from_secs(15);

impl BackupManager {
    pub(super) fn lease_file(&self, cluster: ClusterId, term: Term) -> LeaseFile {
        let (store, clock) = (self.backup.store.clone(), self.env.clock.clone());
        LeaseFile::of_cluster(store, clock, cluster.0, term.0)
    }

    pub(super) async fn acquire(
        &self,
        cluster: ClusterId,
        term: Term,
    ) -> Result<Lease, BackupError> {
        let (lease, mut seen) = (self.lease_file(cluster, term), None);
        loop {
            // Authorize first, because even taking the lease writes to the destination.
            let provenance = Provenance::read(&self.backup.store).await?;
            let authority = self.authorize(cluster, &provenance).await?;
            if let Some(predecessor) = authority.predecessor() {
                Box::pin(self.inherit_retention(predecessor)).await?;
            }
            let Authority::Restore(owner, mut restore) = authority else {
                return lease.take().await;
            };
            let checksum = self.checksum();
            let rival = lease.rival().await?;
            self.shared.set_contested(rival.is_some());
            if let Some(rival) = &rival {
                self.shared.change(|status| status.index = None);
                self.shared.report_failure(&lease.conflict_error(rival));
            }
            if restore.checksum != Some(checksum) || self.settings.get().is_reconfigured() {
                if let Some(lease) = lease.outlast(rival).await? {
                    self.shared.set_contested(false);
                    return Ok(lease);
                }
                restore.is_fork = true;
                self.restore_file(cluster).write(&restore).await?;
                return Err(self.reject(owner, Rejection::Forked));
            }
            match Plan::find(&self.backup.store, Goal::Newest).await {
                Ok(_) => {}
                Err(error) if error.retry() == Retry::Safe => return Err(error),
                // Files were lost, and this cluster has the data to repair the backup.
                Err(_) => return lease.take().await,
            }
            let grant = Grant {
                successor: cluster.0,
                predecessor: owner,
            };
            tokio::select! {
                biased;
                () = self.stand_by(checksum, rival.is_none()) => {}
                changed = self.watch_destination(&lease, rival.is_some(), grant, &mut seen) => {
                    changed?;
                }
            }
        }
    }

    /// Keeps the history of the destination's previous owner for as long as that owner would have.
    async fn inherit_retention(&self, predecessor: Owner) -> Result<(), BackupError> {
        let (Owner::Cluster(cluster), false) = (predecessor, self.settings.get().is_reconfigured())
        else {
            // The operator may have shortened the retention since the restore.
            return Ok(());
        };
        let Some(files) = ConfigurationFiles::of(&*self.backup.store, cluster) else {
            return Ok(());
        };
        let saved = match files.read(&self.env.clock).await {
            Ok(saved) => saved.and_then(|mut saved| saved.settings.remove(BACKUP_RETENTION)),
            Err(error) if error.retry() == Retry::Safe => return Err(error),
            Err(error) => {
                tracing::warn!(%error, "failed to read the retention of the backup's previous owner");
                None
            }
        };
        let inherited = saved.and_then(|text| text.parse::<Retention>().ok());
        if inherited <= self.settings.get().backup_retention {
            return Ok(());
        }
        let lengthened = self.retention.lengthen(None, inherited).await;
        lengthened.map_err(|why| BackupError::Unknown {
            what: format!("failed to adopt the retention of the backup's previous owner: {why}"),
        })
    }

    /// Waits until the destination has to be inspected again, which takes many more requests than
    /// this. `seen` is a listing from before the latest inspection.
    async fn watch_destination(
        &self,
        lease: &LeaseFile,
        had_rival: bool,
        grant: Grant,
        seen: &mut Option<Vec<StoredFile>>,
    ) -> Result<(), BackupError> {
        let store = &*self.backup.store;
        loop {
            sleep(INSPECT_INTERVAL).await;
            let uploads = Some(list_uploads(store).await?);
            if std::mem::replace(seen, uploads) != *seen
                || lease.rival().await?.is_some() != had_rival
                || grant.is_stored(store).await?
            {
                return Ok(());
            }
        }
    }

    /// Waits until the databases no longer have `checksum`, which is that of the backup, or until
    /// the settings or users change.
    async fn stand_by(&self, checksum: u64, is_backed_up: bool) {
        let mut applied = self.member.applied();
        loop {
            let index = applied.borrow_and_update().map(|last| last.index);
            if self.checksum() != checksum || self.settings.get().is_reconfigured() {
                return;
            }
            if is_backed_up {
                self.shared
                    .change(|status| (status.index, status.failing) = (index, None));
            }
            self.shared.end_attempt();
            tokio::select! {
                biased;
                Ok(()) = applied.changed() => {}
                () = self.shared.wait_for_shutdown_request() => return,
            }
        }
    }

    /// Sleeps for `backoff`, but only until a shutdown or the load of an empty cluster. Returns
    /// whether the cluster was loaded, which may entitle it to the destination.
    pub(super) async fn back_off(&self, backoff: Duration, was_empty: bool) -> bool {
        let loaded = async {
            while self.is_empty() {
                sleep(POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            () = loaded, if was_empty => true,
            () = self.shared.wait_for_shutdown_request() => false,
            () = sleep(backoff) => false,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.tracker.newest().pages() == 0
    }
}
