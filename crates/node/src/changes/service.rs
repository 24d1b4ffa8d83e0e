//! The feed's entry points: its background work, and the calls of consumers.

use super::feed::Feed;
use super::read;
use async_trait::async_trait;
use sqlrep_changes::Cursor;
use sqlrep_changes::encoded::EncodedBatch;
use sqlrep_service::{ChangeBatch, ChangeFeed, FeedError, FeedStart, FeedStatus, WebhookStatus};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

impl Feed {
    /// Runs the feed's background work. Never returns.
    pub(crate) async fn run(self: Arc<Self>) {
        tokio::join!(
            biased;
            Box::pin(self.fill_holes()),
            Box::pin(self.announce_delivered()),
        );
    }
}

#[async_trait]
impl ChangeFeed for Feed {
    async fn start(&self, start: FeedStart) -> Result<Cursor, FeedError> {
        self.first_cursor(start).await
    }

    async fn read(
        &self,
        after: Cursor,
        bytes_max: usize,
        wait_max: Duration,
    ) -> Result<ChangeBatch, FeedError> {
        let batch = self.read_encoded(after, bytes_max, wait_max).await?;
        self.decode(batch).await.map_err(FeedError::Unavailable)
    }

    async fn read_encoded(
        &self,
        after: Cursor,
        bytes_max: usize,
        wait_max: Duration,
    ) -> Result<EncodedBatch, FeedError> {
        read::Reading::new(self, after, bytes_max)
            .run(wait_max)
            .await
    }

    async fn wait_for_leadership(&self) -> Option<Cursor> {
        self.take_over_delivery().await
    }

    async fn wait_for_leadership_loss(&self) {
        if let Ok(leadership) = self.member.leadership() {
            leadership.lost().await;
        }
    }

    async fn record_delivered(&self, cursor: Cursor) {
        self.announce(cursor).await;
    }

    async fn flush_delivered(&self) {
        self.wait_until_sent().await;
    }

    fn report_webhook(&self, status: WebhookStatus) {
        self.webhook.send_replace(Some(status));
    }

    fn status(&self) -> FeedStatus {
        let (log, enabled) = (self.log().status(), self.recorder.since().is_some());
        let mut status = FeedStatus::default();
        status.enabled = enabled;
        status.complete_after = enabled.then_some(log.complete_after);
        status.newest_index = log.newest_index;
        status.bytes = log.bytes;
        status.bytes_max = self.recorder.bytes_max;
        status.failure = log.failure.or_else(|| self.stall.borrow().clone());
        status.gaps = self.gaps.load(Ordering::Relaxed);
        status.webhook = self.webhook.borrow().clone();
        status
    }
}
