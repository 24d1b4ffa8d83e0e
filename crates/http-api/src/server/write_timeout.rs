//! A stream wrapper that fails writes when the peer reads too slowly.
//!
//! Invariant: once a write or a flush blocks, the stream must accept [`PROGRESS_BYTES`] or complete
//! a flush within `limit`, or the operation fails. A client that reads a byte now and then
//! therefore can't keep a response in memory forever. Reads have no timeout here.

use std::io::{Error, ErrorKind, IoSlice, Result};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

/// Minimum number of bytes that must be written within the timeout.
const PROGRESS_BYTES: usize = 256 << 10;

pub(crate) struct Stall<S> {
    stream: S,
    limit: Duration,
    /// Timer that starts when a write first blocks.
    waiting: Option<Pin<Box<Sleep>>>,
    /// Number of bytes written since the timer started.
    accepted: usize,
}

impl<S> Stall<S> {
    pub(crate) fn new(stream: S, limit: Duration) -> Self {
        Self {
            stream,
            limit,
            waiting: None,
            accepted: 0,
        }
    }

    fn moves(&mut self) {
        (self.waiting, self.accepted) = (None, 0);
    }

    fn judge(&mut self, cx: &mut Context<'_>, written: Poll<Result<usize>>) -> Poll<Result<usize>> {
        if let Poll::Ready(Ok(bytes)) = written {
            self.accepted += bytes;
            if self.accepted >= PROGRESS_BYTES {
                self.moves();
            }
        }
        if written.is_ready() {
            return written;
        }
        self.stands(cx)
    }

    /// Applies the timeout to a flush or a shutdown. TLS buffers the end of a response, so these
    /// may be the only operations that block.
    fn judge_end(&mut self, cx: &mut Context<'_>, ended: Poll<Result<()>>) -> Poll<Result<()>> {
        if ended.is_pending() {
            return self.stands(cx);
        }
        self.moves();
        ended
    }

    /// Handles a blocked operation: starts the timer if necessary, and fails when it expires.
    fn stands<T>(&mut self, cx: &mut Context<'_>) -> Poll<Result<T>> {
        let limit = self.limit;
        if self.waiting.is_none() {
            self.accepted = 0;
        }
        let waiting = self.waiting.get_or_insert_with(|| Box::pin(sleep(limit)));
        let stalled = || {
            Error::new(
                ErrorKind::TimedOut,
                "timed out waiting for the client to read the response",
            )
        };
        waiting.as_mut().poll(cx).map(|()| Err(stalled()))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Stall<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Stall<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(cx, buf);
        self.judge(cx, written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(cx, bufs);
        self.judge(cx, written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        let flushed = Pin::new(&mut self.stream).poll_flush(cx);
        self.judge_end(cx, flushed)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        let shut = Pin::new(&mut self.stream).poll_shutdown(cx);
        self.judge_end(cx, shut)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    const LIMIT: Duration = Duration::from_secs(30);

    /// Writes 1 MiB to a peer that reads `bytes` bytes five times per timeout period.
    async fn served(bytes: usize) -> Result<()> {
        let (near, mut far) = duplex(1 << 10);
        tokio::spawn(async move {
            let mut taken = vec![0; bytes];
            while far.read_exact(&mut taken).await.is_ok() {
                sleep(LIMIT / 5).await;
            }
        });
        let mut stall = Stall::new(near, LIMIT);
        stall.write_all(&[7; 1 << 20]).await?;
        stall.flush().await
    }

    #[tokio::test(start_paused = true)]
    async fn slow_reader_above_the_minimum_rate_is_served() {
        served(64 << 10).await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn reader_below_the_minimum_rate_times_out() {
        let error = served(1).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::TimedOut);
    }

    #[tokio::test(start_paused = true)]
    async fn blocked_flush_or_shutdown_times_out() {
        for closes in [false, true] {
            let (near, _far) = duplex(1 << 10);
            let mut stall = Stall::new(tokio::io::BufWriter::new(near), LIMIT);
            stall.write_all(&[7; 4000]).await.unwrap();
            let ended = async {
                match closes {
                    true => stall.shutdown().await,
                    false => stall.flush().await,
                }
            };
            let ended = tokio::time::timeout(LIMIT * 2, ended).await.unwrap();
            assert_eq!(ended.unwrap_err().kind(), ErrorKind::TimedOut);
        }
    }

    /// Each completed flush resets the timer, however far apart the responses are.
    #[tokio::test(start_paused = true)]
    async fn flush_resets_the_timeout() {
        let (near, mut far) = duplex(1 << 10);
        tokio::spawn(async move {
            let mut taken = [0; 100];
            while far.read_exact(&mut taken).await.is_ok() {}
        });
        let mut stall = Stall::new(near, LIMIT);
        for _ in 0..10 {
            stall.write_all(&[7; 4000]).await.unwrap();
            stall.flush().await.unwrap();
            sleep(LIMIT * 2).await;
        }
    }
}
