//! A blocking reader for backup files, with asynchronous read-ahead.

use crate::error::BackupError;
use crate::store::{Store, Stored};
use bytes::{Buf, Bytes};
use futures_util::{FutureExt, StreamExt, stream};
use sqlrep_ltx::LtxError;
use std::io::{self, Read};
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TryRecvError;

/// Read-ahead settings: the size of a request and the number of requests in flight.
#[derive(Clone, Copy)]
pub(crate) struct Pace {
    piece_bytes: u64,
    requests: usize,
}

/// Read-ahead for files that are read one after another.
pub(crate) const FAST: Pace = Pace {
    piece_bytes: 1 << 20,
    requests: 4,
};

/// Read-ahead with low memory use, for many files that are read concurrently.
pub(crate) const LEAN: Pace = Pace {
    piece_bytes: 256 << 10,
    requests: 1,
};

/// Maximum number of downloaded chunks queued for the reader.
const WAITING: usize = 2;

/// A download in progress. Dropping the reader cancels the download.
pub(crate) struct Reader {
    pieces: mpsc::Receiver<Result<Bytes, BackupError>>,
    piece: Bytes,
}

impl Reader {
    /// Starts downloading `file`.
    pub(crate) fn start(store: Arc<dyn Store>, file: Stored, pace: Pace) -> Self {
        let (to, pieces) = mpsc::channel(WAITING);
        if store.is_inline() {
            let whole = store.read(file.id, 0..file.bytes).now_or_never();
            let whole = whole.expect("an inline store reads without waiting");
            to.try_send(whole).expect("a new channel has free capacity");
            let piece = Bytes::new();
            return Self { pieces, piece };
        }
        tokio::spawn(async move {
            let length = pace.piece_bytes;
            let starts = (0..file.bytes.div_ceil(length)).map(|piece| piece * length);
            let read = |start: u64| {
                let (store, end) = (store.clone(), file.bytes.min(start + length));
                async move { store.read(file.id, start..end).await }
            };
            let mut pieces = stream::iter(starts).map(read).buffered(pace.requests);
            while let Some(piece) = pieces.next().await {
                // Sending fails if the reader was dropped.
                if to.send(piece).await.is_err() {
                    break;
                }
            }
        });
        Self {
            pieces,
            piece: Bytes::new(),
        }
    }
}

impl Read for Reader {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while self.piece.is_empty() {
            // Block only if necessary: `blocking_recv` panics on a runtime's own thread.
            let next = match self.pieces.try_recv() {
                Err(TryRecvError::Empty) => self.pieces.blocking_recv(),
                next => next.ok(),
            };
            match next {
                Some(piece) => self.piece = piece.map_err(io::Error::other)?,
                None => return Ok(0),
            }
        }
        let length = into.len().min(self.piece.len());
        self.piece.copy_to_slice(&mut into[..length]);
        Ok(length)
    }
}

/// Classifies an error from reading `file`. An error from the destination is returned unchanged;
/// any other error means that the file is damaged.
pub(crate) fn blamed(file: &dyn std::fmt::Display, source: LtxError) -> BackupError {
    match source {
        LtxError::Io(error) => match error.downcast::<BackupError>() {
            Ok(error) => error,
            Err(error) => BackupError::Damaged {
                file: file.to_string(),
                source: error.into(),
            },
        },
        source => BackupError::Damaged {
            file: file.to_string(),
            source,
        },
    }
}
