//! Length-prefixed framing on a byte stream.
//!
//! Invariant 1: memory for a frame is allocated only after its length was checked against the
//! limit, and the allocation grows only as the frame's bytes arrive, beyond an initial
//! `STEP_BYTES`.
//!
//! Invariant 2: [`FrameReader::next`] is cancel safe. No received data is lost if its future is
//! dropped.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use std::io;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// Size of a frame's length prefix.
const LENGTH_BYTES: usize = 4;

/// Size of the read buffer. Small frames are copied out of it, so that it can be reused.
const BUFFER_BYTES: usize = 16 << 10;

/// Maximum initial allocation for a frame, before more of it has arrived.
const STEP_BYTES: usize = 1 << 20;

/// An error that occurs while reading a frame.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FrameError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("a frame of {bytes} bytes, above the limit of {limit}")]
    TooLarge { bytes: usize, limit: usize },
}

/// A partly received frame.
struct Partial {
    bytes: BytesMut,
    length: usize,
}

pub(crate) struct FrameReader<R> {
    stream: R,
    buffer: BytesMut,
    partial: Option<Partial>,
    frame_bytes_max: usize,
}

impl<R: AsyncRead + Unpin> FrameReader<R> {
    pub(crate) fn new(stream: R, frame_bytes_max: usize) -> Self {
        Self {
            stream,
            buffer: BytesMut::with_capacity(BUFFER_BYTES),
            partial: None,
            frame_bytes_max,
        }
    }

    /// Returns the next frame, or `None` if the stream ended at a frame boundary.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>, FrameError> {
        loop {
            if let Some(frame) = self.complete()? {
                return Ok(Some(frame));
            }
            let read = match &mut self.partial {
                Some(partial) => {
                    let left = partial.length - partial.bytes.len();
                    let mut space = (&mut partial.bytes).limit(left);
                    self.stream.read_buf(&mut space).await?
                }
                None => self.fill().await?,
            };
            if read == 0 {
                return self.end();
            }
        }
    }

    async fn fill(&mut self) -> io::Result<usize> {
        let space = BUFFER_BYTES - self.buffer.len();
        self.buffer.reserve(space);
        let mut space = (&mut self.buffer).limit(space);
        self.stream.read_buf(&mut space).await
    }

    /// Returns the current frame if it has been completely received.
    fn complete(&mut self) -> Result<Option<Bytes>, FrameError> {
        if self.partial.is_none() {
            self.partial = self.begin()?;
        }
        let whole = |partial: &mut Partial| partial.bytes.len() == partial.length;
        let frame = self.partial.take_if(whole);
        Ok(frame.map(|frame| frame.bytes.freeze()))
    }

    /// Parses a length prefix from the buffer, and starts a frame with the bytes that are already
    /// buffered.
    fn begin(&mut self) -> Result<Option<Partial>, FrameError> {
        let Some(&length) = self.buffer.first_chunk::<LENGTH_BYTES>() else {
            return Ok(None);
        };
        let length = usize::try_from(u32::from_le_bytes(length)).unwrap_or(usize::MAX);
        if length > self.frame_bytes_max {
            return Err(FrameError::TooLarge {
                bytes: length,
                limit: self.frame_bytes_max,
            });
        }
        self.buffer.advance(LENGTH_BYTES);
        let here = length.min(self.buffer.len());
        let mut bytes = BytesMut::with_capacity(length.min(STEP_BYTES));
        bytes.put_slice(&self.buffer[..here]);
        self.buffer.advance(here);
        Ok(Some(Partial { bytes, length }))
    }

    fn end(&self) -> Result<Option<Bytes>, FrameError> {
        if self.partial.is_none() && self.buffer.is_empty() {
            return Ok(None);
        }
        let what = "the stream ended in the middle of a frame";
        Err(io::Error::new(io::ErrorKind::UnexpectedEof, what).into())
    }
}

pub(crate) struct FrameWriter<W> {
    stream: W,
    stall_max: Duration,
    /// Whether a frame was only partly written. The peer would read any further data as the rest of
    /// that frame.
    torn: bool,
}

impl<W: AsyncWrite + Unpin> FrameWriter<W> {
    /// Creates a writer. A write fails if `stream` accepts no data for `stall_max`.
    pub(crate) fn new(stream: W, stall_max: Duration) -> Self {
        Self {
            stream,
            stall_max,
            torn: false,
        }
    }

