//! A blocking reader for backup files, with asynchronous read-ahead.

use crate::encryption::reject_ciphertext;
use crate::error::BackupError;
use crate::store::{FileId, Store, StoredFile};
use bytes::{Buf, Bytes};
use futures_util::{FutureExt, StreamExt, stream};
use sqlrep_ltx::LtxError;
use std::io::{self, Read};
use std::ops::Range;
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TryRecvError;

/// Read-ahead settings: the size of a request and the number of requests in flight.
#[derive(Clone, Copy)]
pub(crate) struct ReadAhead {
    chunk_bytes: u64,
    requests: usize,
}

/// Read-ahead for files that are read one after another.
pub(crate) const SEQUENTIAL: ReadAhead = ReadAhead {
    chunk_bytes: 1 << 20,
    requests: 4,
};

/// Read-ahead with low memory use, for many files that are read concurrently.
pub(crate) const LOW_MEMORY: ReadAhead = ReadAhead {
    chunk_bytes: 256 << 10,
    requests: 1,
};

/// Maximum number of downloaded chunks queued for the reader.
const QUEUED_CHUNKS: usize = 2;

/// A download in progress. Dropping the reader cancels the download.
pub(crate) struct Reader {
    chunks: mpsc::Receiver<Result<Bytes, BackupError>>,
    chunk: Bytes,
}

impl Reader {
    /// Starts downloading `file`.
    pub(crate) fn start(store: Arc<dyn Store>, file: StoredFile, read_ahead: ReadAhead) -> Self {
        let (to, chunks) = mpsc::channel(QUEUED_CHUNKS);
        if store.is_inline() {
            let whole = download(&*store, file.id, 0..file.bytes).now_or_never();
            let whole = whole.expect("an inline store reads without waiting");
            to.try_send(whole).expect("a new channel has free capacity");
            let chunk = Bytes::new();
            return Self { chunks, chunk };
        }
        tokio::spawn(async move {
            let length = read_ahead.chunk_bytes;
            let starts = (0..file.bytes.div_ceil(length)).map(|chunk| chunk * length);
            let read = |start: u64| {
                let (store, end) = (store.clone(), file.bytes.min(start + length));
                async move { download(&*store, file.id, start..end).await }
            };
            let mut chunks = stream::iter(starts).map(read).buffered(read_ahead.requests);
            while let Some(chunk) = chunks.next().await {
                // Sending fails if the reader was dropped.
                if to.send(chunk).await.is_err() {
                    break;
                }
            }
        });
        Self {
            chunks,
            chunk: Bytes::new(),
        }
    }
}

/// Reads a range of a file, and keeps an encrypted file from being reported as damaged.
async fn download(
    store: &dyn Store,
    file: FileId,
    range: Range<u64>,
) -> Result<Bytes, BackupError> {
    let is_first = range.start == 0;
    let bytes = store.read(file, range).await?;
    if is_first {
        reject_ciphertext(&format_args!("{file} of {}", store.name()), &bytes)?;
    }
    Ok(bytes)
}

impl Read for Reader {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while self.chunk.is_empty() {
            // Block only if necessary: `blocking_recv` panics on a runtime's own thread.
            let next = match self.chunks.try_recv() {
                Err(TryRecvError::Empty) => self.chunks.blocking_recv(),
                next => next.ok(),
            };
            match next {
                Some(chunk) => self.chunk = chunk.map_err(io::Error::other)?,
                None => return Ok(0),
            }
        }
        let length = into.len().min(self.chunk.len());
        self.chunk.copy_to_slice(&mut into[..length]);
        Ok(length)
    }
}

/// Classifies an error from reading `file`. An error from the destination is returned unchanged;
/// any other error means that the file is damaged.
pub(crate) fn classify_read_error(file: &dyn std::fmt::Display, source: LtxError) -> BackupError {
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
