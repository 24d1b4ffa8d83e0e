//! One consumer's stream, which turns batches of the feed into chunks of the response body.

use super::message;
use super::render::Renderer;
use super::request::{StreamRequest, TableFilter};
use crate::access::auth::{Authorizer, header};
use crate::access::stream_limits::Slot;
use crate::request::Call;
use crate::response::ApiError;
use crate::response::budget::ReservedBody;
use bytes::Bytes;
use sqlrep_access::AuthCache;
use sqlrep_changes::encoded::{CHUNK_BYTES, Chunk, Chunks, EncodedBatch};
use sqlrep_changes::{Cursor, Position};
use sqlrep_service::{ChangeFeed, FeedError};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

/// Stored size at which a batch ends.
const BATCH_BYTES: usize = 32 << 10;

/// Size of a connection's unsent chunks at which its stream stops rendering.
const UNSENT_BYTES_MAX: usize = CHUNK_BYTES / 2;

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
    database: String,
    cache: AuthCache,
}

impl Consumer {
    pub(super) fn new(authorizer: Arc<Authorizer>, call: &Call<'_>) -> Self {
        Self {
            authorizer,
            header: header(call).into(),
            database: call.database.to_string(),
            cache: AuthCache::default(),
        }
    }

    pub(super) async fn authorize(&self) -> Result<(), ApiError> {
        let authorizer = &self.authorizer;
        authorizer
            .authorize_changes(&self.header, &self.database, &self.cache)
            .await
    }
}

/// A batch whose messages are being sent.
struct Sending {
    chunks: Chunks,
    next: Cursor,
    is_in_memory: bool,
    memory_bytes: usize,
    /// A batch needs a reservation to be kept from one chunk to the next.
    reservation: Option<Arc<OwnedSemaphorePermit>>,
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
    first_batch: Option<EncodedBatch>,
    sending: Option<Sending>,
    /// Whether the last chunk ended in the middle of a message.
    is_inside_message: bool,
    /// One permit for each byte that the connection may still buffer.
    unsent: Arc<Semaphore>,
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
        let batch = feed
            .read_encoded(cursor, BATCH_BYTES, Duration::ZERO)
            .await?;
        cursor.cluster = cursor.cluster.or(batch.next.cluster);
        let until_cluster = until.and_then(|until| until.cluster);
        // If both positions belong to a former cluster, the stream begins with a gap instead.
        if until_cluster.is_some() && ![cursor.cluster, batch.next.cluster].contains(&until_cluster)
        {
            let cause =
                "invalid value for until: the position belongs to another cluster or database";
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
            sending: None,
            is_inside_message: false,
            unsent: Arc::new(Semaphore::new(UNSENT_BYTES_MAX)),
            heartbeat_at: Instant::now() + HEARTBEAT_INTERVAL,
            has_ended: false,
        })
    }

    /// Waits for the next chunk of the response body. Returns `None` at the end of the stream.
    ///
    /// A failure in the middle of a message aborts the response. The consumer then discards that
    /// message, and learns the cause when it resumes.
    pub(super) async fn next(&mut self) -> Option<io::Result<Bytes>> {
        if self.start.is_some() || self.has_ended {
            return self.start.take().map(Ok);
        }
        let streams = self.slot.streams.clone();
        let chunk = tokio::select! {
            biased;
            error = streams.closed() => Err(error),
            chunk = self.next_messages() => chunk,
        };
        Some(chunk.or_else(|error| {
            self.has_ended = true;
            match self.is_inside_message {
                true => Err(io::Error::other(error.to_string())),
                false => Ok(message::error(Some(self.cursor), &error)),
            }
        }))
    }

    /// Reads until there is something to send. Cancel safe: the cursor passes a message only when
    /// that message is returned.
    async fn next_messages(&mut self) -> Result<Bytes, ApiError> {
        drop(self.unsent.acquire().await);
        let mut reserved = None;
        loop {
            let sending = match self.sending.take() {
                Some(sending) => sending,
                None => self.begin_batch().await?,
            };
            let (chunk, mut sending) = self.render(sending).await?;
            let (streams, bytes, next) = (&self.slot.streams, sending.memory_bytes, sending.next);
            if !chunk.is_last && sending.reservation.is_none() {
                sending.reservation = streams.try_reserve(bytes, reserved.take()).map(Arc::new);
                // Whole messages can be sent anyway, if the rest is cheap to read again.
                let can_resume = chunk.mark.is_some() && sending.is_in_memory;
                if sending.reservation.is_none() && !can_resume {
                    // The batch is read again, so that a waiting stream holds no memory.
                    drop((chunk, sending));
                    reserved = Some(streams.reserve(bytes).await);
                    continue;
                }
            }
            reserved = None;
            let reservation = sending.reservation.clone();
            self.sending = (!chunk.is_last && reservation.is_some()).then_some(sending);
            if chunk.text.is_empty() {
                self.cursor = next;
                // Skipping a long backlog may never have to wait for the feed.
                tokio::task::yield_now().await;
                continue;
            }
            let count = u32::try_from(chunk.text.len().min(UNSENT_BYTES_MAX)).expect("it is small");
            let unsent = self.unsent.clone().acquire_many_owned(count).await;
            self.consumer.authorize().await?;
            if let Some(position) = chunk.mark {
                self.cursor = Cursor { position, ..next };
            }
            self.is_inside_message = chunk.mark.is_none();
            self.has_ended = chunk.is_last && self.until.is_some_and(|end| end <= next.position);
            self.heartbeat_at = Instant::now() + HEARTBEAT_INTERVAL;
            return Ok(ReservedBody::bytes(chunk.text, (reservation, unsent)));
        }
    }

    async fn begin_batch(&mut self) -> Result<Sending, ApiError> {
        let batch = self.read().await?;
        let renderer = Renderer {
            tables: self.tables.clone(),
            cursor: self.cursor,
            until: self.until,
            is_heartbeat_due: Instant::now() >= self.heartbeat_at,
        };
        Ok(Sending {
            next: batch.next,
            is_in_memory: batch.is_in_memory(),
            memory_bytes: batch.memory_bytes(),
            reservation: None,
            chunks: Chunks::new(|out| renderer.render(batch, out)),
        })
    }

    /// Renders the next chunk, on the blocking pool if that reads from the disk.
    async fn render(&mut self, mut sending: Sending) -> Result<(Chunk, Sending), FeedError> {
        let failed = |why| FeedError::Unavailable(format!("failed to render events: {why}"));
        let chunk;
        if sending.is_in_memory {
            chunk = sending.chunks.next();
        } else {
            // The job holds the permit, because it continues if the consumer disconnects.
            let permit = self.slot.streams.renderers.clone().acquire_owned().await;
            let job = tokio::task::spawn_blocking(move || {
                let _permit = permit;
                (sending.chunks.next(), sending)
            });
            (chunk, sending) = job.await.map_err(|error| failed(error.to_string()))?;
        }
        let chunk = chunk.expect("a batch is dropped after its last chunk");
        Ok((chunk.map_err(|error| failed(error.to_string()))?, sending))
    }

    async fn read(&mut self) -> Result<EncodedBatch, ApiError> {
        if let Some(batch) = self.first_batch.take() {
            return Ok(batch);
        }
        let mut wait_max = self.heartbeat_at.saturating_duration_since(Instant::now());
        if self.until.is_some() {
            wait_max = wait_max.min(END_CHECK_INTERVAL);
        }
        let batch = self.feed.read_encoded(self.cursor, BATCH_BYTES, wait_max);
        Ok(batch.await?)
    }
}
