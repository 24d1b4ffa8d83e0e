//! Text that is produced on demand, one chunk at a time.
//!
//! The producer is an `async` function that serves as a generator: it is suspended whenever a chunk
//! is full, and never waits for anything else. It needs no runtime, and no thread while suspended.

use crate::{ChangesError, Position};
use sqlrep_env::Lock;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, MutexGuard};
use std::task::{Context, Poll, Waker};

/// Size at which a chunk ends.
pub const CHUNK_BYTES: usize = 32 << 10;

/// A part of the text.
#[derive(Debug)]
#[non_exhaustive]
pub struct Chunk {
    /// The bytes. Only those of the last chunk can be empty.
    pub text: Vec<u8>,
    /// The [mark](Output::mark) at the end of the chunk, if there is one.
    pub mark: Option<Position>,
    /// Whether the text ends here.
    pub is_last: bool,
}

/// The chunk that a suspended producer has completed.
#[derive(Clone, Default)]
struct Handoff(Arc<Lock<Option<Chunk>>>);

impl Handoff {
    fn lock(&self) -> MutexGuard<'_, Option<Chunk>> {
        self.0.lock()
    }
}

/// The buffer to which a producer appends.
pub struct Output {
    /// The text that isn't part of a chunk yet.
    pub text: Vec<u8>,
    mark: Option<(usize, Position)>,
    handoff: Handoff,
}

impl Output {
    /// Records that the text so far is complete up to `position`. A chunk ends at its last mark.
    pub fn mark(&mut self, position: Position) {
        self.mark = Some((self.text.len(), position));
    }

    /// Ends the chunk if it is full, and returns when the next chunk is requested.
    pub async fn yield_if_full(&mut self) {
        if self.text.len() < CHUNK_BYTES {
            return;
        }
        let (end, mark) = self.mark.take().filter(|(end, _)| *end > 0).unzip();
        let end = end.unwrap_or(self.text.len());
        *self.handoff.lock() = Some(Chunk {
            text: self.text[..end].to_vec(),
            mark,
            is_last: false,
        });
        self.text.drain(..end);
        let taken = poll_fn(|_| match *self.handoff.lock() {
            Some(_) => Poll::Pending,
            None => Poll::Ready(()),
        });
        taken.await;
    }
}

type Producer = Pin<Box<dyn Future<Output = Result<Output, ChangesError>> + Send>>;

/// The chunks of a text. They end with the last chunk or an error.
pub struct Chunks {
    producer: Option<Producer>,
    handoff: Handoff,
}

impl Chunks {
    /// Returns the chunks that `produce` writes. Its future returns the output at the end, and must
    /// wait for nothing but [`Output::yield_if_full`].
    pub fn new<F>(produce: impl FnOnce(Output) -> F) -> Self
    where
        F: Future<Output = Result<Output, ChangesError>> + Send + 'static,
    {
        let handoff = Handoff::default();
        let output = Output {
            text: Vec::new(),
            mark: None,
            handoff: handoff.clone(),
        };
        Self {
            producer: Some(Box::pin(produce(output))),
            handoff,
        }
    }
}

impl Iterator for Chunks {
    type Item = Result<Chunk, ChangesError>;

    fn next(&mut self) -> Option<Self::Item> {
        let context = &mut Context::from_waker(Waker::noop());
        let Poll::Ready(result) = self.producer.as_mut()?.as_mut().poll(context) else {
            let chunk = self.handoff.lock().take();
            return Some(Ok(chunk.expect("a producer waits only for its output")));
        };
        self.producer = None;
        Some(result.map(|Output { text, mark, .. }| Chunk {
            mark: mark.filter(|(end, _)| *end == text.len()).unzip().1,
            text,
            is_last: true,
        }))
    }
}
