//! Division of one memory limit among the parts of a server.
//!
//! The binary, its threads and SQLite's caches take [`OVERHEAD_BYTES`]. The rest is divided as
//! follows:
//!
//! | Part | 32nds |
//! | --- | --- |
//! | Requests and large responses in flight | 10, of which registered protocols get 4 |
//! | Pages that are newer than the database file | 5, of which a mount's shared cache gets 2 |
//! | Result rows of queries | 4 |
//! | SQLite, for queries and sessions | 3, plus [`SQL_BYTES`] |
//! | SQLite, for the running write | 3, plus [`SQL_BYTES`] |
//! | One transaction; queued writes; calls between nodes | 2 each |
//! | Cache of the newest log entries | 1 |
//!
//! A request is copied several times while it is processed, so a single request may only take 1/32.

use crate::error::ServerError;
use sqlrep_http_api::Options;
use sqlrep_node::NodeOptions;

/// Memory use of an idle node, plus a margin for allocations that no limit covers.
const OVERHEAD_BYTES: u64 = 96 << 20;

/// The part of [`OVERHEAD_BYTES`] that is added to each of SQLite's two limits, so that sorts and
/// temporary tables fit even at the minimum.
const SQL_BYTES: u64 = 16 << 20;

/// The total memory that a server may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryLimit(u64);

impl MemoryLimit {
    /// The smallest limit. A lower one would leave too little after the fixed overhead.
    pub const MIN_BYTES: u64 = 128 << 20;

    /// Returns a limit of `bytes`.
    ///
    /// # Errors
    ///
    /// Fails if `bytes` is less than [`MIN_BYTES`](Self::MIN_BYTES).
    pub fn new(bytes: u64) -> Result<Self, ServerError> {
        if bytes < Self::MIN_BYTES {
            return Err(ServerError::Options(format!(
                "the memory limit of {bytes} bytes is too low: a node needs 128MiB or more"
            )));
        }
        Ok(Self(bytes))
    }

    /// Returns `parts` 32nds of the memory that remains after the overhead.
    fn share(self, parts: u64) -> u64 {
        (self.0 - OVERHEAD_BYTES) / 32 * parts
    }

    fn share_usize(self, parts: u64) -> usize {
        usize::try_from(self.share(parts)).unwrap_or(usize::MAX)
    }

    pub(crate) fn apply_to_node(self, options: &mut NodeOptions) {
        options.version_bytes_max = self.share(5);
        options.read_bytes_max = self.share(4);
        options.sql_memory_bytes_max = SQL_BYTES + self.share(3);
        options.transaction_bytes_max = self.share(2);
        options.log_cache_bytes_max = self.share_usize(1);
        options.queue_bytes_max = self.share_usize(2);
        options.client_bytes_max = self.share_usize(2);
    }

    pub(crate) fn apply_to_http(self, options: &mut Options) {
        options.traffic_bytes_max = self.share_usize(10);
        options.bodies_bytes_max = self.share_usize(10);
        options.responses_bytes_max = self.share_usize(10);
        options.body_bytes_max = self.share_usize(1);
    }

    /// Returns the share of the HTTP API's memory that is set aside for all registered protocols
    /// together.
    pub(crate) fn protocol_bytes(self) -> usize {
        self.share_usize(4)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Adds up all memory limits except SQLite's. Overlapping limits are counted once.
    fn sum(node: &NodeOptions, clients: &Options) -> u64 {
        let sizes = [
            node.log_cache_bytes_max,
            node.queue_bytes_max,
            node.client_bytes_max,
            clients.traffic_bytes_max,
        ];
        let bytes: usize = sizes.iter().sum();
        bytes as u64 + node.version_bytes_max + node.transaction_bytes_max + node.read_bytes_max
    }

    #[test]
    fn the_limits_add_up_to_the_total_and_by_default_to_488_mib() {
        let (mut node, mut clients) = (NodeOptions::new("x"), Options::default());
        assert_eq!(sum(&node, &clients), 488 << 20);
        for text in ["128MiB", "256MiB", "3GB", "1000000000"] {
            let memory = MemoryLimit::new(sqlrep_env::parse_size(text).unwrap()).unwrap();
            memory.apply_to_node(&mut node);
            memory.apply_to_http(&mut clients);
            let sql = 2 * (node.sql_memory_bytes_max - SQL_BYTES);
            let unused = memory.0 - OVERHEAD_BYTES - sum(&node, &clients) - sql;
            assert!(unused < 32, "{text}: {unused} bytes unused");
            assert!(clients.body_bytes_max as u64 <= memory.0 / 16);
        }
    }
}
