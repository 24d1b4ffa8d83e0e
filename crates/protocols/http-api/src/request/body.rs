//! Reads a request body into memory, enforcing size limits and a minimum transfer rate.

use crate::Options;
use crate::body_memory::BodyMemory;
use crate::response::ApiError;
use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt;
use hyper::body::Body;
use std::pin::{Pin, pin};
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// An error from the underlying body stream.
type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Maximum number of bytes of a rejected body that are read and discarded. Many clients don't read
/// the response until they have sent the whole body.
const DRAIN_BYTES_MAX: usize = 1 << 30;

/// Minimum number of bytes that must arrive within the body timeout.
const PROGRESS_BYTES: usize = 256 << 10;

/// Reads the whole body. A body that arrives in one chunk, which is the usual case, isn't copied.
///
/// Only the bytes received are charged to `reservation`, not the declared length. Otherwise a few
/// slow clients could exhaust the memory budget.
///
/// If `expects_continue` is set, the client sent `Expect: 100-continue` and waits before it sends
/// the body, so a rejected body isn't drained.
pub(crate) async fn read<B>(
    body: B,
    options: &Options,
    reservation: &mut BodyMemory,
    expects_continue: bool,
) -> Result<Bytes, ApiError>
where
    B: Body<Data = Bytes>,
    B::Error: Into<BoxError>,
{
    let mut incoming = IncomingBody {
        announced: usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX),
        body: pin!(body),
        idle_max: options.body_timeout,
        until: Instant::now() + options.body_timeout,
        received: 0,
        next_progress: PROGRESS_BYTES,
    };
    let limit = size_limit(options, reservation);
    let read = incoming.collect(limit, reservation).await;
    let is_rejected = matches!(
        read,
        Err(ApiError::BodyTooLarge { .. } | ApiError::RequestMemoryFull)
    );
    if is_rejected && !expects_continue {
        // The buffered data has been dropped. Errors while draining don't change the response.
        reservation.release();
        while incoming.received < DRAIN_BYTES_MAX && matches!(incoming.next().await, Ok(Some(_))) {}
    }
    read
}

/// Returns the size of the largest body that can ever be accepted, and the flag that sets it.
fn size_limit(options: &Options, reservation: &BodyMemory) -> (usize, &'static str) {
    let limit = options.body_bytes_max.min(reservation.capacity());
    match options.caller.bodies_bytes_max == Some(limit) {
        true => (limit, "--client-bytes"),
        false => (limit, "--memory"),
    }
}

/// A request body that is being received.
struct IncomingBody<'a, B> {
    body: Pin<&'a mut B>,
    announced: usize,
    /// Time within which [`PROGRESS_BYTES`], or the rest of the body, must arrive.
    idle_max: Duration,
    until: Instant,
    received: usize,
    next_progress: usize,
}

impl<B> IncomingBody<'_, B>
where
    B: Body<Data = Bytes>,
    B::Error: Into<BoxError>,
{
    /// Returns the next chunk, or `None` at the end of the body.
    async fn next(&mut self) -> Result<Option<Bytes>, ApiError> {
        loop {
            let frame = timeout_at(self.until, self.body.frame()).await;
            let Some(frame) = frame.map_err(|_| ApiError::BodyTimeout)? else {
                return Ok(None);
            };
            let frame = frame.map_err(|error| ApiError::BodyUnreadable(error.into()))?;
            let Ok(chunk) = frame.into_data() else {
                continue;
            };
            self.received += chunk.len();
            if self.received >= self.next_progress {
                self.until = Instant::now() + self.idle_max;
                self.next_progress = self.received + PROGRESS_BYTES;
            }
            return Ok(Some(chunk));
        }
    }

    async fn collect(
        &mut self,
        (limit, flag): (usize, &'static str),
        reservation: &mut BodyMemory,
    ) -> Result<Bytes, ApiError> {
        if self.announced > limit {
            return Err(ApiError::BodyTooLarge { limit, flag });
        }
        let mut first = Bytes::new();
        let mut all = BytesMut::new();
        while let Some(chunk) = self.next().await? {
            if self.received > limit {
                return Err(ApiError::BodyTooLarge { limit, flag });
            }
            if !reservation.grow(chunk.len()) {
                return Err(ApiError::RequestMemoryFull);
            }
            if first.is_empty() && all.is_empty() {
                first = chunk;
                continue;
            }
            if all.is_empty() {
                all.extend_from_slice(&std::mem::take(&mut first));
            }
            all.extend_from_slice(&chunk);
        }
        Ok(if all.is_empty() { first } else { all.freeze() })
    }
}
