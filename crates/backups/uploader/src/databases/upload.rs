//! The upload of one named database.

use super::backlog::Care;
use crate::authority::confirm_leadership;
use crate::chain::BackupChain;
use crate::history::History;
use crate::manager::BackupManager;
use crate::named_tracker::NamedView;
use sqlrep_backup::databases::{Buffers, Upload, database_store, find_damage, resume};
use sqlrep_backup::{BackupError, Damage, Provenance, Stamp, Txid, Writer, losses, rotation};
use sqlrep_core::{ClusterId, DatabaseId, ReadLevel};
use std::sync::Arc;

/// Whether a majority can confirm that this node is the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Raft {
    Running,
    Stopped,
}

/// The backup of one named database.
pub(super) struct NamedBackup {
    pub(super) manager: Arc<BackupManager>,
    pub(super) buffers: Arc<Buffers>,
    pub(super) cluster: ClusterId,
    pub(super) id: DatabaseId,
    /// The newest file according to the manifest.
    pub(super) listed: Option<Upload>,
}

pub(super) fn task_failed(error: tokio::task::JoinError) -> BackupError {
    BackupError::Source {
        source: error.into(),
    }
}

impl NamedBackup {
    fn view(&self) -> Result<NamedView, BackupError> {
        let manager = &self.manager;
        manager.named_tracker.view(self.id, manager.applied_index())
    }

    fn listed_writer(&self) -> Result<Writer, BackupError> {
        let store = database_store(&*self.manager.backup.store, self.id)?;
        Ok(Writer::after(store, self.listed.map(Upload::header)))
    }

    /// Returns the newest file that `writer` has found or that the manifest lists.
    fn last_known(&self, writer: &Writer) -> Option<(Txid, Stamp)> {
        let found = writer.last().and_then(Upload::of);
        let last = self
            .listed
            .into_iter()
            .chain(found)
            .max_by_key(|it| it.txid);
        last.map(|it| (it.txid, it.stamp))
    }

    fn chain(&self, writer: Writer, view: &NamedView) -> BackupChain {
        let mut provenance = Provenance::default();
        provenance.stamp = self.last_known(&writer);
        BackupChain::resume(writer, self.cluster, &provenance, view)
    }

    /// Stores the current state. Returns the newest file, or `None` for an empty database.
    pub(super) async fn upload(
        &self,
        mut care: Care,
        raft: Raft,
    ) -> Result<Option<Upload>, BackupError> {
        let (member, mut writer) = (&self.manager.member, self.listed_writer()?);
        let (listed, reported) = (writer.newest(), self.manager.shared.highest_index());
        if care > Care::Trust {
            let store = database_store(&*self.manager.backup.store, self.id)?;
            writer = resume(store.clone()).await?;
            // No newer leader can then have stored a file, or deleted those of a purged database.
            if raft == Raft::Running {
                confirm_leadership(member, ReadLevel::Linearizable).await?;
            }
            if writer.newest() < listed {
                losses::record(&*store, writer.newest(), listed).await?;
            }
            if (care, raft) == (Care::Snapshot, Raft::Stopped) {
                match find_damage(&store, listed, usize::MAX).await? {
                    Some(damage) => return self.repair_in_place(writer, damage).await,
                    // Another node or an earlier attempt has repaired the backup.
                    None => care = Care::Inspect,
                }
            }
        }
        let (mut view, last) = (self.view()?, writer.last().and_then(Upload::of));
        let state = view.newest();
        let is_intact = writer.damage().is_none() && writer.newest() >= listed;
        let is_ahead = |it: &Upload| {
            let is_own = it.stamp.cluster == self.cluster.0;
            raft == Raft::Stopped && is_own && it.stamp.index > state.index
        };
        // A row can be newer than the names in its manifest. If its file is lost, that must show.
        if self.listed.as_ref().is_some_and(is_ahead) {
            return Ok(self.listed);
        }
        if state.pages() == 0 {
            return Ok(None);
        }
        if let Some(last) = last.filter(|_| is_intact && care < Care::Snapshot)
            && (last.stamp.checksum == state.checksum() || is_ahead(&last))
        {
            return Ok(Some(last));
        }
        if let Some(damage) = writer.damage().cloned() {
            tracing::error!(error = %damage, "a backup can't be restored; storing a new snapshot");
            if raft == Raft::Stopped {
                return self.repair_in_place(writer, damage).await;
            }
        }
        if raft == Raft::Stopped && last.is_none() && writer.newest() > listed {
            let what = "the backup's newest file may have newer data than this node".to_owned();
            return Err(BackupError::Unknown { what });
        }
        let known = self.last_known(&writer);
        let mut chain = self.chain(writer, &view);
        if care > Care::Trust {
            // The manifest may have lost its newest files too.
            let reported = self.manager.named_tracker.state_up_to(self.id, reported);
            chain.record_loss(known, reported).await?;
        }
        if care == Care::Snapshot {
            chain.require_snapshot();
        }
        if raft == Raft::Running && chain.lacks_snapshot_txid(&view) {
            confirm_leadership(member, ReadLevel::Strong).await?;
            view = self.view()?;
        }
        let _memory = self
            .buffers
            .reserve(view.bytes_since(chain.index().map(|it| it.0)))
            .await;
        chain.upload_changes(&view, self.manager.now_ms()).await?;
        Ok(chain.last_upload())
    }

    /// Adds a snapshot to the existing chain. Without a majority, a node must not start a new
    /// chain, whose higher TXIDs could hide the later state that another node stores.
    async fn repair_in_place(
        &self,
        found: Writer,
        damage: Damage,
    ) -> Result<Option<Upload>, BackupError> {
        // A manifest that replaces a damaged one doesn't list the database yet.
        let mut writer = match self.listed {
            Some(_) => self.listed_writer()?,
            None => found,
        };
        let (view, last) = (self.view()?, writer.last().and_then(Upload::of));
        let what = damage.to_string();
        writer.set_damage(damage);
        let (mut chain, now_ms) = (self.chain(writer, &view), self.manager.now_ms());
        if !last.is_some_and(|last| chain.contains(last.txid, last.stamp, &view)) {
            return Err(BackupError::Unknown { what });
        }
        chain.put_whole(&view, view.newest(), now_ms).await?;
        Ok(chain.last_upload())
    }

    /// Stores a periodic snapshot, while uploads continue. Returns `None` if the snapshot would
    /// have to start a new chain, which only an upload may do.
    pub(super) async fn snapshot(&self) -> Result<Option<Upload>, BackupError> {
        let (manager, listed) = (&self.manager, self.listed.map(|it| it.stamp.index));
        if rotation::target(&*manager.backup.store).is_some()
            && listed == Some(manager.applied_index())
        {
            // The snapshot must not share its TXID with a file of the old key.
            confirm_leadership(&manager.member, ReadLevel::Strong).await?;
        }
        // The database isn't pinned during the wait.
        let bytes = self.view()?.bytes_since(None);
        let _memory = self.buffers.reserve(bytes).await;
        let view = self.view()?;
        let (mut chain, state) = (self.chain(self.listed_writer()?, &view), view.newest());
        if chain.index().is_none() {
            return Ok(None);
        }
        chain.put_whole(&view, state, self.manager.now_ms()).await?;
        Ok(chain.last_upload())
    }
}
