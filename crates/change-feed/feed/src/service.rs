//! The feed's entry points: its background work, and the calls of consumers.

use super::feed::Feed;
use super::read;
use sqlrep_async_impl::async_impl;
use sqlrep_changes::Cursor;
use sqlrep_changes::encoded::EncodedBatch;
use sqlrep_core::Binding;
use sqlrep_service::{ChangeBatch, ChangeFeed, FeedError, FeedStart, FeedStatus, WebhookStatus};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

impl Feed {
    /// Runs the feed's background work. Never returns.
    pub async fn run(self: Arc<Self>) {
        tokio::join!(
            biased;
            Box::pin(self.fill_holes()),
            Box::pin(self.announce_delivered()),
        );
    }

    pub fn of(self: &Arc<Self>, database: Binding) -> Arc<dyn ChangeFeed> {
        let feed = self.clone();
        Arc::new(DatabaseFeed { feed, database })
    }
}

/// The events of one database. The status and the webhook's position are those of the node.
struct DatabaseFeed {
    feed: Arc<Feed>,
    database: Binding,
}

#[async_impl]
impl ChangeFeed for DatabaseFeed {
    async fn start(&self, start: FeedStart) -> Result<Cursor, FeedError> {
        self.feed.first_cursor(self.database.id, start).await
    }

    async fn read(
        &self,
        after: Cursor,
        bytes_max: usize,
        wait_max: Duration,
    ) -> Result<ChangeBatch, FeedError> {
        let batch = self.read_encoded(after, bytes_max, wait_max).await?;
        self.feed
            .decode(batch)
            .await
            .map_err(FeedError::Unavailable)
    }

    async fn read_encoded(
        &self,
        after: Cursor,
        bytes_max: usize,
        wait_max: Duration,
    ) -> Result<EncodedBatch, FeedError> {
        read::Reading::new(&self.feed, self.database, after, bytes_max)
            .run(wait_max)
            .await
    }

    async fn wait_for_leadership(&self) -> Option<Cursor> {
        self.feed.take_over_delivery().await
    }

    async fn wait_for_leadership_loss(&self) {
        if let Ok(leadership) = self.feed.member.leadership() {
            leadership.lost().await;
        }
    }

    async fn record_delivered(&self, cursor: Cursor) {
        self.feed.announce(cursor).await;
    }

    async fn flush_delivered(&self) {
        self.feed.wait_until_sent().await;
    }

    fn report_webhook(&self, status: WebhookStatus) {
        self.feed.webhook.send_replace(Some(status));
    }

    fn status(&self) -> FeedStatus {
        let (log, enabled) = (
            self.feed.log().status(),
            self.feed.recorder.since().is_some(),
        );
        let mut status = FeedStatus::default();
        status.enabled = enabled;
        status.complete_after = enabled.then_some(log.complete_after);
        status.newest_index = log.newest_index;
        status.bytes = log.bytes;
        status.bytes_max = self.feed.recorder.bytes_max;
        status.failure = log.failure.or_else(|| self.feed.stall.borrow().clone());
        status.gaps = self.feed.gaps.load(Ordering::Relaxed);
        status.webhook = self.feed.webhook.borrow().clone();
        status
    }
}
