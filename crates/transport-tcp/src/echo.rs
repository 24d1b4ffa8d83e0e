//! Detects that a node has connected to itself, which happens when one DNS name resolves to all
//! nodes.
//!
//! A node that runs on a copy of this data directory presents the same identity. The two cases
//! differ only in whether this process's own listener receives the connection. If the copy connects
//! at the same moment, it is mistaken for this node once, and is detected at the next probe.

use crate::handshake::Failure;
use crate::hello::{Call, Card};
use std::sync::atomic::{AtomicU64, Ordering};

/// Counts outgoing connections to addresses whose node is unknown, and those that arrive at this
/// node's own listener.
#[derive(Default)]
pub(crate) struct Echo {
    on_their_way: AtomicU64,
    heard: AtomicU64,
}

impl Echo {
    /// Returns whether an incoming `call` came from this node itself, and records it if so.
    pub(crate) fn hears(&self, us: &Card, call: &Call) -> bool {
        let is_own = call.caller.directory == us.directory
            && call.expects.is_none()
            && self.on_their_way.load(Ordering::SeqCst) > 0;
        if is_own {
            self.heard.fetch_add(1, Ordering::SeqCst);
        }
        is_own
    }

    /// Runs `connecting`, which makes `call`. A rejection by this node's own listener is returned
    /// as `Failure::Itself`.
    pub(crate) async fn tell<T>(
        &self,
        call: &Call,
        connecting: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        if call.expects.is_some() {
            return connecting.await;
        }
        let before = self.heard.load(Ordering::SeqCst);
        self.on_their_way.fetch_add(1, Ordering::SeqCst);
        let _over = Over(&self.on_their_way);
        match connecting.await {
            Err(Failure::Refused(_)) if self.heard.load(Ordering::SeqCst) > before => {
                Err(Failure::Itself)
            }
            connected => connected,
        }
    }
}

/// Decrements the number of connections in flight on drop, which also covers cancellation.
struct Over<'a>(&'a AtomicU64);

impl Drop for Over<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}
