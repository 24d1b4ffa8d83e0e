//! Read-ahead for snapshot frames, so that receiving overlaps with writing earlier chunks to disk.
//!
//! Invariant: frames and link errors are delivered in the order in which they arrived.

use super::{TransferError, WINDOW};
use crate::raft::wire::SnapshotFrame;
use crate::{FrameReceiver, TransportError, codec};
use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt};
use std::collections::VecDeque;
use std::time::Duration;

/// Maximum number of chunks written at once. It is a fraction of the window, so that the sender can
/// continue in the meantime.
const RUN_CHUNKS_MAX: usize = WINDOW / 4;

/// The receiving half of a snapshot link, with a read-ahead buffer.
pub(super) struct ReadAhead<'a> {
    /// The incoming frames. A stream is used because it keeps a pending `receive` call alive: a
    /// transport may lose a frame if that call is cancelled.
    frames: BoxStream<'a, Result<Bytes, TransportError>>,
    silence_max: Duration,
    /// The buffered frames, at most one window. All but the last are chunks.
    buffered: VecDeque<Result<SnapshotFrame, TransferError>>,
}

impl<'a> ReadAhead<'a> {
    pub(super) fn new(receiver: &'a mut dyn FrameReceiver, silence_max: Duration) -> Self {
        let frames = stream::unfold(receiver, |receiver| async {
            Some((receiver.receive().await.transpose()?, receiver))
        });
        Self {
            frames: frames.fuse().boxed(),
            silence_max,
            buffered: VecDeque::new(),
        }
    }

    pub(super) async fn next(&mut self) -> Result<SnapshotFrame, TransferError> {
        if let Some(frame) = self.buffered.pop_front() {
            return frame;
        }
        let frame = tokio::time::timeout(self.silence_max, self.receive()).await;
        frame.map_err(|_| TransferError::Silent(self.silence_max))?
    }

    /// Returns `first` and the following chunks that are already buffered.
    pub(super) fn take_chunks(&mut self, first: Bytes) -> Vec<Bytes> {
        let mut run = vec![first];
        while run.len() < RUN_CHUNKS_MAX
            && let Some(Ok(SnapshotFrame::Chunk(chunk))) = self.buffered.front()
        {
            run.push(chunk.clone());
            self.buffered.pop_front();
        }
        run
    }

    /// Runs `work` to completion while buffering incoming frames. There is no timeout, because the
    /// sender may be waiting for that work.
    pub(super) async fn during<T>(&mut self, work: impl Future<Output = T>) -> T {
        tokio::pin!(work);
        loop {
            let is_open = matches!(
                self.buffered.back(),
                None | Some(Ok(SnapshotFrame::Chunk(_)))
            );
            let has_space = self.buffered.len() < WINDOW;
            tokio::select! {
                biased;
                done = &mut work => return done,
                frame = self.receive(), if is_open && has_space => self.buffered.push_back(frame),
            }
        }
    }

    async fn receive(&mut self) -> Result<SnapshotFrame, TransferError> {
        let frame = self.frames.next().await.transpose()?;
        Ok(codec::decode(&frame.ok_or(TransferError::Broken)?)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// A link that delivers numbered chunks and then closes. A cancelled `receive` loses a chunk.
    struct Numbered(std::ops::Range<u8>);

    #[async_trait::async_trait]
    impl FrameReceiver for Numbered {
        async fn receive(&mut self) -> Result<Option<Bytes>, TransportError> {
            let frame = |number| codec::encode(&SnapshotFrame::Chunk(vec![number].into()));
            let next = self.0.next().map(frame);
            tokio::time::sleep(SECOND / 7).await;
            Ok(next)
        }
    }

    #[tokio::test(start_paused = true)]
    async fn reads_one_window_ahead_and_reports_a_broken_link_after_its_chunks() {
        let mut link = Numbered(0..101);
        let mut read_ahead = ReadAhead::new(&mut link, SECOND);
        let (mut taken, mut most) = (Vec::new(), 0);
        let end = loop {
            read_ahead.during(tokio::time::sleep(2 * SECOND)).await;
            most = most.max(read_ahead.buffered.len());
            match read_ahead.next().await {
                Ok(SnapshotFrame::Chunk(chunk)) => {
                    taken.extend(read_ahead.take_chunks(chunk).concat())
                }
                other => break other,
            }
        };
        assert!(matches!(end, Err(TransferError::Broken)));
        assert_eq!((taken, most), (Vec::from_iter(0..101), WINDOW));
    }
}
