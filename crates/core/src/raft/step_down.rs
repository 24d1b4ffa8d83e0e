//! A channel for requesting that this leader step down. Any task that finds the log full sends a
//! request, and `cluster::disk_full` responds.

use tokio::sync::{mpsc, oneshot};

/// The sending side. Clones share the channel.
#[derive(Clone)]
pub(crate) struct MakeWay(mpsc::Sender<oneshot::Sender<bool>>);

/// The receiving side. The response to each request says whether this node is no longer the leader.
pub(crate) type WayRequests = mpsc::Receiver<oneshot::Sender<bool>>;

/// Capacity of the channel. Only the proposer and the strong-read round send requests, each one at
/// a time.
const REQUESTS_MAX: usize = 4;

pub(crate) fn make_way() -> (MakeWay, WayRequests) {
    let (asks, asked) = mpsc::channel(REQUESTS_MAX);
    (MakeWay(asks), asked)
}

impl MakeWay {
    /// Requests a transfer to a voter whose log has space. Returns whether this node is no longer
    /// the leader.
    pub(crate) async fn ask(&self) -> bool {
        let (to, answer) = oneshot::channel();
        // The channel closes when the member stops.
        self.0.send(to).await.is_ok() && answer.await.unwrap_or(false)
    }
}
