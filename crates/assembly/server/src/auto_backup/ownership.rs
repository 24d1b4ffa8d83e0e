//! The rules for replacing an existing upload.
//!
//! A marker next to the file names the cluster that owns the file, and a lease shows whether that
//! cluster is running. A restored cluster becomes the owner with its first change, provided that
//! the upload is still the restored one and that its owner isn't running.

use super::attempt::{Compared, UploadError, copy_failed, read_database, within};
use super::content::fingerprint;
use super::overlap::{Overlap, have_same_contents};
use super::{AutoBackup, AutoRestore};
use sqlrep_backup::{
    BackupError, Lease, LeaseFile, Marker, Owner, Rejection, RestoreFile, RestoreRecord, Stamp,
};
use sqlrep_core::{ClusterId, Term};
use sqlrep_env::Env;
use sqlrep_node::{Lineage, Node};
use sqlrep_service::Role;
use std::io::Write;
use std::path::Path;
use std::time::Duration;
use tempfile::NamedTempFile;
use tokio::time::sleep;

/// Interval between checks of the node's role and data.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Delay between attempts to claim an unreachable destination.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// Maximum time for which an unreachable destination delays the start of a new cluster.
const INSPECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Minimum interval between two renewals of the lease.
const RENEW_MIN: Duration = Duration::from_secs(2);

/// The cluster's relation to a destination that it may use.
pub(super) enum Claim {
    Owned(Marker),
    /// The cluster has nothing to add, because it is empty or unchanged since its restore.
    Unneeded,
}

/// Identifies an upload without downloading it.
fn marked_state(marker: Marker) -> String {
    format!("{:016x} {}", marker.cluster, marker.index)
}

fn owner_of(marker: Option<Marker>) -> Owner {
    marker.map_or(Owner::Unknown, |marker| Owner::Cluster(marker.cluster))
}

impl AutoBackup {
    /// Returns the location and the owner of the upload that this cluster would replace.
    pub(crate) async fn find_upload(&self) -> Result<Option<(String, Owner)>, BackupError> {
        // Earlier releases uploaded an empty database as a file of zero bytes.
        if self.timestamp || self.destination.size().await?.unwrap_or(0) == 0 {
            return Ok(None);
        }
        let owner = owner_of(self.destination.marker().await?);
        Ok(Some((self.destination.location()?, owner)))
    }

    /// Records that `cluster` has loaded the file that `restore` downloaded.
    pub(crate) async fn record_restore(
        &self,
        cluster: ClusterId,
        restore: &AutoRestore,
    ) -> Result<(), BackupError> {
        let fetched = restore.fetched.lock().clone();
        match fetched {
            Some(state) if self.replaces(restore)? => {
                self.restore_file(cluster)?
                    .create(&RestoreRecord::new(state, None))
                    .await
            }
            _ => Ok(()),
        }
    }

    /// Records that `cluster` was restored from a continuous backup, if that includes the upload.
    pub(crate) async fn record_continuous_restore(
        &self,
        cluster: ClusterId,
        stamp: Stamp,
    ) -> Result<(), BackupError> {
        match self.destination.marker().await? {
            Some(marker) if marker.cluster == stamp.cluster && marker.index <= stamp.index => {
                let record = RestoreRecord::new(marked_state(marker), Some(stamp.checksum));
                self.restore_file(cluster)?.create(&record).await
            }
            _ => Ok(()),
        }
    }

    /// Compares the cluster's initial data in the file `loaded` with another owner's upload, unless
    /// a restore is recorded already. It must be called before clients can write.
    pub(crate) async fn compare_initial_data(
        &self,
        node: &Node,
        loaded: &Path,
    ) -> Result<(), UploadError> {
        // A pipe can't be read again.
        if self.timestamp || !loaded.is_file() {
            return Ok(());
        }
        let status = node.status();
        let file = self.restore_file(status.cluster)?;
        let is_undecided = async {
            let marker = self.destination.marker().await?;
            Ok(owner_of(marker) != Owner::Cluster(status.cluster.0)
                && !self.takeover.contains(&owner_of(marker))
                && file.read().await?.is_none()
                && self.destination.size().await?.is_some())
        };
        if !within(INSPECT_TIMEOUT, is_undecided).await? {
            return Ok(());
        }
        let upload = self.destination.fetch().await?;
        let state = fingerprint(upload.path()).await.map_err(copy_failed)?;
        record_if_equal(&file, (upload, &state), loaded, status.sqlite.checksum).await?;
        Ok(())
    }

