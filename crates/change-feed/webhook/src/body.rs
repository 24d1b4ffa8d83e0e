//! The body of a request, whose large elements are rendered while they are sent.

use crate::element::Text;
use bytes::Bytes;
use hyper::body::{Frame, SizeHint};
use sqlrep_changes::encoded::Chunks;
use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::task::{JoinHandle, spawn_blocking};

/// Size at which a block of a body ends.
const BLOCK_BYTES: usize = 256 << 10;

/// The body of a request, which contains the oldest elements of the outbox.
pub(crate) struct Body {
    parts: Vec<Text>,
    pub(crate) elements: usize,
    is_unreadable: Arc<AtomicBool>,
}

impl Body {
    pub(crate) fn new(parts: Vec<Text>, elements: usize) -> Self {
        Self {
            parts,
            elements,
            is_unreadable: Arc::default(),
        }
    }

    pub(crate) fn size(&self) -> u64 {
        self.parts.iter().map(|part| part.size() as u64).sum()
    }

    /// Returns the time that rendering is expected to add to an attempt.
    pub(crate) fn render_time(&self) -> Duration {
        let deferred = self.parts.iter().filter_map(Text::deferred);
        deferred.map(|deferred| deferred.render_time).sum()
    }

    /// Returns whether an attempt failed to read the events, for example because they have expired.
    pub(crate) fn is_unreadable(&self) -> bool {
        self.is_unreadable.load(Ordering::Acquire)
    }

    pub(crate) fn blocks(&self) -> Blocks {
        Blocks {
            parts: self.parts.clone().into(),
            chunks: None,
            is_unreadable: self.is_unreadable.clone(),
        }
    }

    pub(crate) fn upload(&self) -> Upload {
        Upload {
            blocks: Some(self.blocks()),
            is_kept: self.parts.iter().all(|part| part.deferred().is_none()),
            job: None,
            bytes_left: self.size(),
        }
    }
}

/// One pass over the bytes of a body.
pub(crate) struct Blocks {
    parts: VecDeque<Text>,
    /// The rest of the element that is being rendered.
    chunks: Option<Chunks>,
    is_unreadable: Arc<AtomicBool>,
}

impl Blocks {
    /// Returns the next bytes, or `None` at the end. The call may read from the disk.
    pub(crate) fn read(&mut self) -> io::Result<Option<Bytes>> {
        let mut block = Vec::new();
        while block.len() < BLOCK_BYTES {
            match self.chunks.as_mut().and_then(Iterator::next) {
                Some(Ok(chunk)) => block.extend(chunk.text),
                Some(Err(error)) => {
                    self.is_unreadable.store(true, Ordering::Release);
                    return Err(io::Error::other(error.to_string()));
                }
                None => match self.parts.pop_front() {
                    Some(Text::Kept(bytes)) => block.extend_from_slice(&bytes),
                    Some(Text::Deferred(deferred)) => self.chunks = Some(deferred.chunks()),
                    None => break,
                },
            }
        }
        Ok((!block.is_empty()).then(|| block.into()))
    }
}

/// A body as the HTTP client reads it.
pub(crate) struct Upload {
    /// `None` while the job has them.
    blocks: Option<Blocks>,
    /// Whether all of the text is in memory, so that no job is needed.
    is_kept: bool,
    job: Option<JoinHandle<(io::Result<Option<Bytes>>, Blocks)>>,
    bytes_left: u64,
}

impl Upload {
    fn poll_block(&mut self, context: &mut Context<'_>) -> Poll<io::Result<Option<Bytes>>> {
        if let (true, Some(blocks)) = (self.is_kept, &mut self.blocks) {
            return Poll::Ready(blocks.read());
        }
        if let Some(mut blocks) = self.blocks.take() {
            self.job = Some(spawn_blocking(move || (blocks.read(), blocks)));
        }
        let Some(job) = &mut self.job else {
            return Poll::Ready(Ok(None));
        };
        let finished = ready!(Pin::new(job).poll(context));
        self.job = None;
        let (block, blocks) = finished?;
        self.blocks = Some(blocks);
        Poll::Ready(block)
    }
}

impl hyper::body::Body for Upload {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let block = ready!(self.poll_block(context))?;
        Poll::Ready(block.map(|block| {
            self.bytes_left -= block.len() as u64;
            Ok(Frame::data(block))
        }))
    }

    fn is_end_stream(&self) -> bool {
        self.bytes_left == 0
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.bytes_left)
    }
}
