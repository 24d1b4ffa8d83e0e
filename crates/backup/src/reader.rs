//! Files of a replica as streams of bytes for a thread that may block, fetched ahead of it.

use crate::error::BackupError;
use crate::store::{Store, Stored};
use bytes::{Buf, Bytes};
use futures_util::{FutureExt, StreamExt, stream};
use sqlrep_ltx::LtxError;
use std::io::{self, Read};
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TryRecvError;

/// How a file is fetched: the length of a request, and how many are on their way at once.
#[derive(Clone, Copy)]
pub(crate) struct Pace {
    piece_bytes: u64,
    requests: usize,
}

/// For one file after the other.
pub(crate) const FAST: Pace = Pace {
    piece_bytes: 1 << 20,
    requests: 4,
};

/// For many files side by side.
pub(crate) const LEAN: Pace = Pace {
    piece_bytes: 256 << 10,
    requests: 1,
};

/// Pieces that wait to be read.
const WAITING: usize = 2;

/// A file that is being fetched. Dropping it ends that.
pub(crate) struct Reader {
    pieces: mpsc::Receiver<Result<Bytes, BackupError>>,
    piece: Bytes,
}

impl Reader {
    /// Begins to fetch `file`.
    pub(crate) fn start(store: Arc<dyn Store>, file: Stored, pace: Pace) -> Self {
        let (to, pieces) = mpsc::channel(WAITING);
        if store.is_inline() {
            let whole = store.read(file.id, 0..file.bytes).now_or_never();
            let whole = whole.expect("an inline store reads without waiting");
            to.try_send(whole).expect("the channel is new");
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
                // Nobody reads on.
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

/// An error met while `file` was read: the place's own if it comes from there, else damage.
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