    /// Compares the cluster with the upload as soon as it has data, before later writes hide where
    /// the data came from. Claims the destination at the first change, when the owner must be gone.
    pub(super) async fn claim_early(&self, node: &Node) {
        let mut unchanged = None;
        loop {
            let status = node.status();
            let is_due = match unchanged {
                None => status.sqlite.pages > 0 || !self.takeover.is_empty(),
                Some((checksum, pages)) => {
                    checksum != status.sqlite.checksum
                        && (pages == 0 || status.role == Role::Leader)
                }
            };
            if !is_due || status.cluster == ClusterId(0) {
                sleep(POLL_INTERVAL).await;
                continue;
            }
            match self.claim(node).await {
                Ok(Claim::Unneeded) => {
                    unchanged = Some((status.sqlite.checksum, status.sqlite.pages))
                }
                // If another cluster owns the destination, the leader logs that at every interval.
                Ok(Claim::Owned(_)) | Err(UploadError::Foreign { .. }) => return,
                Err(error) => {
                    tracing::warn!(%error, "failed to check the --auto-backup destination; retrying");
                    sleep(RETRY_DELAY).await;
                }
            }
        }
    }

    /// Renews the lease while this node is the leader of the owner. Never returns.
    pub(super) async fn keep_lease(&self, node: &Node) {
        let mut was_failing = false;
        loop {
            while node.admin().role() != Role::Leader || node.status().cluster == ClusterId(0) {
                sleep(POLL_INTERVAL).await;
            }
            let status = node.status();
            let renew = async {
                if owner_of(self.destination.marker().await?) != Owner::Cluster(status.cluster.0) {
                    return Ok(());
                }
                let mut lease = self
                    .lease_file(status.cluster, status.term)?
                    .overwrite()
                    .await?;
                loop {
                    sleep(self.renew_interval()).await;
                    // A leader without a majority can't upload, but its cluster may recover.
                    if node.admin().role() != Role::Leader || node.status().term != status.term {
                        return Ok::<_, BackupError>(());
                    }
                    lease.renew().await?;
                }
            };
            let renewed = renew.await;
            if let (Err(error), false) = (&renewed, was_failing) {
                tracing::warn!(%error, "failed to renew the --auto-backup lease; retrying");
            }
            was_failing = renewed.is_err();
            sleep(self.renew_interval()).await;
        }
    }

    /// Makes this cluster the owner of the destination if it needs to be and is entitled to it.
    pub(super) async fn claim(&self, node: &Node) -> Result<Claim, UploadError> {
        let mut compared = self.compared.lock().await;
        let status = node.status();
        let (cluster, has_data) = (status.cluster, status.sqlite.pages > 0);
        let marker = self.destination.marker().await?;
        if let Some(marker) = marker.filter(|marker| marker.cluster == cluster.0) {
            return Ok(Claim::Owned(marker));
        }
        let owner = owner_of(marker);
        let is_survivor =
            marker.is_some_and(|marker| Lineage(cluster).is_survivor_of(ClusterId(marker.cluster)));
        if is_survivor || self.takeover.contains(&owner) {
            return self.take_ownership(node).await;
        }
        let bytes = self.destination.size().await?;
        let current = Compared {
            checksum: status.sqlite.checksum,
            marker,
            bytes,
        };
        // Earlier releases uploaded an empty database as a file of zero bytes.
        match (bytes.is_none_or(|bytes| bytes == 0), has_data) {
            (true, false) => Ok(Claim::Unneeded),
            (true, true) => {
                // The owner may be running, and not have reached its first interval.
                if marker.is_some() {
                    self.lease_file(cluster, status.term)?.take().await?;
                    self.check_unchanged(cluster, current).await?;
                }
                self.take_ownership(node).await
            }
            (false, false) => Err(self.rejection(owner, Rejection::Empty)),
            (false, true) if *compared == Some(current) => Ok(Claim::Unneeded),
            (false, true) => {
                let claim = Box::pin(self.succeed(node, current)).await?;
                *compared = matches!(claim, Claim::Unneeded).then_some(current);
                Ok(claim)
            }
        }
    }

