//! The initial data of a new cluster. This module serves `sqlrep-server` and the simulation, and is
//! not part of the stable API.
//!
//! ```text
//!   a founder announces a source ─► genesis: pending ─► the loader fetches ─► records the checksum
//!     ─► replicates the database ─► loaded ─► all nodes serve clients
//! ```
//!
//! The progress is recorded in the cluster settings, which change by compare-and-swap. A node that
//! joins later can still claim an empty cluster, but a write that is in flight may then come first.
//!
//! | module | responsibility |
//! | --- | --- |
//! | `record` | the replicated record, and the decision of a node that has a source |
//! | `gate` | delaying clients |
//! | `loader` | loading the data, or waiting for the node that does |
//! | `watcher` | the genesis entry, and sources that are added or removed at a restart |
//!
//! # Invariants
//!
//! 1. A node that knows of pending initial data isn't ready, and serves neither reads nor writes.
//! 2. Initial data replaces only an empty database. Its checksum is recorded first, so that any
//!    node can distinguish it from a client's write after a crash.
//! 3. A node's request stays in its data directory until the cluster has satisfied it, so a restart
//!    repeats a failure.

mod gate;
mod loader;
mod record;
mod watcher;

pub(crate) use gate::Gate;
pub(crate) use loader::Attempt;
pub use loader::{InitialDataError, Source, SourceError};
pub(crate) use record::Record;
pub(crate) use watcher::{MARK, watch};

use crate::open::Opened;
use crate::service::NodeService;
use crate::stored_settings::StoredSettings;
use crate::{Node, NodeError, NodeOptions};
use bytes::Bytes;
use record::Phase;
use sqlrep_core::ClusterId;
use sqlrep_disk::{Disk, DiskError, OpenMode};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// The empty file that marks an open request (invariant 3).
pub(crate) const REQUEST_FILE: &str = "initial-data";

/// Timeout for one exchange with the leader.
const STEP_MAX: Duration = Duration::from_secs(10);

/// Interval between checks of this node's own state.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Delay before another exchange with other nodes.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// A node's own state regarding the initial data.
pub(crate) struct LocalState {
    has_source: bool,
    /// Whether the data directory belonged to a cluster at startup.
    was_member: bool,
    /// Whether [`REQUEST_FILE`] exists.
    is_requesting: AtomicBool,
    gate: Gate,
}

impl LocalState {
    /// Opens a request if a new node has a source. It must be called before the node can join.
    pub(crate) fn open(options: &NodeOptions, opened: &Opened) -> Result<Self, NodeError> {
        let mut state = Self {
            has_source: options.has_initial_data,
            was_member: opened.identity.cluster.0 != 0,
            is_requesting: AtomicBool::new(false),
            gate: Gate::default(),
        };
        if state.has_source && state.was_member {
            let names = opened.disk.list("")?;
            state.is_requesting = names.iter().any(|name| name == REQUEST_FILE).into();
        } else if state.has_source {
            state.set_requesting(&*opened.disk, true)?;
        }
        Ok(state)
    }

    fn is_requesting(&self) -> bool {
        self.is_requesting.load(Ordering::Acquire)
    }

    fn set_requesting(&self, disk: &dyn Disk, is_requesting: bool) -> Result<(), DiskError> {
        if self.is_requesting() != is_requesting {
            match is_requesting {
                true => disk.open(REQUEST_FILE, OpenMode::Create)?.sync()?,
                false => disk.remove(REQUEST_FILE)?,
            }
            disk.sync_dir("")?;
            self.is_requesting.store(is_requesting, Ordering::Release);
        }
        Ok(())
    }
}

/// The cluster's state, as far as this node has applied it.
struct View {
    encoded: Bytes,
    settings: StoredSettings,
    /// The checksum of the database, unless that is empty. It is at least as new as the settings.
    checksum: Option<u64>,
}

impl View {
    fn phase(&self) -> Option<Phase> {
        Some(self.settings.initial_data.as_ref()?.phase)
    }

    fn record(&self) -> Record {
        self.settings.initial_data.clone().unwrap_or_default()
    }
}

impl NodeService {
    fn data_checksum(&self) -> Option<u64> {
        let end = self.info.store.committed();
        (end.pages.0 > 0).then_some(end.checksum.0)
    }

    /// Returns `None` before the genesis entry. Settings that can't be decoded stop the node.
    fn local_view(&self) -> Option<View> {
        let encoded = self.member.status().settings;
        Some(View {
            settings: StoredSettings::decode(&encoded).ok()?,
            encoded,
            checksum: self.data_checksum(),
        })
    }

    /// Returns a view that includes all committed entries, or `None` if there is no leader.
    async fn current_view(&self) -> Option<View> {
        self.member.catch_up(STEP_MAX).await.ok()?;
        self.local_view()
    }

    /// Replaces the record, unless the cluster settings have changed since `view`.
    async fn replace_record(&self, view: &View, record: Record) -> Result<(), String> {
        self.check_members_support("initial data")?;
        let mut settings = view.settings.clone();
        settings.initial_data = Some(record);
        let (from, to) = (view.encoded.clone(), settings.encode().into());
        let changed = self.member.change_settings(from, to, STEP_MAX).await;
        changed.map_err(|error| error.to_string())
    }
}

/// A handle to the initial data of a node's cluster.
#[derive(Clone)]
pub struct InitialData {
    service: Arc<NodeService>,
    disk: Arc<dyn Disk>,
}

impl Node {
    /// Returns a handle to the cluster's initial data.
    #[doc(hidden)]
    #[must_use]
    pub fn initial_data(&self) -> InitialData {
        InitialData {
            service: self.service.clone(),
            disk: self.disk.clone(),
        }
    }
}

impl InitialData {
    /// Sets whether this node's clients wait even if the cluster has no pending initial data.
    pub fn hold_clients(&self, is_held: bool) {
        self.service.initial_data.gate.hold(is_held);
    }

    /// Returns whether the node belonged to no cluster at startup.
    #[must_use]
    pub fn is_new_node(&self) -> bool {
        !self.service.initial_data.was_member
    }

    /// Waits until the cluster exists and has no pending initial data. Returns the cluster from
    /// whose backup it was restored, if any.
    pub async fn restored_from(&self) -> Option<ClusterId> {
        loop {
            match self.service.local_view().map(|view| view.record()) {
                Some(record) if record.phase == Phase::Loaded => {
                    return record.candidates.first()?.origin.map(ClusterId);
                }
                Some(record) if record.phase != Phase::Pending => return None,
                _ => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
    }
}
