//! Decides whether this node may write to the destination: its cluster must own the destination or
//! be entitled to succeed the owner, and a majority must confirm that this node is the leader.

use super::lineage::Lineage;
use super::{BACKOFF_MAX, BackupManager};
use crate::machine::Member;
use sqlrep_backup::{BackupError, Grant, Owner, Provenance, Store};
use sqlrep_core::{ClusterId, ReadBound, ReadLevel, Role, Term};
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
pub(super) async fn confirm_leadership(
    member: &Member,
    level: ReadLevel,
) -> Result<Term, BackupError> {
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

impl BackupManager {
    /// Checks that `cluster` may write to a destination with this provenance. Returns the
    /// applicable grant if the destination still belongs to a predecessor.
    pub(super) async fn authorize(
        &self,
        cluster: ClusterId,
        provenance: &Provenance,
    ) -> Result<Option<Grant>, BackupError> {
        let predecessor = match provenance.owner {
            None => return Ok(None),
            Some(Owner::Cluster(id)) if id == cluster.0 => return Ok(None),
            // The files that identified this cluster have been deleted or damaged.
            Some(Owner::Unknown) if self.shared.has_owned() => return Ok(None),
            Some(owner) => owner,
        };
        let grant = Grant {
            successor: cluster.0,
            predecessor,
        };
        let store = &*self.backup.store;
        let is_survivor = matches!(predecessor, Owner::Cluster(id)
            if Lineage(cluster).is_survivor_of(ClusterId(id)));
        if is_survivor || self.takeover.contains(&predecessor) || grant.is_stored(store).await? {
            return Ok(Some(grant));
        }
        // The backup's newest state was restored to a file and loaded into this cluster. This fact
        // is recorded only in memory, so store a grant to make it durable.
        let stamp = provenance.stamp;
        if stamp.is_some_and(|(_, stamp)| self.tracker.had_checksum(stamp.checksum)) {
            grant.store(store).await?;
            return Ok(Some(grant));
        }
        self.shared.change(|status| status.index = None);
        Err(BackupError::Taken {
            place: store.name(),
            what: format!(
                "refusing to overwrite the backup of {}, because this cluster wasn't restored from \
                 it. Start a new cluster with --restore-from, choose another destination, or \
                 replace the backup with --backup-takeover={predecessor}",
                predecessor.describe()
            ),
        })
    }
}
