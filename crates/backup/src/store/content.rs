//! A file's bytes on their way from a thread that makes them to a place that stores them, a few pieces at a time.
//!
//! Invariant: what ends without [`ContentWriter::finish`] isn't a whole file, and is never taken for one.

use bytes::Bytes;
use std::io::{self, ErrorKind, Write};
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;

/// Bytes that travel at once, and how many such pieces wait.
const PIECE_BYTES: usize = 1 << 20;
const PIECES: usize = 4;

/// Capacity of a pipe that holds a whole file: at least 1 GiB.
const BUFFERED_PIECES: usize = 1024;

enum Piece {
    Bytes(Bytes),
    End,
}

/// The receiving end.
pub struct Content {
    pieces: mpsc::Receiver<Piece>,
}

impl Content {
    /// Both ends.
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

    /// The next piece; none behind the last one.
    ///
    /// # Errors
    ///
    /// The writer gave up.
    pub async fn next(&mut self) -> io::Result<Option<Bytes>> {
        read(self.pieces.recv().await)
    }

    /// The same on a thread that may block.
    ///
    /// # Errors
    ///
    /// The writer gave up.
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
            "what was to be stored broke off",
        )),
    }
}

/// The sending end, for a thread that may block.
pub struct ContentWriter {
    to: mpsc::Sender<Piece>,
    piece: Vec<u8>,
}

impl ContentWriter {
    /// Says that everything is written.
    ///
    /// # Errors
    ///
    /// Nobody stores it any more.
    pub fn finish(mut self) -> io::Result<()> {
        self.send()?;
        self.push(Piece::End)
    }

    /// Sends a piece from where nothing may block.
    ///
    /// # Errors
    ///
    /// Nobody stores it any more.
    pub async fn pass(&self, piece: Bytes) -> io::Result<()> {
        let sent = self.to.send(Piece::Bytes(piece)).await;
        sent.map_err(|_| gone())
    }

    /// Says that everything was passed. Nobody has to be there to hear it.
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
    io::Error::new(ErrorKind::BrokenPipe, "nobody stores it any more")
}

impl Write for ContentWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.piece.extend_from_slice(bytes);
        if self.piece.len() >= PIECE_BYTES {
            self.send()?;
        }
        Ok(bytes.len())
    }

    /// Pieces leave when they are long enough.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
