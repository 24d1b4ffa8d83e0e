//! A bounded pipe that streams a file's bytes from the thread that produces them to the store that
//! uploads them.
//!
//! Invariant: a stream that ends without [`ContentWriter::finish`] is reported as an error and is
//! never mistaken for a complete file.

use bytes::Bytes;
use std::io::{self, ErrorKind, Write};
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;

/// Size of a chunk, and the maximum number of queued chunks.
const CHUNK_BYTES: usize = 1 << 20;
const QUEUED_CHUNKS: usize = 4;

/// Capacity of a pipe that holds a whole file: at least 1 GiB.
const BUFFERED_CHUNKS: usize = 1024;

enum Chunk {
    Bytes(Bytes),
    End,
}

/// The receiving end of a pipe that streams a file.
pub struct Content {
    chunks: mpsc::Receiver<Chunk>,
    #[cfg_attr(
        not(feature = "destinations"),
        allow(dead_code, reason = "only object stores need the size")
    )]
    expected_bytes: u64,
}

impl Content {
    /// Creates a pipe and returns both ends.
    #[must_use]
    pub fn pipe() -> (ContentWriter, Self) {
        Self::with_capacity(QUEUED_CHUNKS)
    }

    /// Creates a pipe for a writer that finishes before the reader starts.
    pub(crate) fn buffered() -> (ContentWriter, Self) {
        Self::with_capacity(BUFFERED_CHUNKS)
    }

    fn with_capacity(capacity: usize) -> (ContentWriter, Self) {
        let (to, chunks) = mpsc::channel(capacity);
        let writer = ContentWriter {
            to,
            chunk: Vec::new(),
        };
        let content = Self {
            chunks,
            expected_bytes: 0,
        };
        (writer, content)
    }

    /// Declares the approximate maximum size of the file. An object store needs it for a file of
    /// more than 160 GB, which it must divide into larger parts.
    #[must_use]
    pub fn with_expected_bytes(self, expected_bytes: u64) -> Self {
        Self {
            expected_bytes,
            ..self
        }
    }

    #[cfg(feature = "destinations")]
    pub(crate) fn expected_bytes(&self) -> u64 {
        self.expected_bytes
    }

    /// Returns the next chunk, or `None` at the end of the file.
    ///
    /// # Errors
    ///
    /// Fails if the writer was dropped before it finished.
    pub async fn next(&mut self) -> io::Result<Option<Bytes>> {
        read(self.chunks.recv().await)
    }

    /// Blocking version of [`next`](Self::next).
    ///
    /// # Errors
    ///
    /// Fails if the writer was dropped before it finished.
    pub fn blocking_next(&mut self) -> io::Result<Option<Bytes>> {
        read(self.chunks.blocking_recv())
    }
}

fn read(chunk: Option<Chunk>) -> io::Result<Option<Bytes>> {
    match chunk {
        Some(Chunk::Bytes(bytes)) => Ok(Some(bytes)),
        Some(Chunk::End) => Ok(None),
        None => Err(io::Error::new(
            ErrorKind::UnexpectedEof,
            "the data stream ended before the file was complete",
        )),
    }
}

/// The sending end of a pipe that streams a file. Its [`Write`] implementation may block.
pub struct ContentWriter {
    to: mpsc::Sender<Chunk>,
    chunk: Vec<u8>,
}

impl ContentWriter {
    /// Sends the buffered bytes and marks the file as complete.
    ///
    /// # Errors
    ///
    /// Fails if the receiver was dropped.
    pub fn finish(mut self) -> io::Result<()> {
        self.send()?;
        self.push(Chunk::End)
    }

    /// Sends a chunk from asynchronous code.
    ///
    /// # Errors
    ///
    /// Fails if the receiver was dropped.
    pub async fn send_chunk(&self, chunk: Bytes) -> io::Result<()> {
        let sent = self.to.send(Chunk::Bytes(chunk)).await;
        sent.map_err(|_| receiver_closed())
    }

    /// Marks the file as complete from asynchronous code. A dropped receiver is not an error.
    pub async fn end(self) {
        self.to.send(Chunk::End).await.ok();
    }

    fn send(&mut self) -> io::Result<()> {
        if self.chunk.is_empty() {
            return Ok(());
        }
        let chunk = Bytes::from(std::mem::take(&mut self.chunk));
        self.push(Chunk::Bytes(chunk))
    }

    /// Blocks only if the pipe is full: `blocking_send` panics on a runtime's own thread.
    fn push(&self, chunk: Chunk) -> io::Result<()> {
        match self.to.try_send(chunk) {
            Err(TrySendError::Full(chunk)) => {
                self.to.blocking_send(chunk).map_err(|_| receiver_closed())
            }
            sent => sent.map_err(|_| receiver_closed()),
        }
    }
}

fn receiver_closed() -> io::Error {
    io::Error::new(
        ErrorKind::BrokenPipe,
        "the receiver of the data stream was closed",
    )
}

impl Write for ContentWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.chunk.extend_from_slice(bytes);
        if self.chunk.len() >= CHUNK_BYTES {
            self.send()?;
        }
        Ok(bytes.len())
    }

    /// Does nothing: a chunk is sent once it is full.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
