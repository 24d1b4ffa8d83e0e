//! A channel for requesting that this leader step down. Any task that finds the log full sends a
//! request, and `cluster::disk_full` responds.

use tokio::sync::{mpsc, oneshot};

/// The sending side. Clones share the channel.
#[derive(Clone)]
pub(crate) struct StepDown(mpsc::Sender<oneshot::Sender<bool>>);

/// The receiving side. The response to each request says whether this node is no longer the leader.
pub(crate) type StepDownRequests = mpsc::Receiver<oneshot::Sender<bool>>;

/// Capacity of the channel. Only the proposer and the strong-read round send requests, each one at
/// a time.
const REQUESTS_MAX: usize = 4;

pub(crate) fn step_down_channel() -> (StepDown, StepDownRequests) {
    let (sender, receiver) = mpsc::channel(REQUESTS_MAX);
    (StepDown(sender), receiver)
}

impl StepDown {
    /// Requests a transfer to a voter whose log has space. Returns whether this node is no longer
    /// the leader.
    pub(crate) async fn request(&self) -> bool {
        let (to, response) = oneshot::channel();
        // The channel closes when the member stops.
        self.0.send(to).await.is_ok() && response.await.unwrap_or(false)
    }
}
