//! One consumer's stream, which turns batches of the feed into chunks of the response body.

use super::limits::Slot;
use super::message;
use super::request::{StreamRequest, TableFilter};
use crate::access::auth::{Authorizer, header};
use crate::response::ApiError;
use crate::response::budget::ReservedBody;
use crate::router::Call;
use bytes::Bytes;
use sqlrep_access::AuthCache;
use sqlrep_changes::{Cursor, Event, GapReason, Position, Record};
use sqlrep_service::{ChangeBatch, ChangeFeed};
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

/// The messages of one batch.
struct Chunk {
    text: Vec<u8>,
    /// The stream's cursor after these messages.
    cursor: Cursor,
    is_last: bool,
}

pub(super) struct ChangeStream {
    feed: Arc<dyn ChangeFeed>,
    slot: Slot,
    consumer: Consumer,
    tables: TableFilter,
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
        Ok(Self {
            feed,
            slot,
            consumer,
            tables: request.tables,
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
            let batch = self.read().await?;
            let chunk = self.render(batch);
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

    fn render(&self, batch: ChangeBatch) -> Chunk {
        let at = |position| Cursor {
            position,
            cluster: batch.next.cluster,
        };
        let (mut text, mut passed) = (Vec::new(), self.cursor.position);
        for record in batch.records {
            if self.is_past_end(&record, passed) {
                break;
            }
            passed = record.position;
            message::record(&mut text, &record, at(passed), &self.tables);
        }
        let reached_end = self.until.filter(|until| *until <= batch.next.position);
        let cursor = reached_end.map_or(batch.next, |until| at(until.max(passed)));
        if reached_end.is_some() {
            message::position(&mut text, "end", cursor);
        } else if text.is_empty() && Instant::now() >= self.heartbeat_at {
            message::position(&mut text, "heartbeat", cursor);
        }
        Chunk {
            text,
            cursor,
            is_last: reached_end.is_some(),
        }
    }

    /// Returns whether a record says nothing about the changes up to the end of the stream. A gap
    /// can reach back to `previous`, the position of the event before it.
    fn is_past_end(&self, record: &Record, previous: Position) -> bool {
        let Some(until) = self.until else {
            return false;
        };
        match record.event {
            Event::Gap(GapReason::OtherHistory) => false,
            Event::Gap(GapReason::TooLarge | GapReason::CaptureFailed)
            | Event::Transaction(_)
            | Event::Replaced => record.position > until,
            Event::Gap(_) => previous >= until,
        }
    }
}
