//! Reads messages from a client, enforcing size limits and a minimum transfer rate.

use crate::Options;
use crate::failure::{Failure, code};
use crate::request::INTERRUPT;
use crate::wire::{HEAD_BYTES, Head};
use futures_util::FutureExt;
use sqlrep_env::{Room, Share};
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
    pub(crate) head: Head,
    pub(crate) body: Vec<u8>,
    /// Memory reserved for the body, released on drop.
    _share: Share,
}

/// The reason why no more messages can be read.
#[derive(Debug)]
pub(crate) enum End {
    /// The client disconnected or timed out.
    Gone(io::Error),
    /// The message was rejected. The failure is sent to the client before the connection closes.
    Refused(Failure),
}

impl From<io::Error> for End {
    fn from(error: io::Error) -> Self {
        Self::Gone(error)
    }
}

pub(crate) struct Input<R> {
    reader: BufReader<R>,
    /// A message that was read while a response was being sent.
    ahead: Option<Message>,
    message_bytes_max: usize,
    stall_max: Duration,
    traffic: Arc<Room>,
}

impl<R: AsyncRead + Unpin> Input<R> {
    pub(crate) fn new(reader: R, options: &Options, traffic: &Arc<Room>) -> Self {
        Self {
            reader: BufReader::new(reader),
            ahead: None,
            message_bytes_max: options.message_bytes_max,
            stall_max: options.stall_max,
            traffic: traffic.clone(),
        }
    }

    async fn exactly(&mut self, bytes: &mut [u8]) -> io::Result<()> {
        let read = timeout(self.stall_max, self.reader.read_exact(bytes)).await;
        read.map_err(io::Error::from)?.map(drop)
    }

    /// Reads the protocol version, which is the first word of a connection.
    pub(crate) async fn version(&mut self) -> io::Result<u64> {
        let mut word = [0; 8];
        self.exactly(&mut word).await?;
        Ok(u64::from_le_bytes(word))
    }

    /// Waits until data is available, or fails if the connection closes. Cancel safe.
    pub(crate) async fn waiting(&mut self) -> io::Result<()> {
        if self.ahead.is_some() {
            return Ok(());
        }
        match self.reader.fill_buf().await? {
            [] => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(()),
        }
    }

    /// Waits until the client disconnects. Cancel safe.
    pub(crate) async fn gone(&mut self) -> io::Error {
        match self.waiting().await {
            Err(error) => error,
            // The client sent more data. That data, and any disconnect after it, is handled later.
            Ok(()) => std::future::pending().await,
        }
    }

    /// Reads the next message.
    pub(crate) async fn message(&mut self) -> Result<Message, End> {
        if let Some(message) = self.ahead.take() {
            return Ok(message);
        }
        let mut head = [0; HEAD_BYTES];
        self.exactly(&mut head).await?;
        let head = Head::read(head);
        let bytes = usize::try_from(head.body_bytes).unwrap_or(usize::MAX);
        if bytes > self.message_bytes_max {
            let most = self.message_bytes_max;
            let text = format!("message too large: it has {bytes} bytes, and the limit is {most}");
            return Err(End::Refused(Failure::new(code::TOO_BIG, text)));
        }
        let mut share = self.traffic.share();
        if bytes > SMALL_BYTES_MAX && !share.grow(bytes) {
            let text = "too many large messages are in flight; try again later";
            return Err(End::Refused(Failure::new(code::BUSY, text)));
        }
        let mut body = Vec::new();
        while body.len() < bytes {
            let from = body.len();
            body.resize(bytes.min(from + PROGRESS_BYTES), 0);
            self.exactly(&mut body[from..]).await?;
        }
        Ok(Message {
            head,
            body,
            _share: share,
        })
    }

    /// Returns whether the client has sent an INTERRUPT. Returns `false` immediately if no message
    /// has started to arrive.
    pub(crate) async fn interrupted(&mut self) -> Result<bool, End> {
        if self.ahead.is_some() {
            return Ok(false);
        }
        match self.waiting().now_or_never() {
            None => return Ok(false),
            Some(waiting) => waiting?,
        }
        let message = self.message().await?;
        if message.head.kind == INTERRUPT {
            return Ok(true);
        }
        self.ahead = Some(message);
        Ok(false)
    }
}
