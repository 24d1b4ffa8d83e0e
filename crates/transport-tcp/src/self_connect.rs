//! Detects that a node has connected to itself, which happens when one DNS name resolves to all
//! nodes.
//!
//! A node that runs on a copy of this data directory presents the same identity. The two cases
//! differ only in whether this process's own listener receives the connection. If the copy connects
//! at the same moment, it is mistaken for this node once, and is detected at the next probe.

use crate::handshake::Failure;
use crate::hello::{Hello, NodeInfo};
use std::sync::atomic::{AtomicU64, Ordering};

/// Counts outgoing connections to addresses whose node is unknown, and those that arrive at this
/// node's own listener.
#[derive(Default)]
pub(crate) struct SelfConnectDetector {
    in_flight: AtomicU64,
    detected: AtomicU64,
}

impl SelfConnectDetector {
    /// Returns whether an incoming `call` came from this node itself, and records it if so.
    pub(crate) fn detect(&self, us: &NodeInfo, call: &Hello) -> bool {
        let is_own = call.caller.directory == us.directory
            && call.expects.is_none()
            && self.in_flight.load(Ordering::SeqCst) > 0;
        if is_own {
            self.detected.fetch_add(1, Ordering::SeqCst);
        }
        is_own
    }

    /// Runs `connecting`, the handshake that sends `call`. A rejection by this node's own listener
    /// is returned as `Failure::Itself`.
    pub(crate) async fn classify<T>(
        &self,
        call: &Hello,
        connecting: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        if call.expects.is_some() {
            return connecting.await;
        }
        let before = self.detected.load(Ordering::SeqCst);
        self.in_flight.fetch_add(1, Ordering::SeqCst);
        let _guard = InFlightGuard(&self.in_flight);
        match connecting.await {
            Err(Failure::Rejected(_)) if self.detected.load(Ordering::SeqCst) > before => {
                Err(Failure::Itself)
            }
            connected => connected,
        }
    }
}

/// Decrements the number of connections in flight on drop, which also covers cancellation.
struct InFlightGuard<'a>(&'a AtomicU64);

impl Drop for InFlightGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}
