//! Reads requests from a connection's stream, and writes responses to it.

use bytes::{Buf, BytesMut};
use sqlrep_disk::SharedFile;
use sqlrep_pages_wire::{HEADER_BYTES, Message, WireError, body_length};
use std::io;
use std::sync::mpsc::SyncSender;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// Minimum free space for a read. Most requests are much smaller.
const READ_BYTES_MIN: usize = 512;

/// The buffer is freed after a request that is larger than this.
const KEPT_BYTES_MAX: usize = 32 << 10;

pub(super) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

pub(super) struct Frames {
    stream: Box<dyn Stream>,
    received: BytesMut,
    /// Takes the file that the stream sends with its next write, if the stream can send files.
    pub(super) files: Option<SyncSender<SharedFile>>,
}

impl Frames {
    pub(super) fn new(stream: Box<dyn Stream>) -> Self {
        Self {
            stream,
            received: BytesMut::new(),
            files: None,
        }
    }

    /// Returns the next request, or `None` once the client is gone. This method is cancel safe.
    pub(super) async fn receive<M: Message>(&mut self) -> Result<Option<M>, WireError> {
        loop {
            let header = self.received.first_chunk().copied();
            let length = HEADER_BYTES + header.map_or(Ok(0), body_length)?;
            if let Some(body) = self.received.get(HEADER_BYTES..length) {
                let request = M::decode(body)?;
                self.received.advance(length);
                if length > KEPT_BYTES_MAX {
                    self.received = BytesMut::from(&self.received[..]);
                }
                return Ok(Some(request));
            }
            let missing = length - self.received.len();
            self.received.reserve(missing + READ_BYTES_MIN);
            // A reset connection means the same as a closed one.
            if !matches!(self.stream.read_buf(&mut self.received).await, Ok(1..)) {
                return Ok(None);
            }
        }
    }

    pub(super) async fn send(&mut self, response: &(impl Message + Sync)) -> io::Result<()> {
        let mut frame = Vec::new();
        response.encode(&mut frame);
        self.stream.write_all(&frame).await?;
        self.stream.flush().await
    }
}
