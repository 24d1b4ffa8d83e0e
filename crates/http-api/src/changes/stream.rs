//! One consumer's stream, which turns batches of the feed into chunks of the response body.

use super::limits::Slot;
use super::message;
use super::render::{Chunk, Renderer, is_large};
use super::request::{StreamRequest, TableFilter};
use crate::access::auth::{Authorizer, header};
use crate::response::ApiError;
use crate::response::budget::ReservedBody;
use crate::router::Call;
use bytes::Bytes;
use sqlrep_access::AuthCache;
use sqlrep_changes::{Cursor, Position};
use sqlrep_service::{ChangeBatch, ChangeFeed, FeedError};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Stored size at which a batch ends.
const BATCH_BYTES: usize = 32 << 10;

/// Time without a message after which a heartbeat is sent. It is well below the idle timeouts of
/// common proxies.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);

/// Maximum wait of a read for a stream that has an end. A read waits for events, but log entries
/// without events can reach the end too.
const END_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The credentials of a stream. They are checked before every chunk, because a user can be removed
/// and a token can expire.
pub(super) struct Consumer {
    authorizer: Arc<Authorizer>,
    header: Box<[u8]>,
    cache: AuthCache,
}

impl Consumer {
    pub(super) fn new(authorizer: Arc<Authorizer>, call: &Call<'_>) -> Self {
        Self {
            authorizer,
            header: header(call).into(),
            cache: AuthCache::default(),
        }
    }

    pub(super) async fn authorize(&self) -> Result<(), ApiError> {
        let authorizer = &self.authorizer;
        authorizer
            .authorize_changes(&self.header, &self.cache)
            .await
    }
}

pub(super) struct ChangeStream {
    feed: Arc<dyn ChangeFeed>,
    slot: Slot,
    consumer: Consumer,
    tables: Arc<TableFilter>,
    /// Every selected event up to this cursor has been passed to the connection.
    cursor: Cursor,
    until: Option<Position>,
    /// The first message and the first batch, until they are sent.
    start: Option<Bytes>,
    first_batch: Option<ChangeBatch>,
    heartbeat_at: Instant,
    has_ended: bool,
}

impl ChangeStream {
    /// Opens a stream. It reads the first batch, so that a feed that can't serve the position fails
    /// the request, and so that the first ID names the cluster.
    pub(super) async fn open(
        feed: Arc<dyn ChangeFeed>,
        slot: Slot,
        consumer: Consumer,
        request: StreamRequest,
        warnings: &[String],
    ) -> Result<Self, ApiError> {
        let mut cursor = request.after.resolve(&*feed).await?;
        let until = match request.until {
            Some(until) => Some(until.resolve(&*feed).await?),
            None => None,
        };
        let batch = feed.read(cursor, BATCH_BYTES, Duration::ZERO).await?;
        cursor.cluster = cursor.cluster.or(batch.next.cluster);
        let until_cluster = until.and_then(|until| until.cluster);
        // If both positions belong to a former cluster, the stream begins with a gap instead.
        if until_cluster.is_some() && ![cursor.cluster, batch.next.cluster].contains(&until_cluster)
        {
            let cause = "invalid value for until: the position belongs to another cluster";
            return Err(ApiError::BadRequest(cause.to_owned()));
        }
        Ok(Self {
            feed,
            slot,
            consumer,
            tables: Arc::new(request.tables),
            cursor,
            until: until.map(|until| until.position),
            start: Some(message::start(cursor, until, warnings)),
            first_batch: Some(batch),
            heartbeat_at: Instant::now() + HEARTBEAT_INTERVAL,
            has_ended: false,
        })
    }

    /// Waits for the next chunk of the response body. Returns `None` at the end of the stream.
    pub(super) async fn next(&mut self) -> Option<Bytes> {
        if self.start.is_some() || self.has_ended {
            return self.start.take();
        }
        let streams = self.slot.streams.clone();
        let chunk = tokio::select! {
            biased;
            error = streams.closed() => Err(error),
            chunk = self.next_messages() => chunk,
        };
        Some(chunk.unwrap_or_else(|error| {
            self.has_ended = true;
            message::error(Some(self.cursor), &error)
        }))
    }

    /// Reads until there is something to send. Cancel safe: the cursor passes a message only when
    /// that message is returned.
    async fn next_messages(&mut self) -> Result<Bytes, ApiError> {
        let mut reserved = None;
        loop {
            let chunk = self.next_chunk().await?;
            if chunk.text.is_empty() {
                (self.cursor, reserved) = (chunk.cursor, None);
                // Skipping a long backlog may never have to wait for the feed.
                tokio::task::yield_now().await;
                continue;
            }
            let (streams, bytes) = (&self.slot.streams, chunk.text.len());
            let Some(reservation) = streams.try_reserve(bytes, reserved.take()) else {
                // The batch is read again, so that a waiting stream holds no memory.
                drop(chunk);
                reserved = Some(streams.reserve(bytes).await);
                continue;
            };
            self.consumer.authorize().await?;
            (self.cursor, self.has_ended) = (chunk.cursor, chunk.is_last);
            self.heartbeat_at = Instant::now() + HEARTBEAT_INTERVAL;
            return Ok(ReservedBody::bytes(chunk.text, reservation));
        }
    }

    /// Reads and renders the next batch. Only a few streams hold a large batch at a time, and they
    /// render it on the blocking pool. The other streams drop the batch, and read it again in turn.
    async fn next_chunk(&mut self) -> Result<Chunk, ApiError> {
        let mut batch = self.read().await?;
        let renderer = Renderer {
            tables: self.tables.clone(),
            cursor: self.cursor,
            until: self.until,
            is_heartbeat_due: Instant::now() >= self.heartbeat_at,
        };
        if !is_large(&batch) {
            return Ok(renderer.render(batch));
        }
        let renderers = self.slot.streams.renderers.clone();
        let permit = match renderers.clone().try_acquire_owned() {
            Ok(permit) => permit,
            Err(_) => {
                drop(batch);
                let permit = renderers.acquire_owned().await;
                batch = self.read().await?;
                permit.expect("the semaphore is never closed")
            }
        };
        // The job holds the permit, because it continues if the consumer disconnects.
        let rendered = tokio::task::spawn_blocking(move || (renderer.render(batch), permit)).await;
        let failed = |error| FeedError::Unavailable(format!("failed to render events: {error}"));
        Ok(rendered.map_err(failed)?.0)
    }

    async fn read(&mut self) -> Result<ChangeBatch, ApiError> {
        if let Some(batch) = self.first_batch.take() {
            return Ok(batch);
        }
        let mut wait_max = self.heartbeat_at.saturating_duration_since(Instant::now());
        if self.until.is_some() {
            wait_max = wait_max.min(END_CHECK_INTERVAL);
        }
        Ok(self.feed.read(self.cursor, BATCH_BYTES, wait_max).await?)
    }
}
