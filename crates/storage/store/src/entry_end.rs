//! Applied states: the state of a database immediately after one log entry.

use crate::{Checksum, PageCount, Position, Table, Version};
use bytes::Bytes;

/// Replicated state other than the pages. It is opaque to the store, and has three parts: cluster
/// metadata, the replication mode's state, and a key table that may be large.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Metadata {
    /// Cluster membership and settings.
    pub core: Bytes,
    /// The mode's own state, such as the timestamp, the last page set and the last rowid.
    pub mode: Bytes,
    /// The idempotency keys, which are stored in a separate file.
    pub table: Table,
}

impl Metadata {
    /// Returns the size of the parts that are stored in the position record.
    pub(crate) fn bytes(&self) -> usize {
        self.core.len() + self.mode.len()
    }
}

/// The state of the database immediately after one log entry, with its metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EntryEnd {
    /// The log position of the entry, or `None` before the first entry.
    pub position: Option<Position>,
    /// The version of the pages.
    pub version: Version,
    /// Size of the database.
    pub pages: PageCount,
    /// Checksum of the database.
    pub checksum: Checksum,
    /// Replicated state other than the pages.
    pub side: Metadata,
    /// Whether this state may be checkpointed or sent as a snapshot.
    pub anchor: bool,
}
