//! Implements `--backup`: a continuous backup of the cluster to external storage, for point-in-time
//! recovery.
//!
//! ```text
//!   every node:  entry applied ─► Tracker records which pages changed at which index
//!   the leader:  BackupChain uploads the pages changed since the last backed-up index
//!                and runs one background job at a time: compaction, snapshot or verification
//!                `databases` does the same for the named databases, and lists them
//!                `configuration` stores the settings and the users
//!   followers:   poll the leader for the backup status
//! ```
//!
//! # Invariants
//!
//! 1. The cluster never waits for the destination, and an outage uses no local disk space. After an
//!    outage, all changes made during it are stored in one file.
//! 2. A node uploads nothing while it is quarantined or suspected of divergence.
//! 3. Changes are appended only to a state that this cluster had, as proven by its checksum.
//!    Otherwise a snapshot starts a new chain, and only a leader that a majority has confirmed
//!    stores it, except for a cluster's first snapshot at shutdown.
//! 4. Nothing is written to or deleted from another owner's destination without permission.
//! 5. While the chain is known to be broken, no log entry is reported as backed up.
//!
//! All backup work runs on a dedicated thread.
//!
//! This crate is internal to sqlrep, and any release may change its interface.
#![forbid(unsafe_code)]
#![allow(
    missing_docs,
    clippy::missing_errors_doc,
    reason = "the crate is internal"
)]

mod acquire;
mod authority;
mod backups;
mod chain;
mod changes;
mod configuration;
mod databases;
mod history;
mod lag;
mod manager;
mod named_tracker;
mod options;
mod recent_manifest;
mod retention;
mod rotation;
mod schedule;
mod separate;
mod shutdown;
mod status;
mod thread;
mod tracker;
mod upload;
mod verify;
mod wait;

pub use authority::confirm_leadership;
pub use backups::Backups;
pub use backups::LastNode;
pub use manager::BackupManager;
pub use named_tracker::NamedTracker;
pub use options::ContinuousBackup;
pub use retention::RetentionChanges;
pub use separate::NOT_SHARED;
pub use thread::BackupThread;
pub use tracker::Tracker;

use sqlrep_env::Backoff;
use std::time::Duration;

/// Minimum interval between polls for changes. Entries applied within it are processed together.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Minimum and maximum backoff between attempts when the destination fails.
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(10);
const BACKOFF: Backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);

/// Maximum time that the leader holds a follower's status request while waiting for progress.
const LONG_POLL_MAX: Duration = Duration::from_secs(30);
