//! Reads a request body into memory, enforcing size limits and a minimum transfer rate.

use crate::Options;
use crate::response::Refusal;
use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt;
use hyper::body::Body;
use sqlrep_env::Share;
use std::pin::{Pin, pin};
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// An error from the underlying body stream.
type Broken = Box<dyn std::error::Error + Send + Sync>;

/// Maximum number of bytes of a rejected body that are read and discarded. Many clients don't read
/// the response until they have sent the whole body.
const DROPPED_BYTES_MAX: usize = 1 << 30;

/// Minimum number of bytes that must arrive within the body timeout.
const PROGRESS_BYTES: usize = 256 << 10;

/// Reads the whole body. A body that arrives in one chunk, which is the usual case, isn't copied.
///
/// Only the bytes received are charged to `share`, not the declared length. Otherwise a few slow
/// clients could exhaust the memory budget.
///
/// If `expects_continue` is set, the client sent `Expect: 100-continue` and waits before it sends
/// the body, so a rejected body isn't drained.
pub(crate) async fn read<B>(
    body: B,
    options: &Options,
    share: &mut Share,
    asks: bool,
) -> Result<Bytes, Refusal>
where
    B: Body<Data = Bytes>,
    B::Error: Into<Broken>,
{
    let mut sent = Sent {
        announced: usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX),
        body: pin!(body),
        idle_max: options.body_timeout,
        until: Instant::now() + options.body_timeout,
        came: 0,
        due: PROGRESS_BYTES,
    };
    let read = sent.gather(options.body_bytes_max, share).await;
    let refused = matches!(
        read,
        Err(Refusal::BodyTooLarge { .. } | Refusal::BodiesFull)
    );
    if refused && !asks {
        // The buffered data has been dropped. Errors while draining don't change the response.
        share.give_back();
        while sent.came < DROPPED_BYTES_MAX && matches!(sent.next().await, Ok(Some(_))) {}
    }
    read
}

/// A request body that is being received.
struct Sent<'a, B> {
    body: Pin<&'a mut B>,
    announced: usize,
    /// Time within which [`PROGRESS_BYTES`], or the rest of the body, must arrive.
    idle_max: Duration,
    until: Instant,
    came: usize,
    due: usize,
}

impl<B> Sent<'_, B>
where
    B: Body<Data = Bytes>,
    B::Error: Into<Broken>,
{
    /// Returns the next chunk, or `None` at the end of the body.
    async fn next(&mut self) -> Result<Option<Bytes>, Refusal> {
        loop {
            let frame = timeout_at(self.until, self.body.frame()).await;
            let Some(frame) = frame.map_err(|_| Refusal::BodyTimeout)? else {
                return Ok(None);
            };
            let frame = frame.map_err(|error| Refusal::BodyBroken(error.into()))?;
            let Ok(piece) = frame.into_data() else {
                continue;
            };
            self.came += piece.len();
            if self.came >= self.due {
                self.until = Instant::now() + self.idle_max;
                self.due = self.came + PROGRESS_BYTES;
            }
            return Ok(Some(piece));
        }
    }

    async fn gather(&mut self, limit: usize, share: &mut Share) -> Result<Bytes, Refusal> {
        if self.announced > limit {
            return Err(Refusal::BodyTooLarge { limit });
        }
        let mut first = Bytes::new();
        let mut all = BytesMut::new();
        while let Some(piece) = self.next().await? {
            if self.came > limit {
                return Err(Refusal::BodyTooLarge { limit });
            }
            if !share.grow(piece.len()) {
                return Err(Refusal::BodiesFull);
            }
            if first.is_empty() && all.is_empty() {
                first = piece;
                continue;
            }
            if all.is_empty() {
                all.extend_from_slice(&std::mem::take(&mut first));
            }
            all.extend_from_slice(&piece);
        }
        Ok(if all.is_empty() { first } else { all.freeze() })
    }
}
