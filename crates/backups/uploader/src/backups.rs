//! The state of the backups that the rest of the node uses.

use super::options::ContinuousBackup;
use super::recent_manifest::RecentManifest;
use super::status::BackupState;
use sqlrep_core::Term;
use sqlrep_engine::machine::Member;
use sqlrep_service::AutoBackupStatus;
use sqlrep_store::Store;
use std::sync::{Arc, OnceLock};
use tokio::sync::watch;

/// The position of a node that has stopped without leaving a leader behind.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct LastNode {
    /// Whether the node was the leader in the latest term that it knows.
    pub was_leader: bool,
    /// Whether no other node can have newer data.
    pub is_sole_voter: bool,
    /// The latest term whose leader is known to be gone. A follower may merely be partitioned from
    /// the leader of its current term.
    pub ended_term: Term,
}

/// This node's view of the database's backups.
pub struct Backups {
    pub(super) member: Member,
    pub(super) store: Arc<Store>,
    /// `None` if no continuous backup is configured.
    pub continuous: Option<Arc<BackupState>>,
    /// The destination of the continuous backup.
    pub destination: Option<Arc<dyn sqlrep_backup::Store>>,
    pub manifest: RecentManifest,
    /// `None` if no scheduled uploads are configured.
    pub scheduled: watch::Sender<Option<AutoBackupStatus>>,
    /// Set when Raft stops. Holds `None` if another node continues the backups.
    pub(super) last_node: OnceLock<Option<LastNode>>,
}

impl Backups {
    pub fn new(member: Member, store: Arc<Store>, backup: Option<&ContinuousBackup>) -> Self {
        Self {
            manifest: RecentManifest::default(),
            member,
            store,
            continuous: backup.map(|backup| Arc::new(BackupState::new(backup.store.name()))),
            destination: backup.map(|backup| backup.store.clone()),
            scheduled: watch::Sender::new(None),
            last_node: OnceLock::new(),
        }
    }

    /// Returns this node's position if Raft has stopped and no other node continues the backups.
    pub fn last_node(&self) -> Option<LastNode> {
        self.last_node.get().copied().flatten()
    }
}
