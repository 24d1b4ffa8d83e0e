//! A database in a configuration file.

use crate::destination::Destination;
use crate::levels::Levels;
use std::path::PathBuf;
use std::time::Duration;

/// A configured database and its backup settings.
#[derive(Clone, Debug)]
pub struct Database {
    /// Path of the database file.
    pub path: PathBuf,
    /// The backup destination.
    pub place: Destination,
    /// Interval over which changes are batched, or `None` if it isn't configured.
    pub sync_interval: Option<Duration>,
    /// The compaction schedule and retention policy.
    pub levels: Levels,
}

impl Database {
    /// The default of [`sync_interval`](Self::sync_interval), as in Litestream.
    pub const SYNC_INTERVAL: Duration = Duration::from_secs(1);
}
