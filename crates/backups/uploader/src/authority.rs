//! Decides whether this node may write to the destination: its cluster must own the destination or
//! be entitled to succeed the owner, and a majority must confirm that this node is the leader.

use super::BACKOFF_MAX;
use super::history::History;
use super::manager::BackupManager;
use sqlrep_backup::databases::manifest_stamp;
use sqlrep_backup::{
    BackupError, Grant, Owner, Provenance, Rejection, RestoreFile, RestoreRecord, Store, list_files,
};
use sqlrep_core::{ClusterId, ReadBound, ReadLevel, Role, Term};
use sqlrep_engine::machine::Member;
use sqlrep_host::duties::Lineage;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// Timeout for a confirmation by a majority.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(10);

/// A leader that has had no contact with a majority for this long stops renewing the lease. The
/// lease would otherwise lock out a cluster recovered from a surviving node.
const QUORUM_AGE_MAX: Duration = Duration::from_secs(20);

/// Confirms with a majority that this node is the leader, and returns its term. On success the node
/// has applied every entry that was committed before the call.
pub async fn confirm_leadership(member: &Member, level: ReadLevel) -> Result<Term, BackupError> {
    confirm(member, level, None).await
}

/// Fails if this node hasn't been in contact with a majority recently. Sends no message.
pub(super) async fn check_quorum(member: &Member) -> Result<Term, BackupError> {
    confirm(member, ReadLevel::None, Some(QUORUM_AGE_MAX)).await
}

async fn confirm(
    member: &Member,
    level: ReadLevel,
    freshness: Option<Duration>,
) -> Result<Term, BackupError> {
    let failure = |cause: &dyn std::fmt::Display| BackupError::Unknown {
        what: format!("failed to confirm leadership with a majority: {cause}"),
    };
    let bound = ReadBound {
        freshness,
        wait_max: Some(CONFIRM_TIMEOUT),
        ..ReadBound::default()
    };
    let term = member.status().term;
    let permit = Box::pin(member.permit(level, bound)).await;
    permit.map_err(|error| failure(&error))?;
    // Followers are also granted permits, so check the role separately.
    let status = member.status();
    if status.role != Role::Leader || status.term != term {
        return Err(failure(&"this node is no longer the leader"));
    }
    Ok(term)
}

/// Waits until this node knows the id of its cluster.
pub(super) async fn cluster_id(member: &Member) -> ClusterId {
    let mut applied = member.applied();
    while member.cluster() == ClusterId(0) {
        if applied.changed().await.is_err() {
            // The node is shutting down.
            std::future::pending::<()>().await;
        }
    }
    member.cluster()
}

/// Stores the operator's takeover permission at the destination, so that any leader can find it.
pub(super) async fn publish_takeover(member: Member, store: Arc<dyn Store>, owners: Vec<Owner>) {
    let successor = cluster_id(&member).await.0;
    let publish = async || match Provenance::read(&store).await?.owner {
        Some(predecessor)
            if owners.contains(&predecessor) && predecessor != Owner::Cluster(successor) =>
        {
            let grant = Grant {
                successor,
                predecessor,
            };
            grant.store(&*store).await
        }
        _ => Ok(()),
    };
    while let Err(error) = publish().await {
        tracing::warn!(%error, "failed to record --backup-takeover at the destination; retrying");
        sleep(BACKOFF_MAX).await;
    }
}

/// The reason why a cluster may write to a destination.
pub(super) enum Authority {
    /// The destination is empty or belongs to the cluster.
    Owner,
    /// The operator has allowed the cluster to replace the owner.
    Takeover(Owner),
    /// The cluster was recovered from one of the owner's nodes.
    Survivor(Owner),
    /// The cluster was restored from the owner's newest state.
    Restore(Owner, RestoreRecord),
}

impl Authority {
    pub(super) fn predecessor(&self) -> Option<Owner> {
        match self {
            Self::Owner => None,
            Self::Takeover(owner) | Self::Survivor(owner) | Self::Restore(owner, _) => Some(*owner),
        }
    }
}

impl BackupManager {
    /// Checks that `cluster` may write to a destination with this provenance.
    pub(super) async fn authorize(
        &self,
        cluster: ClusterId,
        provenance: &Provenance,
    ) -> Result<Authority, BackupError> {
        let predecessor = match provenance.owner {
            None => return Ok(Authority::Owner),
            Some(Owner::Cluster(id)) if id == cluster.0 => return Ok(Authority::Owner),
            // The files that identified this cluster have been deleted or damaged.
            Some(Owner::Unknown) if self.shared.has_owned() => return Ok(Authority::Owner),
            Some(owner) => owner,
        };
        let grant = Grant {
            successor: cluster.0,
            predecessor,
        };
        let store = &*self.backup.store;
        let is_survivor = matches!(predecessor, Owner::Cluster(id)
            if Lineage(cluster).is_survivor_of(ClusterId(id)));
        if is_survivor {
            return Ok(Authority::Survivor(predecessor));
        }
        if self.takeover.contains(&predecessor) || grant.is_stored(store).await? {
            return Ok(Authority::Takeover(predecessor));
        }
        if self.is_empty() {
            return Err(self.reject(predecessor, Rejection::Empty));
        }
        let newest = list_files(store)
            .await?
            .iter()
            .map(|file| file.id.max)
            .max();
        let newest = provenance.restore_of(newest.unwrap_or_default());
        let newest = newest.with_manifest(manifest_stamp(store).await?);
        let file = self.restore_file(cluster);
        let recorded = file.read().await?.ok_or(Rejection::Unrelated);
        let reason = match recorded.and_then(|record| record.check(&newest.state, newest.checksum))
        {
            Ok(()) => return Ok(Authority::Restore(predecessor, newest)),
            Err(reason) => reason,
        };
        // The backup's newest state was restored to a file and loaded into this cluster. This fact
        // is known only in memory, so store it. A fork must have discarded its own changes.
        let is_loaded = newest.checksum.is_some_and(|checksum| match reason {
            Rejection::Forked => {
                self.checksum() == checksum && !self.settings.get().is_reconfigured()
            }
            _ => self.tracker.had_checksum(checksum),
        });
        if !is_loaded {
            return Err(self.reject(predecessor, reason));
        }
        file.write(&newest).await?;
        Ok(Authority::Restore(predecessor, newest))
    }

    /// Returns the checksum of the newest applied state of all live databases.
    pub(super) fn checksum(&self) -> u64 {
        let catalog = self.member.catalog().borrow().clone();
        self.tracker.newest().checksum() ^ self.named_tracker.digest(&catalog)
    }

    pub(super) fn restore_file(&self, cluster: ClusterId) -> RestoreFile {
        RestoreFile::new(self.backup.store.clone(), cluster.0)
    }

    /// Withdraws the backed-up index, and returns the error for a destination of another owner.
    pub(super) fn reject(&self, owner: Owner, reason: Rejection) -> BackupError {
        self.shared.change(|status| status.index = None);
        BackupError::Taken {
            place: self.backup.store.name(),
            what: format!(
                "refusing to overwrite the backup of {}, because {reason}. Start a new cluster \
                 with --restore-from, choose another destination, or replace the backup with \
                 --backup-takeover={owner}",
                owner.describe()
            ),
        }
    }
}
