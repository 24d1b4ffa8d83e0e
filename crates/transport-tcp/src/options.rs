//! Node identity, transport limits and transport statistics.

use sqlrep_core::{DirectoryId, NodeId};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Maximum length of a string in an [`Identity`], in bytes.
pub(crate) const TEXT_BYTES_MAX: usize = 512;

/// The identity that this node presents in every handshake. Each string is limited to 512 bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// This node's id.
    pub node: NodeId,
    /// Id of this node's data directory.
    pub directory: DirectoryId,
    /// The replication mode: `statement` or `page`. Nodes in different modes reject each other.
    pub mode: String,
    /// SQLite's source id.
    pub engine: String,
    /// Digest of SQLite's compile options. A peer with a different SQLite build causes a warning,
    /// but is not rejected.
    pub engine_digest: u64,
    /// The sqlrep release that this node runs.
    pub release: String,
}

/// Transport limits and timeouts. None of them may be zero.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// Maximum number of open links, incoming and outgoing together.
    pub links_max: usize,
    /// Maximum number of concurrent incoming handshakes. Further connections wait in the kernel's
    /// backlog.
    pub handshakes_max: usize,
    /// Maximum number of incoming links queued for [`accept`](sqlrep_core::Transport::accept).
    /// Further links wait in their handshake task.
    pub arrivals_max: usize,
    /// Timeout for resolving a name and opening a connection.
    pub connect_timeout: Duration,
    /// Timeout for a complete handshake.
    pub handshake_timeout: Duration,
    /// Time after which a link fails if the peer accepts no data or is unreachable.
    pub write_stall_max: Duration,
    /// TCP keepalive interval, used to detect a dead peer on an idle link. It has a resolution of
    /// one second and a minimum of one second.
    pub keepalive: Duration,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            links_max: 1024,
            handshakes_max: 64,
            arrivals_max: 64,
            connect_timeout: Duration::from_secs(3),
            handshake_timeout: Duration::from_secs(5),
            write_stall_max: Duration::from_secs(10),
            keepalive: Duration::from_secs(5),
        }
    }
}

/// Transport statistics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Stats {
    /// Number of open links.
    pub links: u64,
    /// Bytes received in frames, including length prefixes.
    pub bytes_in: u64,
    /// Bytes sent in frames, including length prefixes.
    pub bytes_out: u64,
    /// Number of incoming and outgoing links that either side rejected.
    pub rejected: u64,
}

/// The atomic counters from which [`Stats`] is read.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) links: AtomicU64,
    pub(crate) bytes_in: AtomicU64,
    pub(crate) bytes_out: AtomicU64,
    pub(crate) rejected: AtomicU64,
}

impl Counters {
    pub(crate) fn stats(&self) -> Stats {
        Stats {
            links: self.links.load(Ordering::Relaxed),
            bytes_in: self.bytes_in.load(Ordering::Relaxed),
            bytes_out: self.bytes_out.load(Ordering::Relaxed),
            rejected: self.rejected.load(Ordering::Relaxed),
        }
    }
}

/// Adds the size of a frame, including its length prefix, to `counter`.
pub(crate) fn count(counter: &AtomicU64, frame_bytes: usize) {
    counter.fetch_add(frame_bytes as u64 + 4, Ordering::Relaxed);
}
