//! Reads messages from a client, enforcing size limits and a minimum transfer rate.

use crate::Options;
use crate::failure::{Failure, code};
use crate::request::INTERRUPT;
use crate::wire::{HEADER_BYTES, Header};
use futures_util::FutureExt;
use sqlrep_env::{MemoryBudget, Reservation};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, BufReader};
use tokio::time::timeout;

/// Number of bytes that must be transferred within `stall_max`.
pub(crate) const PROGRESS_BYTES: usize = 256 << 10;

/// Messages up to this size aren't charged to the memory budget. The connection limit bounds their
/// total size.
const SMALL_BYTES_MAX: usize = 64 << 10;

/// A message from a client.
pub(crate) struct Message {
    pub(crate) header: Header,
    pub(crate) body: Vec<u8>,
    /// Memory reserved for the body, released on drop.
    _reservation: Reservation,
}

/// The reason why no more messages can be read.
#[derive(Debug)]
pub(crate) enum Disconnect {
    /// The client disconnected or timed out.
    Closed(io::Error),
    /// The message was rejected. The failure is sent to the client before the connection closes.
    Rejected(Failure),
}

impl From<io::Error> for Disconnect {
    fn from(error: io::Error) -> Self {
        Self::Closed(error)
    }
}

pub(crate) struct Input<R> {
    reader: BufReader<R>,
    /// A message that was read while a response was being sent.
    pending: Option<Message>,
    message_bytes_max: usize,
    stall_max: Duration,
    traffic: Arc<MemoryBudget>,
}

impl<R: AsyncRead + Unpin> Input<R> {
    pub(crate) fn new(reader: R, options: &Options, traffic: &Arc<MemoryBudget>) -> Self {
        Self {
            reader: BufReader::new(reader),
            pending: None,
            // A message that exceeds the whole budget must not be reported as busy.
            message_bytes_max: options
                .message_bytes_max
                .min(traffic.capacity().max(SMALL_BYTES_MAX)),
            stall_max: options.stall_max,
            traffic: traffic.clone(),
        }
    }

    async fn read_exact(&mut self, bytes: &mut [u8]) -> io::Result<()> {
        let read = timeout(self.stall_max, self.reader.read_exact(bytes)).await;
        read.map_err(io::Error::from)?.map(drop)
    }

    /// Reads the protocol version, which is the first word of a connection.
    pub(crate) async fn version(&mut self) -> io::Result<u64> {
        let mut word = [0; 8];
        self.read_exact(&mut word).await?;
        Ok(u64::from_le_bytes(word))
    }

    /// Waits until data is available, or fails if the connection closes. Cancel safe.
    pub(crate) async fn readable(&mut self) -> io::Result<()> {
        if self.pending.is_some() {
            return Ok(());
        }
        match self.reader.fill_buf().await? {
            [] => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(()),
        }
    }

    /// Waits until the client disconnects. Cancel safe.
    pub(crate) async fn wait_for_disconnect(&mut self) -> io::Error {
        match self.readable().await {
            Err(error) => error,
            // The client sent more data. That data, and any disconnect after it, is handled later.
            Ok(()) => std::future::pending().await,
        }
    }

    /// Reads the next message.
    pub(crate) async fn message(&mut self) -> Result<Message, Disconnect> {
        if let Some(message) = self.pending.take() {
            return Ok(message);
        }
        let mut header = [0; HEADER_BYTES];
        self.read_exact(&mut header).await?;
        let header = Header::read(header);
        let bytes = usize::try_from(header.body_bytes).unwrap_or(usize::MAX);
        if bytes > self.message_bytes_max {
            let limit = self.message_bytes_max;
            let text = format!("message too large: it has {bytes} bytes, and the limit is {limit}");
            return Err(Disconnect::Rejected(Failure::new(code::TOO_BIG, text)));
        }
        let mut reservation = self.traffic.reservation();
        if bytes > SMALL_BYTES_MAX && !reservation.grow(bytes) {
            let text = "too many large messages are in flight; try again later";
            return Err(Disconnect::Rejected(Failure::new(code::BUSY, text)));
        }
        let mut body = Vec::new();
        while body.len() < bytes {
            let from = body.len();
            body.resize(bytes.min(from + PROGRESS_BYTES), 0);
            self.read_exact(&mut body[from..]).await?;
        }
        Ok(Message {
            header,
            body,
            _reservation: reservation,
        })
    }

    /// Returns whether the client has sent an INTERRUPT. Returns `false` immediately if no message
    /// has started to arrive.
    pub(crate) async fn interrupted(&mut self) -> Result<bool, Disconnect> {
        if self.pending.is_some() {
            return Ok(false);
        }
        match self.readable().now_or_never() {
            None => return Ok(false),
            Some(readable) => readable?,
        }
        let message = self.message().await?;
        if message.header.kind == INTERRUPT {
            return Ok(true);
        }
        self.pending = Some(message);
        Ok(false)
    }
}
