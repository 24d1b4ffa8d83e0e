//! This node's request for initial data, and its view of the cluster's record.

use crate::directory::REQUEST_FILE;
use bytes::Bytes;
use sqlrep_disk::{Disk, DiskError, OpenMode};
use sqlrep_engine::peer::Peers;
use sqlrep_engine::settings::{ClusterSettings, Phase, Record};
use sqlrep_engine::storage::Storage;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Timeout for one exchange with the leader.
const STEP_MAX: Duration = Duration::from_secs(10);

/// The cluster's state, as far as this node has applied it.
pub(super) struct View {
    pub(super) encoded: Bytes,
    pub(super) settings: ClusterSettings,
    /// The checksum of the database, unless that is empty. It is at least as new as the settings.
    pub(super) checksum: Option<u64>,
}

impl View {
    pub(super) fn phase(&self) -> Option<Phase> {
        Some(self.settings.initial_data.as_ref()?.phase)
    }

    pub(super) fn record(&self) -> Record {
        self.settings.initial_data.clone().unwrap_or_default()
    }
}

/// A node's own state regarding the initial data.
pub(crate) struct InitialState {
    pub(super) peers: Peers,
    pub(super) storage: Storage,
    disk: Arc<dyn Disk>,
    pub(super) has_source: bool,
    /// Whether [`REQUEST_FILE`] exists (invariant 3).
    is_requesting: AtomicBool,
}

impl InitialState {
    /// Opens a request if a new node has a source. It must be called before the node can join.
    pub(crate) fn open(
        peers: Peers,
        storage: Storage,
        disk: Arc<dyn Disk>,
        has_source: bool,
        was_member: bool,
    ) -> Result<Self, DiskError> {
        let mut state = Self {
            peers,
            storage,
            disk,
            has_source,
            is_requesting: AtomicBool::new(false),
        };
        if has_source && was_member {
            let names = state.disk.list("")?;
            state.is_requesting = names.iter().any(|name| name == REQUEST_FILE).into();
        } else if has_source {
            state.set_requesting(true)?;
        }
        Ok(state)
    }

    pub(super) fn is_requesting(&self) -> bool {
        self.is_requesting.load(Ordering::Acquire)
    }

    pub(super) fn set_requesting(&self, is_requesting: bool) -> Result<(), DiskError> {
        if self.is_requesting() != is_requesting {
            match is_requesting {
                true => self.disk.open(REQUEST_FILE, OpenMode::Create)?.sync()?,
                false => self.disk.remove(REQUEST_FILE)?,
            }
            self.disk.sync_dir("")?;
            self.is_requesting.store(is_requesting, Ordering::Release);
        }
        Ok(())
    }

    /// Returns `None` before the genesis entry. Settings that can't be decoded stop the node.
    pub(super) fn local_view(&self) -> Option<View> {
        let encoded = self.peers.member.status().settings;
        Some(View {
            settings: ClusterSettings::decode(&encoded).ok()?,
            encoded,
            checksum: self.storage.data_checksum(),
        })
    }

    /// Returns a view that includes all committed entries, or `None` if there is no leader.
    pub(super) async fn current_view(&self) -> Option<View> {
        self.peers.member.catch_up(STEP_MAX).await.ok()?;
        self.local_view()
    }

    /// Replaces the record, unless the cluster settings have changed since `view`.
    pub(super) async fn replace_record(&self, view: &View, record: Record) -> Result<(), String> {
        let mut settings = view.settings.clone();
        settings.initial_data = Some(record);
        let (from, to) = (view.encoded.clone(), settings.encode().into());
        let changed = self.peers.member.change_settings(from, to, STEP_MAX).await;
        changed.map_err(|error| error.to_string())
    }
}
