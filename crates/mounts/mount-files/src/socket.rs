//! The node's end of a connection to a mount.
//!
//! Linux reports a Unix socket as writable again each time that its peer has read a message, and
//! tokio's `UnixStream` subscribes to that. Every response would thus wake a thread for nothing.
//! A [`Socket`] subscribes only while its responses don't fit in the socket's buffer.

use rustix::io::Errno;
use rustix::net::{SendFlags, Shutdown, send, shutdown};
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::UnixStream;
use tokio::net::unix::pipe::Receiver;

/// A write of up to this size ends the subscription, so a scan subscribes only once.
const SMALL_BYTES_MAX: usize = 16 << 10;

/// A connection, by its registration with tokio. It must not be split, because a write can make
/// tokio forget a pending read.
pub(super) enum Socket {
    Duplex(UnixStream),
    /// A pipe is tokio's only safe way to subscribe to input alone.
    Input(Receiver),
    /// A change of the registration has failed.
    Closed,
}

impl Socket {
    pub(super) fn descriptor(&self) -> io::Result<BorrowedFd<'_>> {
        match self {
            Self::Duplex(stream) => Ok(stream.as_fd()),
            Self::Input(receiver) => Ok(receiver.as_fd()),
            Self::Closed => Err(io::ErrorKind::NotConnected.into()),
        }
    }

    fn deregister(&mut self) -> io::Result<OwnedFd> {
        match std::mem::replace(self, Self::Closed) {
            Self::Duplex(stream) => stream.into_std().map(OwnedFd::from),
            Self::Input(receiver) => receiver.into_nonblocking_fd(),
            Self::Closed => Err(io::ErrorKind::NotConnected.into()),
        }
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Duplex(stream) => Pin::new(stream).poll_read(context, buffer),
            Self::Input(receiver) => Pin::new(receiver).poll_read(context, buffer),
            Self::Closed => Poll::Ready(Err(io::ErrorKind::NotConnected.into())),
        }
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let socket = self.get_mut();
        if bytes.len() <= SMALL_BYTES_MAX && matches!(socket, Self::Duplex(_)) {
            *socket = Self::Input(Receiver::from_owned_fd_unchecked(socket.deregister()?)?);
        }
        loop {
            if let Self::Duplex(stream) = socket {
                return Pin::new(stream).poll_write(context, bytes);
            }
            let sent = send(socket.descriptor()?, bytes, SendFlags::NOSIGNAL);
            if sent != Err(Errno::AGAIN) {
                return Poll::Ready(sent.map_err(io::Error::from));
            }
            *socket = Self::Duplex(UnixStream::from_std(socket.deregister()?.into())?);
        }
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(shutdown(self.descriptor()?, Shutdown::Write).map_err(io::Error::from))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    #[tokio::test]
    async fn no_input_or_output_is_lost_when_the_registration_changes() {
        let (mut client, node) = UnixStream::pair().unwrap();
        let mut node = Socket::Duplex(node);
        let response = Vec::from_iter(0..251_u8).repeat(16 << 10);
        for write_bytes in [SMALL_BYTES_MAX, response.len()] {
            client.write_u8(7).await.unwrap();
            let mut received = vec![0; response.len()];
            let write = async {
                for chunk in response.chunks(write_bytes) {
                    node.write_all(chunk).await.unwrap();
                }
            };
            tokio::join!(write, client.read_exact(&mut received))
                .1
                .unwrap();
            assert!(received == response);
            node.write_u8(8).await.unwrap();
            assert!(matches!(node, Socket::Input(_)));
            assert_eq!(client.read_u8().await.unwrap(), 8);
            assert_eq!(node.read_u8().await.unwrap(), 7);
        }
        drop(client);
        assert_eq!(node.read(&mut [0]).await.unwrap(), 0);
        assert!(node.write_u8(9).await.is_err());
    }
}
