//! Decides whether an empty cluster may serve, given what is at the destinations of its backups.

use crate::auto_backup::AutoBackup;
use crate::options::ServerOptions;
use sqlrep_backup::{BackupError, Grant, Owner, Provenance, Store};
use sqlrep_core::ClusterId;
use sqlrep_node::Lineage;
use sqlrep_node::initial_data::InitialData;
use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;

/// Rejects the node's clients from this call on, for as long as its cluster is empty and a
/// destination holds another owner's backup or can't be read.
pub(crate) fn start(
    initial: InitialData,
    options: &ServerOptions,
) -> impl Future<Output = Infallible> + use<> {
    let destinations = Destinations {
        continuous: (options.node.backup.as_ref()).map(|backup| backup.store.clone()),
        scheduled: options.auto_backup.clone(),
        takeover: options.node.backup_takeover.clone(),
    };
    let guard = if destinations.continuous.is_some() || destinations.scheduled.is_some() {
        Some(initial.guard(async move |cluster| destinations.inspect(cluster).await))
    } else if options.node.voter {
        None
    } else {
        let replica = initial.clone();
        Some(initial.guard(async move |_| replica.follow_leader_guard().await))
    };
    async move {
        if let Some(guard) = guard {
            guard.await;
        }
        pending().await
    }
}

struct Destinations {
    continuous: Option<Arc<dyn Store>>,
    scheduled: Option<AutoBackup>,
    takeover: Vec<Owner>,
}

/// A backup that the cluster may not replace.
struct Foreign {
    location: String,
    owner: Owner,
    /// The flag that restores it.
    flag: &'static str,
}

impl Destinations {
    async fn inspect(&self, cluster: ClusterId) -> Result<(), String> {
        match Box::pin(self.find_foreign(cluster)).await {
            Ok(None) => Ok(()),
            Ok(Some(Foreign {
                location,
                owner,
                flag,
            })) => Err(format!(
                "{location} holds the backup of {}. Restart the nodes with {flag}, load a database \
                 with sqlrep load, choose another destination, or replace the backup with \
                 --backup-takeover={owner}",
                owner.describe()
            )),
            Err(error) => Err(format!(
                "the destination of its backup can't be read, and may hold its data: {error}"
            )),
        }
    }

    async fn find_foreign(&self, cluster: ClusterId) -> Result<Option<Foreign>, BackupError> {
        let is_foreign = |owner: &Owner| {
            let is_own = matches!(*owner, Owner::Cluster(id)
                if id == cluster.0 || Lineage(cluster).is_survivor_of(ClusterId(id)));
            !is_own && !self.takeover.contains(owner)
        };
        if let Some(store) = &self.continuous
            && let Some(owner) = Provenance::read(store).await?.owner.filter(is_foreign)
        {
            // Another member may have been given the takeover.
            let grant = Grant {
                successor: cluster.0,
                predecessor: owner,
            };
            if !grant.is_stored(&**store).await? {
                return Ok(Some(Foreign {
                    location: store.name(),
                    owner,
                    flag: "--restore-from",
                }));
            }
        }
        let Some(uploads) = &self.scheduled else {
            return Ok(None);
        };
        let upload = uploads.find_upload().await?;
        let upload = upload.filter(|(_, owner)| is_foreign(owner));
        Ok(upload.map(|(location, owner)| Foreign {
            location,
            owner,
            flag: "--auto-restore",
        }))
    }
}
