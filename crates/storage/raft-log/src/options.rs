//! The configuration and identity of a log.

use crate::LogError;
use sqlrep_core::{DirectoryId, NodeId};

/// Minimum segment size, enough for the control frames and an entry.
const SEGMENT_BYTES_MIN: u64 = 4 << 10;
/// Maximum segment size. Opening the log reads each segment into memory.
pub(crate) const SEGMENT_BYTES_MAX: u64 = 1 << 30;

/// Size limits of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Options {
    /// Size of a segment file, from 4 KiB to 1 GiB. An append is never split, so a larger append
    /// gets a larger segment.
    pub segment_bytes: u64,
    /// Maximum size of the cache of recent entries. Entries that aren't durable yet are kept even
    /// beyond this size.
    pub cache_bytes_max: usize,
    /// Size at which the writer stops adding operations to a batch.
    pub batch_bytes_max: usize,
    /// Minimum number of bytes of recent entries that a purge keeps for lagging followers, rounded
    /// up to whole segments. With 0, a purge is exact. A purge beyond the end of the log, after a
    /// snapshot install, keeps nothing.
    pub retention_bytes: u64,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            segment_bytes: 64 << 20,
            cache_bytes_max: 8 << 20,
            batch_bytes_max: 4 << 20,
            retention_bytes: 0,
        }
    }
}

impl Options {
    pub(crate) fn check(&self) -> Result<(), LogError> {
        if (SEGMENT_BYTES_MIN..=SEGMENT_BYTES_MAX).contains(&self.segment_bytes) {
            return Ok(());
        }
        Err(LogError::Options {
            what: format!(
                "invalid log segment size of {} bytes: expected {SEGMENT_BYTES_MIN} to \
                 {SEGMENT_BYTES_MAX}",
                self.segment_bytes
            ),
        })
    }
}

/// The owner of a log. It is recorded in each file and included in every checksum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogIdentity {
    /// The id of the node.
    pub node: NodeId,
    /// The id of the node's data directory.
    pub directory: DirectoryId,
}
