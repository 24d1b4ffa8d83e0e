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
const PIECE_BYTES: usize = 1 << 20;
const PIECES: usize = 4;

/// Capacity of a pipe that holds a whole file: at least 1 GiB.
const BUFFERED_PIECES: usize = 1024;

enum Piece {
    Bytes(Bytes),
    End,
}

/// The receiving end of a pipe that streams a file.
pub struct Content {
    pieces: mpsc::Receiver<Piece>,
}

impl Content {
    /// Creates a pipe and returns both ends.
    #[must_use]
    pub fn pipe() -> (ContentWriter, Self) {
        Self::with_capacity(PIECES)
    }

    /// Creates a pipe for a writer that finishes before the reader starts.
    pub(crate) fn buffered() -> (ContentWriter, Self) {
        Self::with_capacity(BUFFERED_PIECES)
    }

    fn with_capacity(capacity: usize) -> (ContentWriter, Self) {
        let (to, pieces) = mpsc::channel(capacity);
        let writer = ContentWriter {
            to,
            piece: Vec::new(),
        };
        (writer, Self { pieces })
    }

    /// Returns the next chunk, or `None` at the end of the file.
    ///
    /// # Errors
    ///
    /// Fails if the writer was dropped before it finished.
    pub async fn next(&mut self) -> io::Result<Option<Bytes>> {
        read(self.pieces.recv().await)
    }

    /// Blocking version of [`next`](Self::next).
    ///
    /// # Errors
    ///
    /// Fails if the writer was dropped before it finished.
    pub fn blocking_next(&mut self) -> io::Result<Option<Bytes>> {
        read(self.pieces.blocking_recv())
    }
}

fn read(piece: Option<Piece>) -> io::Result<Option<Bytes>> {
    match piece {
        Some(Piece::Bytes(bytes)) => Ok(Some(bytes)),
        Some(Piece::End) => Ok(None),
        None => Err(io::Error::new(
            ErrorKind::UnexpectedEof,
            "the data stream ended before the file was complete",
        )),
    }
}

/// The sending end of a pipe that streams a file. Its [`Write`] implementation may block.
pub struct ContentWriter {
    to: mpsc::Sender<Piece>,
    piece: Vec<u8>,
}

impl ContentWriter {
    /// Sends the buffered bytes and marks the file as complete.
    ///
    /// # Errors
    ///
    /// Fails if the receiver was dropped.
    pub fn finish(mut self) -> io::Result<()> {
        self.send()?;
        self.push(Piece::End)
    }

    /// Sends a chunk from asynchronous code.
    ///
    /// # Errors
    ///
    /// Fails if the receiver was dropped.
    pub async fn pass(&self, piece: Bytes) -> io::Result<()> {
        let sent = self.to.send(Piece::Bytes(piece)).await;
        sent.map_err(|_| gone())
    }

    /// Marks the file as complete from asynchronous code. A dropped receiver is not an error.
    pub async fn end(self) {
        self.to.send(Piece::End).await.ok();
    }

    fn send(&mut self) -> io::Result<()> {
        if self.piece.is_empty() {
            return Ok(());
        }
        let piece = Bytes::from(std::mem::take(&mut self.piece));
        self.push(Piece::Bytes(piece))
    }

    /// Blocks only if the pipe is full: `blocking_send` panics on a runtime's own thread.
    fn push(&self, piece: Piece) -> io::Result<()> {
        match self.to.try_send(piece) {
            Err(TrySendError::Full(piece)) => self.to.blocking_send(piece).map_err(|_| gone()),
            sent => sent.map_err(|_| gone()),
        }
    }
}

fn gone() -> io::Error {
    io::Error::new(ErrorKind::BrokenPipe, "the receiver of the data stream was closed")
}

impl Write for ContentWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.piece.extend_from_slice(bytes);
        if self.piece.len() >= PIECE_BYTES {
            self.send()?;
        }
        Ok(bytes.len())
    }

    /// Does nothing: a chunk is sent once it is full.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
