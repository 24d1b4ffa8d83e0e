//! The leader's uploads of the named databases, which share the default database's lease.
//!
//! ```text
//!   NamedTracker ─► backlog ─► up to 16 uploads ─► manifest ─► the backed-up index
//!                                   upkeep, when the manifest says that it is due ◄─┘
//! ```
//!
//! # Invariants
//!
//! 1. Nothing is written until the default database's chain belongs to this cluster. A cluster with
//!    named databases therefore never has an empty default database.
//! 2. An entry counts as backed up only when a stored manifest reflects it, and a restore would
//!    notice the loss of the names and first uploads in that manifest.
//! 3. The manifest never lists a live database as empty because its first upload is outstanding.
//!    A new manifest is marked as partial until it lists the databases that preceded it.
//! 4. A database that is unchanged, and whose files are all compacted, causes no request of its
//!    own to an object store.
//! 5. A database whose uploads fail holds back the backed-up index, but not the other uploads.
//! 6. Without a majority, a node replaces a manifest only if it is known not to be newer.

mod backlog;
mod census;
mod check;
mod named_uploads;
mod rows;
mod upkeep;
mod upload;
mod uploader;

pub(super) use check::Damaged;
pub(super) use named_uploads::NamedUploads;

use super::BACKOFF;
use super::authority::Authority;
use super::backups::LastNode;
use super::chain::BackupChain;
use super::manager::BackupManager;
use super::status::Progress;
use sqlrep_backup::databases::{Requirement, find_manifest};
use sqlrep_backup::{BackupError, Owner, Txid};
use sqlrep_core::ClusterId;
use std::convert::Infallible;
use tokio::time::sleep;
use upload::Raft;
use uploader::Uploader;

impl BackupManager {
    /// Keeps the backups of the named databases up to date, and retries after any error.
    pub(super) async fn upload_databases(
        &self,
        cluster: ClusterId,
        named_uploads: &NamedUploads,
    ) -> Infallible {
        named_uploads.started.wait().await;
        let mut backoff = BACKOFF;
        loop {
            let attempt = async {
                self.wait_for_databases().await?;
                let mut uploader = Uploader::open(self, cluster, Raft::Running).await?;
                uploader.run(named_uploads).await
            };
            let before = named_uploads.progress().index;
            let Err::<Infallible, _>(error) = attempt.await;
            let failing = Some(error.to_string());
            let progress = named_uploads.progress();
            if progress.index > before {
                backoff = BACKOFF;
            }
            named_uploads.report(Progress {
                failing,
                ..progress
            });
            sleep(backoff.advance()).await;
        }
    }

    /// Returns whether there is a manifest to maintain. That of a previous owner must be updated
    /// too, or a restore would add its databases to this cluster's.
    async fn needs_manifest(&self) -> Result<bool, BackupError> {
        let root = &*self.backup.store;
        Ok(self.settings.get().databases
            || find_manifest(root).await?.is_some()
            || Requirement::read(root).await?.is_some())
    }

    /// Records which manifest goes with this cluster's first snapshot, before that is stored.
    pub(super) async fn announce_databases(
        &self,
        authority: &Authority,
        chain: &BackupChain,
    ) -> Result<(), BackupError> {
        let root = &*self.backup.store;
        match authority {
            _ if chain.index().is_some() => return Ok(()),
            Authority::Owner if chain.newest() > Txid(0) => return Ok(()),
            Authority::Survivor(owner) | Authority::Restore(owner, _) => {
                let successor = Owner::Cluster(self.member.cluster().0);
                Box::pin(Requirement::inherit(root, *owner, successor)).await?;
            }
            Authority::Owner | Authority::Takeover(_) => {}
        }
        if self.has_named_data() {
            Requirement::announce(root, authority.predecessor()).await?;
        }
        Ok(())
    }

    fn has_named_data(&self) -> bool {
        let catalog = self.member.catalog().borrow().clone();
        catalog
            .live()
            .any(|row| self.named_tracker.state(row.binding.id).pages.0 > 0)
    }

    async fn wait_for_databases(&self) -> Result<(), BackupError> {
        let mut membership = self.member.membership();
        if !self.needs_manifest().await? {
            while !self.settings.get().databases {
                if membership.changed().await.is_err() {
                    // The node is shutting down.
                    std::future::pending::<()>().await;
                }
            }
        }
        Ok(())
    }

    /// Stores the last changes after Raft has stopped, and repairs the `damaged` databases.
    pub(super) async fn finish_databases(
        &self,
        cluster: ClusterId,
        last: LastNode,
        damaged: Option<&Damaged>,
    ) -> Result<(), BackupError> {
        if !self.needs_manifest().await? {
            return Ok(());
        }
        let mut uploader = Uploader::open(self, cluster, Raft::Stopped).await?;
        if uploader.is_behind_manifest() {
            return self.leave_to_newer_node(last, damaged);
        }
        if !last.is_sole_voter && uploader.may_hide_newer_manifest() {
            return Err(BackupError::Unknown {
                what: format!(
                    "{}: the list of databases is damaged or missing, and this node's may be \
                     outdated; start a majority of the nodes to repair it",
                    self.backup.store.name()
                ),
            });
        }
        uploader
            .finish(damaged.map_or(&[], |damaged| &damaged.ids))
            .await
    }
}
