//! The upload of one further database.

use super::backlog::Care;
use crate::backup::authority::confirm_leadership;
use crate::backup::chain::BackupChain;
use crate::backup::history::History;
use crate::backup::manager::BackupManager;
use crate::backup::tenant_tracker::TenantView;
use sqlrep_backup::databases::{Upload, database_store, find_damage, resume};
use sqlrep_backup::{BackupError, Damage, Owner, Provenance, Writer};
use sqlrep_core::{ClusterId, ReadLevel};
use std::sync::Arc;

/// Whether a majority can confirm that this node is the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Raft {
    Running,
    Stopped,
}

/// The backup of one further database.
pub(super) struct TenantBackup {
    pub(super) manager: Arc<BackupManager>,
    pub(super) cluster: ClusterId,
    pub(super) id: u64,
    /// The newest file according to the manifest.
    pub(super) listed: Option<Upload>,
}

impl TenantBackup {
    fn view(&self) -> Result<TenantView, BackupError> {
        let manager = &self.manager;
        manager.tenants.view(self.id, manager.applied_index())
    }

    fn listed_writer(&self) -> Result<Writer, BackupError> {
        let store = database_store(&*self.manager.backup.store, self.id)?;
        Ok(Writer::after(store, self.listed.map(Upload::header)))
    }

    fn chain(&self, writer: Writer, view: &TenantView) -> BackupChain {
        let mut provenance = Provenance::default();
        let last = writer.last().and_then(Upload::of);
        provenance.stamp = last.map(|last| (last.txid, last.stamp));
        provenance.owner = last.map(|last| Owner::Cluster(last.stamp.cluster));
        BackupChain::resume(writer, self.cluster, &provenance, view)
    }

    /// Stores the current state. Returns the newest file, or `None` for an empty database.
    pub(super) async fn upload(
        &self,
        mut care: Care,
        raft: Raft,
    ) -> Result<Option<Upload>, BackupError> {
        if (care, raft) == (Care::Snapshot, Raft::Stopped) {
            // Another node or an earlier attempt may have repaired the backup.
            let store = database_store(&*self.manager.backup.store, self.id)?;
            let stored = self.listed.map(|upload| upload.txid).unwrap_or_default();
            match find_damage(&store, stored, usize::MAX).await? {
                Some(damage) => return self.repair_in_place(&damage, &self.view()?).await,
                None => care = Care::Inspect,
            }
        }
        let (member, mut writer) = (&self.manager.member, self.listed_writer()?);
        if care > Care::Trust {
            writer = resume(database_store(&*self.manager.backup.store, self.id)?).await?;
        }
        // As for the default database, a listed file can then not be from a newer leader.
        if care > Care::Trust && raft == Raft::Running {
            confirm_leadership(member, ReadLevel::Linearizable).await?;
        }
        let (mut view, last) = (self.view()?, writer.last().and_then(Upload::of));
        let (state, is_intact) = (view.newest(), writer.damage().is_none());
        if state.pages() == 0 {
            return Ok(None);
        }
        if let Some(last) = last.filter(|_| is_intact && care < Care::Snapshot) {
            let is_ahead = last.stamp.cluster == self.cluster.0 && last.stamp.index > state.index;
            if last.stamp.checksum == state.checksum() || (is_ahead && raft == Raft::Stopped) {
                return Ok(Some(last));
            }
        }
        if let Some(damage) = writer.damage() {
            tracing::error!(error = %damage, "a backup can't be restored; storing a new snapshot");
            if raft == Raft::Stopped {
                return self.repair_in_place(damage, &view).await;
            }
        }
        let mut chain = self.chain(writer, &view);
        if care == Care::Snapshot {
            chain.require_snapshot();
        }
        if raft == Raft::Running && chain.lacks_snapshot_txid(&view) {
            confirm_leadership(member, ReadLevel::Strong).await?;
            view = self.view()?;
        }
        chain.upload_changes(&view, self.manager.now_ms()).await?;
        Ok(chain.last_upload())
    }

    /// Adds a snapshot to the listed chain. Without a majority, a node must not start a new chain,
    /// whose higher TXIDs could hide the later state that another node stores.
    async fn repair_in_place(
        &self,
        damage: &Damage,
        view: &TenantView,
    ) -> Result<Option<Upload>, BackupError> {
        let mut writer = self.listed_writer()?;
        writer.set_damage(damage.clone());
        let (mut chain, now_ms) = (self.chain(writer, view), self.manager.now_ms());
        if !(self.listed).is_some_and(|last| chain.contains(last.txid, last.stamp, view)) {
            let what = damage.to_string();
            return Err(BackupError::Unknown { what });
        }
        chain.put_whole(view, view.newest(), now_ms).await?;
        Ok(chain.last_upload())
    }

    /// Stores a periodic snapshot, while uploads continue. Returns `None` if the snapshot would
    /// have to start a new chain, which only an upload may do.
    pub(super) async fn snapshot(&self) -> Result<Option<Upload>, BackupError> {
        let view = self.view()?;
        let (mut chain, state) = (self.chain(self.listed_writer()?, &view), view.newest());
        if chain.index().is_none() {
            return Ok(None);
        }
        chain.put_whole(&view, state, self.manager.now_ms()).await?;
        Ok(chain.last_upload())
    }
}