    /// Writes a frame of at most `u32::MAX` bytes. If a write fails or is cancelled partway, all
    /// later writes fail.
    pub(crate) async fn write(&mut self, frame: Bytes) -> io::Result<()> {
        if self.torn {
            let what = "an earlier frame was only partly written";
            return Err(io::Error::new(io::ErrorKind::BrokenPipe, what));
        }
        let length = u32::try_from(frame.len()).map_err(io::Error::other)?;
        self.torn = true;
        let length = length.to_le_bytes();
        let mut bytes = Buf::chain(&length[..], frame);
        while bytes.has_remaining() {
            if self.progress(&mut bytes).await? == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
        }
        self.stream.flush().await?;
        self.torn = false;
        Ok(())
    }

    async fn progress(&mut self, bytes: &mut impl Buf) -> io::Result<usize> {
        let limit = self.stall_max;
        let written = tokio::time::timeout(limit, self.stream.write_buf(bytes)).await;
        written.unwrap_or_else(|_| {
            let what = format!("write timed out: the peer accepted no data for {limit:?}");
            Err(io::Error::new(io::ErrorKind::TimedOut, what))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::future::Future;

    const LIMIT: usize = 40_000;

    /// Runs a future on a paused tokio clock.
    fn run<T>(future: impl Future<Output = T>) -> T {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.enable_time().start_paused(true).build().unwrap();
        runtime.block_on(future)
    }

    fn framed(frames: &[Vec<u8>]) -> Vec<u8> {
        run(async {
            let mut bytes = Vec::new();
            let mut writer = FrameWriter::new(&mut bytes, Duration::from_secs(1));
            for frame in frames {
                writer.write(frame.clone().into()).await.unwrap();
            }
            bytes
        })
    }

    /// Checks that the byte layout is stable.
    #[test]
    fn encoding_is_stable() {
        let frames = [b"ab".to_vec(), Vec::new(), vec![7; 258]];
        let expected = [&b"\x02\0\0\0ab\0\0\0\0\x02\x01\0\0"[..], &[7; 258]].concat();
        assert_eq!(framed(&frames), expected);
    }

    /// Reads frames until the end of the stream or the first error.
    async fn read(stream: impl AsyncRead + Unpin) -> (Vec<Bytes>, Option<FrameError>) {
        let mut reader = FrameReader::new(stream, LIMIT);
        let mut frames = Vec::new();
        loop {
            match reader.next().await {
                Ok(Some(frame)) => frames.push(frame),
                Ok(None) => return (frames, None),
                Err(error) => return (frames, Some(error)),
            }
        }
    }

    async fn trickle(bytes: Vec<u8>, chunks: Vec<usize>) -> (Vec<Bytes>, Option<FrameError>) {
        let (near, mut far) = tokio::io::duplex(BUFFER_BYTES * 2);
        let feed = async move {
            let mut rest = &bytes[..];
            for chunk in chunks.into_iter().cycle() {
                let (now, later) = rest.split_at(chunk.clamp(1, rest.len().max(1)).min(rest.len()));
                if far.write_all(now).await.is_err() || later.is_empty() {
                    return;
                }
                tokio::task::yield_now().await;
                rest = later;
            }
        };
        tokio::join!(read(near), feed).0
    }

    #[test]
    fn oversized_length_is_rejected_without_allocating() {
        let bytes = u32::MAX.to_le_bytes();
        let mut reader = FrameReader::new(&bytes[..], LIMIT);
        let error = run(reader.next()).unwrap_err();
        let message = "a frame of 4294967295 bytes, above the limit of 40000";
        assert_eq!(error.to_string(), message);
        assert!(reader.partial.is_none());
        assert!(reader.buffer.capacity() <= BUFFER_BYTES);
    }

    #[test]
    fn allocation_follows_received_bytes_rather_than_the_announced_length() {
        let mut bytes = (64u32 << 20).to_le_bytes().to_vec();
        bytes.extend_from_slice(&[7; 100]);
        let mut reader = FrameReader::new(&bytes[..], 64 << 20);
        assert!(matches!(run(reader.next()), Err(FrameError::Io(_))));
        let partial = reader.partial.unwrap();
        assert_eq!(partial.bytes.len(), 100);
        assert!(partial.bytes.capacity() <= 2 * STEP_BYTES);
    }

    #[test]
    fn end_of_stream_is_an_error_only_inside_a_frame() {
        let bytes = framed(&[vec![1; 10], vec![], vec![2; 30_000]]);
        for end in 0..bytes.len() {
            let (frames, error) = run(read(&bytes[..end]));
            let between = matches!(end, 0 | 14 | 18);
            assert_eq!(error.is_none(), between, "{end}: {error:?}");
            assert_eq!(
                frames.len(),
                usize::from(end >= 14) + usize::from(end >= 18)
            );
        }
        assert_eq!(run(read(&bytes[..])).0.len(), 3);
    }

    #[test]
    fn cancelled_read_resumes_without_losing_data() {
        run(async {
            let bytes = framed_in(&[vec![5; 30_000]]).await;
            let (near, mut far) = tokio::io::duplex(64 << 10);
            let mut reader = FrameReader::new(near, LIMIT);
            for chunk in bytes.chunks(7_000) {
                far.write_all(chunk).await.unwrap();
                let timeout = Duration::from_millis(1);
                match tokio::time::timeout(timeout, reader.next()).await {
                    Ok(frame) => assert_eq!(frame.unwrap().unwrap(), vec![5; 30_000]),
                    Err(_elapsed) => assert!(reader.partial.is_some()),
                }
            }
            assert!(reader.partial.is_none());
        });
    }

    async fn framed_in(frames: &[Vec<u8>]) -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut writer = FrameWriter::new(&mut bytes, Duration::from_secs(1));
        for frame in frames {
            writer.write(frame.clone().into()).await.unwrap();
        }
        bytes
    }

    #[test]
    fn write_times_out_only_without_progress() {
        run(async {
            let (near, mut far) = tokio::io::duplex(100);
            let mut writer = FrameWriter::new(near, Duration::from_secs(1));
            let slow = async {
                let mut taken = [0; 50];
                for _ in 0..8 {
                    tokio::time::sleep(Duration::from_millis(900)).await;
                    far.read_exact(&mut taken).await.unwrap();
                }
            };
            let (written, ()) = tokio::join!(writer.write(vec![1; 396].into()), slow);
            written.unwrap();
            let stalled = writer.write(vec![1; 500].into()).await.unwrap_err();
            assert_eq!(stalled.kind(), io::ErrorKind::TimedOut);
            assert!(stalled.to_string().contains("no data for 1s"), "{stalled}");
            let torn = writer.write(Bytes::new()).await.unwrap_err();
            assert_eq!(torn.kind(), io::ErrorKind::BrokenPipe);
        });
    }

    #[test]
    fn writes_fail_after_a_cancelled_write() {
        run(async {
            let (near, _far) = tokio::io::duplex(100);
            let mut writer = FrameWriter::new(near, Duration::from_secs(60));
            let cancelled = writer.write(vec![1; 500].into());
            let cancelled = tokio::time::timeout(Duration::from_millis(1), cancelled).await;
            assert!(cancelled.is_err());
            assert!(writer.write(Bytes::new()).await.is_err());
        });
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(128))]

        #[test]
        fn frames_round_trip(
            lengths in proptest::collection::vec(0..LIMIT, 0..6),
            chunks in proptest::collection::vec(1..20_000usize, 1..6),
        ) {
            let frames: Vec<Vec<u8>> = lengths.iter().zip(0u8..).map(|(n, byte)| vec![byte; *n]).collect();
            let (read, error) = run(async { trickle(framed_in(&frames).await, chunks).await });
            prop_assert!(error.is_none());
            prop_assert_eq!(read, frames);
        }

        #[test]
        fn arbitrary_bytes_never_panic_or_exceed_the_limit(
            bytes in proptest::collection::vec(any::<u8>(), 0..300),
            small in any::<bool>(),
            chunks in proptest::collection::vec(1..30usize, 1..4),
        ) {
            let mut bytes = bytes;
            // Lengths below 256, so that some frames are complete.
            if small && bytes.len() >= 4 {
                bytes[1..4].fill(0);
            }
            let (frames, _) = run(trickle(bytes, chunks));
            prop_assert!(frames.iter().all(|frame| frame.len() <= LIMIT));
        }
    }
}
