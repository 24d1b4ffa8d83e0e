//! The options of a continuous backup.

use sqlrep_backup::Levels;
use std::sync::Arc;
use std::time::Duration;

/// The destination and schedule of a continuous backup. It must be the same on all nodes.
#[derive(Clone, Debug)]
pub struct ContinuousBackup {
    /// The destination, which uses Litestream's layout.
    pub store: Arc<dyn sqlrep_backup::Store>,
    /// Minimum interval between uploads. The first upload after an idle period starts immediately.
    pub interval: Duration,
    /// The schedule for compaction and full snapshots. Its retention is only this node's proposal
    /// for the cluster setting `backup_retention`.
    pub levels: Levels,
    /// Interval at which the newest state is read back and verified. `None` disables verification.
    pub prove: Option<Duration>,
}

impl ContinuousBackup {
    /// Returns a backup to `store` with the default schedule, whose interval matches Litestream's
    /// `sync-interval`.
    #[must_use]
    pub fn new(store: Arc<dyn sqlrep_backup::Store>) -> Self {
        Self {
            store,
            interval: Duration::from_secs(1),
            levels: Levels::default(),
            prove: Some(Duration::from_secs(24 * 3600)),
        }
    }
}