    /// Claims the existing upload of another owner.
    async fn succeed(&self, node: &Node, current: Compared) -> Result<Claim, UploadError> {
        let (status, owner) = (node.status(), owner_of(current.marker));
        let copy = copy_database(node).await?;
        // If the cluster was upgraded from a release without markers, it wrote the unmarked upload
        // itself, no matter how much its data has changed since.
        if owner == Owner::Unknown && Lineage(status.cluster).is_legacy() {
            let overlap = measure(self.destination.fetch().await?, copy).await?;
            return match overlap.is_none_or(|rows| rows.is_complete() || rows.shares_a_table()) {
                true => self.take_ownership(node).await,
                false => Err(self.rejection(owner, Rejection::Unrelated)),
            };
        }
        let lease = self.lease_file(status.cluster, status.term)?;
        let rival = lease.rival().await?;
        let upload = self.destination.fetch().await?;
        let state = fingerprint(upload.path()).await.map_err(copy_failed)?;
        let mut restore = RestoreRecord::new(state, None);
        let file = self.restore_file(status.cluster)?;
        if fingerprint(copy.path()).await.map_err(copy_failed)? == restore.state {
            // An existing record may describe a fork, which this node may not have applied yet.
            let is_current = status.role == Role::Leader && node.confirm_leadership().await.is_ok();
            match is_current && node.status().sqlite.checksum == current.checksum {
                true => file.write(&restore).await?,
                false => file.create(&restore).await?,
            }
            return Ok(Claim::Unneeded);
        }
        let Some(record) = file.read().await? else {
            let upload = (upload, &*restore.state);
            return match record_if_equal(&file, upload, copy.path(), current.checksum).await? {
                true => Ok(Claim::Unneeded),
                false => Err(self.rejection(owner, Rejection::Unrelated)),
            };
        };
        let marked = current.marker.map(marked_state);
        let state = marked.as_ref().filter(|marked| **marked == record.state);
        let checked = record.check(state.unwrap_or(&restore.state), None);
        checked.map_err(|reason| self.rejection(owner, reason))?;
        if record.checksum == Some(current.checksum) {
            return Ok(Claim::Unneeded);
        }
        if lease.outlast(rival).await?.is_none() {
            restore.is_fork = true;
            file.write(&restore).await?;
            return Err(self.rejection(owner, Rejection::Forked));
        }
        self.check_unchanged(status.cluster, current).await?;
        let claim = self.take_ownership(node).await?;
        file.remove().await;
        Ok(claim)
    }

    /// Fails if another cluster has uploaded since `before`.
    async fn check_unchanged(
        &self,
        cluster: ClusterId,
        before: Compared,
    ) -> Result<(), UploadError> {
        let now = (
            self.destination.marker().await?,
            self.destination.size().await?,
        );
        if now == (before.marker, before.bytes) || owner_of(now.0) == Owner::Cluster(cluster.0) {
            return Ok(());
        }
        Err(self.rejection(owner_of(now.0), Rejection::Stale))
    }

    /// Records the node's cluster as the owner in the marker.
    async fn take_ownership(&self, node: &Node) -> Result<Claim, UploadError> {
        self.destination.check_key().await?;
        let status = node.status();
        // The lease only informs successors, so the owner's uploads don't depend on it.
        if let Err(error) = self
            .lease_file(status.cluster, status.term)?
            .overwrite()
            .await
        {
            tracing::warn!(%error, "failed to write the --auto-backup lease");
        }
        let marker = Marker {
            cluster: status.cluster.0,
            index: 0,
        };
        self.destination.set_marker(marker).await?;
        Ok(Claim::Owned(marker))
    }

