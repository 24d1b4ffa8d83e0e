//! The [`ChangeFeed`] trait, through which consumers read the committed changes in commit order.

use async_trait::async_trait;
use sqlrep_changes::encoded::EncodedBatch;
use sqlrep_changes::{Cursor, Record};
use sqlrep_core::Retry;
use std::time::Duration;

/// Where a consumer without a position begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FeedStart {
    /// After every transaction that was committed before the call.
    Now,
    /// Where the change feed was turned on. If events have expired since, the first event is a gap.
    Beginning,
}

/// Consecutive events of the feed.
#[derive(Clone, Debug, PartialEq)]
pub struct ChangeBatch {
    /// The events. The last one is the last event of its log entry.
    pub records: Vec<Record>,
    /// The cursor for the next read. It advances over entries without events, and it names the
    /// cluster of `records`.
    pub next: Cursor,
}

/// An error in reading the change feed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FeedError {
    /// The cluster doesn't capture changes.
    #[error("the change feed is off; run `sqlrep settings change_feed=true` to turn it on")]
    Disabled,
    /// This node can't serve the events at the moment, but it or another node may later.
    #[error("the change feed is unavailable on this node: {0}")]
    Unavailable(String),
}

impl FeedError {
    /// Returns whether retrying the call is safe.
    #[must_use]
    pub const fn retry(&self) -> Retry {
        match self {
            Self::Disabled => Retry::Useless,
            Self::Unavailable(_) => Retry::Safe,
        }
    }
}

/// The state of the change feed on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct FeedStatus {
    /// Whether the cluster captures changes.
    pub enabled: bool,
    /// The log index after which this node has every event, or `None` if the feed is off.
    pub complete_after: Option<u64>,
    /// The log index of the newest event.
    pub newest_index: Option<u64>,
    /// Size of the stored events in bytes.
    pub bytes: u64,
    /// The limit on `bytes`.
    pub bytes_max: u64,
    /// Why this node can't store events or fetch missing events, if it can't.
    pub failure: Option<String>,
    /// Number of gaps that this node has reported to consumers since it started.
    pub gaps: u64,
    /// The state of the webhook, if this node has one.
    pub webhook: Option<WebhookStatus>,
}

/// The state of the webhook on one node. Counters start at zero when the node starts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct WebhookStatus {
    /// The endpoint, with its password masked.
    pub endpoint: String,
    /// The name of the cluster in request bodies.
    pub service_id: Option<String>,
    /// Whether this node is the node that delivers events.
    pub is_leader: bool,
    /// The log index up to which events have been delivered.
    pub delivered_index: u64,
    /// Age of the oldest undelivered event. It is zero if there is none, and on followers.
    pub lag: Duration,
    /// Number of requests that the endpoint accepted.
    pub requests_succeeded: u64,
    /// Number of requests that failed.
    pub requests_failed: u64,
    /// Number of requests that repeated a failed request.
    pub retries: u64,
    /// Number of request bodies that were dropped after their last attempt.
    pub bodies_dropped: u64,
    /// Total size in bytes of the accepted request bodies.
    pub bytes_sent: u64,
    /// The error of the latest request, if that request failed.
    pub failure: Option<String>,
}

/// The cluster's change feed, as one node serves it.
#[async_trait]
pub trait ChangeFeed: Send + Sync {
    /// Returns the cursor for the first read of a consumer without a position.
    ///
    /// # Errors
    ///
    /// See [`FeedError`].
    async fn start(&self, start: FeedStart) -> Result<Cursor, FeedError>;

    /// Returns the events after `after`, and waits up to `wait_max` if there are none yet. Missing
    /// events are reported as a gap, and are never skipped silently.
    ///
    /// The batch ends with the first log entry at which its stored size reaches `bytes_max`. The
    /// future may be dropped at any time.
    ///
    /// # Errors
    ///
    /// See [`FeedError`].
    async fn read(
        &self,
        after: Cursor,
        bytes_max: usize,
        wait_max: Duration,
    ) -> Result<ChangeBatch, FeedError>;

    /// Like [`read`](Self::read), but doesn't decode the events, and leaves large ones on the disk.
    async fn read_encoded(
        &self,
        after: Cursor,
        bytes_max: usize,
        wait_max: Duration,
    ) -> Result<EncodedBatch, FeedError> {
        let batch = self.read(after, bytes_max, wait_max).await?;
        let entries = batch.records.iter().map(Into::into).collect();
        Ok(EncodedBatch::new(entries, batch.next))
    }

    /// Waits until this node is the leader. Returns the newest cursor that a reachable member knows
    /// to be delivered to the webhook, if any. The call may also wait until the feed is on.
    async fn wait_for_leadership(&self) -> Option<Cursor>;

    /// Waits until this node is not the leader.
    async fn wait_for_leadership_loss(&self);

    /// Stores the cursor up to which the webhook has received the events, and sends that cursor to
    /// the other members in the background. A member that misses it can only cause duplicates.
    async fn record_delivered(&self, cursor: Cursor);

    /// Waits briefly until the other members have the last recorded cursor. Call it before a
    /// shutdown, after which the next leader can't request the cursor from this node.
    async fn flush_delivered(&self) {}

    /// Publishes the state of this node's webhook in [`status`](Self::status).
    fn report_webhook(&self, status: WebhookStatus);

    /// Returns the state of the feed without waiting.
    fn status(&self) -> FeedStatus;
}
