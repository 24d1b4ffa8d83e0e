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

pub(crate) struct WriteTimeout<S> {
    stream: S,
    limit: Duration,
    /// Timer that starts when a write first blocks.
    timer: Option<Pin<Box<Sleep>>>,
    /// Number of bytes written since the timer started.
    accepted: usize,
}

impl<S> WriteTimeout<S> {
    pub(crate) fn new(stream: S, limit: Duration) -> Self {
        Self {
            stream,
            limit,
            timer: None,
            accepted: 0,
        }
    }

    fn reset_timer(&mut self) {
        (self.timer, self.accepted) = (None, 0);
    }

    fn check_write(
        &mut self,
        cx: &mut Context<'_>,
        written: Poll<Result<usize>>,
    ) -> Poll<Result<usize>> {
        if let Poll::Ready(Ok(bytes)) = written {
            self.accepted += bytes;
            if self.accepted >= PROGRESS_BYTES {
                self.reset_timer();
            }
        }
        if written.is_ready() {
            return written;
        }
        self.poll_timeout(cx)
    }

    /// Applies the timeout to a flush or a shutdown. TLS buffers the end of a response, so these
    /// may be the only operations that block.
    fn check_flush(&mut self, cx: &mut Context<'_>, result: Poll<Result<()>>) -> Poll<Result<()>> {
        if result.is_pending() {
            return self.poll_timeout(cx);
        }
        self.reset_timer();
        result
    }

    /// Handles a blocked operation: starts the timer if necessary, and fails when it expires.
    fn poll_timeout<T>(&mut self, cx: &mut Context<'_>) -> Poll<Result<T>> {
        let limit = self.limit;
        if self.timer.is_none() {
            self.accepted = 0;
        }
        let timer = self.timer.get_or_insert_with(|| Box::pin(sleep(limit)));
        let stalled = || {
            Error::new(
                ErrorKind::TimedOut,
                "timed out waiting for the client to read the response",
            )
        };
        timer.as_mut().poll(cx).map(|()| Err(stalled()))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for WriteTimeout<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for WriteTimeout<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(cx, buf);
        self.check_write(cx, written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(cx, bufs);
        self.check_write(cx, written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        let flushed = Pin::new(&mut self.stream).poll_flush(cx);
        self.check_flush(cx, flushed)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        let shut = Pin::new(&mut self.stream).poll_shutdown(cx);
        self.check_flush(cx, shut)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    const LIMIT: Duration = Duration::from_secs(30);

    /// Writes 1 MiB to a peer that reads `bytes` bytes five times per timeout period.
    async fn write_to_slow_reader(bytes: usize) -> Result<()> {
        let (near, mut far) = duplex(1 << 10);
        tokio::spawn(async move {
            let mut taken = vec![0; bytes];
            while far.read_exact(&mut taken).await.is_ok() {
                sleep(LIMIT / 5).await;
            }
        });
        let mut stream = WriteTimeout::new(near, LIMIT);
        stream.write_all(&[7; 1 << 20]).await?;
        stream.flush().await
    }

    #[tokio::test(start_paused = true)]
    async fn slow_reader_above_the_minimum_rate_is_served() {
        write_to_slow_reader(64 << 10).await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn reader_below_the_minimum_rate_times_out() {
        let error = write_to_slow_reader(1).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::TimedOut);
    }

    #[tokio::test(start_paused = true)]
    async fn blocked_flush_or_shutdown_times_out() {
        for closes in [false, true] {
            let (near, _far) = duplex(1 << 10);
            let mut stream = WriteTimeout::new(tokio::io::BufWriter::new(near), LIMIT);
            stream.write_all(&[7; 4000]).await.unwrap();
            let result = async {
                match closes {
                    true => stream.shutdown().await,
                    false => stream.flush().await,
                }
            };
            let result = tokio::time::timeout(LIMIT * 2, result).await.unwrap();
            assert_eq!(result.unwrap_err().kind(), ErrorKind::TimedOut);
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
        let mut stream = WriteTimeout::new(near, LIMIT);
        for _ in 0..10 {
            stream.write_all(&[7; 4000]).await.unwrap();
            stream.flush().await.unwrap();
            sleep(LIMIT * 2).await;
        }
    }
}