    /// A short upload interval shortens the lease, so that a crash delays few uploads.
    fn renew_interval(&self) -> Duration {
        self.interval.clamp(RENEW_MIN, Lease::RENEW)
    }

    pub(super) fn lease_file(
        &self,
        cluster: ClusterId,
        term: Term,
    ) -> Result<LeaseFile, BackupError> {
        let (store, prefix) = self.destination.metadata()?;
        let file = LeaseFile::of_cluster(store, Env::real().clock, cluster.0, term.0);
        Ok(file.with_prefix(&prefix, 3 * self.renew_interval()))
    }

    fn restore_file(&self, cluster: ClusterId) -> Result<RestoreFile, BackupError> {
        let (store, prefix) = self.destination.metadata()?;
        Ok(RestoreFile::with_prefix(store, &prefix, cluster.0))
    }

    fn rejection(&self, owner: Owner, reason: Rejection) -> UploadError {
        match self.destination.location() {
            Ok(location) => UploadError::Foreign {
                location,
                owner,
                reason,
            },
            Err(error) => error.into(),
        }
    }
}

impl AutoRestore {
    /// Returns whether `cluster` was restored from the last download too, and may replace it.
    pub(crate) async fn has_successor(&self, cluster: ClusterId) -> Result<bool, BackupError> {
        let (store, prefix) = self.source.metadata()?;
        let file = RestoreFile::with_prefix(store, &prefix, cluster.0);
        let record = file.read().await?;
        let fetched = self.fetched.lock();
        let both = record.zip(fetched.as_deref());
        Ok(both.is_some_and(|(record, state)| record.check(state, None).is_ok()))
    }
}

async fn copy_database(node: &Node) -> Result<NamedTempFile, UploadError> {
    let mut backup = read_database(node, false, false).await?;
    let mut copy =
        sqlrep_backup::create_temp_file(&std::env::temp_dir(), "copy").map_err(copy_failed)?;
    while let Some(chunk) = backup.pieces.next().await.map_err(copy_failed)? {
        // This future shares its thread with the server's other background work, which must not
        // wait for the disk.
        let write = tokio::task::spawn_blocking(move || copy.write_all(&chunk).map(|()| copy));
        copy = write.await.map_err(copy_failed)?.map_err(copy_failed)?;
    }
    Ok(copy)
}

/// Compares the rows of both databases. Returns `None` if the upload can't be read.
async fn measure(
    upload: NamedTempFile,
    copy: NamedTempFile,
) -> Result<Option<Overlap>, UploadError> {
    let measure = tokio::task::spawn_blocking(move || Overlap::measure(upload.path(), copy.path()));
    let measured = measure.await.map_err(copy_failed)?.inspect_err(|error| {
        tracing::warn!(%error, "failed to compare the existing upload with the database");
    });
    Ok(measured.ok())
}

/// Records a restore if `database` has exactly the contents of the upload, whose fingerprint is
/// `state`. More rows prove nothing, because an outdated copy has them too after a deletion.
async fn record_if_equal(
    file: &RestoreFile,
    (upload, state): (NamedTempFile, &str),
    database: &Path,
    checksum: u64,
) -> Result<bool, UploadError> {
    let path = database.to_owned();
    let compare = move || {
        have_same_contents(upload.path(), &path).unwrap_or_else(|error| {
            // Initial data may be a SQL script.
            tracing::info!(%error, "failed to compare the existing upload with the database");
            false
        })
    };
    let is_equal = fingerprint(database).await.map_err(copy_failed)? == state
        || tokio::task::spawn_blocking(compare)
            .await
            .map_err(copy_failed)?;
    if is_equal {
        file.create(&RestoreRecord::new(state.to_owned(), Some(checksum)))
            .await?;
    }
    Ok(is_equal)
}
