//! The socket of the client or of the program, which both directions of a connection share.

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use socket2::SockRef;
use std::io::{self, ErrorKind, Read, Write};
use std::net::Shutdown;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::io::Interest;
use tokio::net::TcpStream;

pub(super) struct Peer<'a> {
    stream: &'a TcpStream,
    /// Whether a write has found the connection broken. The kernel reports that only once, so a
    /// later read looks like a proper end.
    is_broken: AtomicBool,
}

impl<'a> Peer<'a> {
    pub(super) const fn new(stream: &'a TcpStream) -> Self {
        Self {
            stream,
            is_broken: AtomicBool::new(false),
        }
    }

    /// Returns 0 only at a proper end. The bytes that preceded a reset can still be read.
    pub(super) async fn read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = || (&*SockRef::from(self.stream)).read(buffer);
        match self.stream.async_io(Interest::READABLE, read).await? {
            0 if self.is_broken.load(Ordering::Relaxed) => Err(ErrorKind::ConnectionReset.into()),
            count => Ok(count),
        }
    }

    pub(super) async fn write_all(&self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let write = || (&*SockRef::from(self.stream)).write(bytes);
            match self.stream.async_io(Interest::WRITABLE, write).await {
                Ok(count) => bytes = &bytes[count..],
                Err(error) => {
                    // A reset after the peer's proper end is reported as a broken pipe.
                    let is_broken = error.kind() != ErrorKind::BrokenPipe;
                    self.is_broken.fetch_or(is_broken, Ordering::Relaxed);
                    return Err(error);
                }
            }
        }
        Ok(())
    }

    /// Waits until the kernel has sent all that was written, or the connection has failed. Once the
    /// socket is closed, a reset or the kernel's timeout for closed sockets discards the rest.
    pub(super) async fn drain(&self) -> io::Result<()> {
        // The socket is now writable only without unsent bytes.
        SockRef::from(self.stream).set_tcp_notsent_lowat(1)?;
        // tokio remembers that the socket was writable, so the kernel has to confirm it.
        let confirm = || {
            let mut sockets = [PollFd::new(self.stream, PollFlags::OUT)];
            let now = Timespec::default();
            match rustix::io::retry_on_intr(|| poll(&mut sockets, Some(&now)))? {
                0 => Err(ErrorKind::WouldBlock.into()),
                _ => Ok(()),
            }
        };
        self.stream.async_io(Interest::WRITABLE, confirm).await
    }

    /// Ends the output properly.
    pub(super) async fn finish(&self) -> io::Result<()> {
        // The output is complete, so the kernel may deliver it even if this process exits.
        SockRef::from(self.stream).set_linger(None)?;
        // After the shutdown, the socket would always be writable.
        self.drain().await?;
        SockRef::from(self.stream).shutdown(Shutdown::Write)
    }

    /// Waits until a reset or keepalive shows that the peer is gone.
    pub(super) async fn wait_for_failure(&self) -> io::Error {
        let ready = self.stream.ready(Interest::ERROR).await;
        ready
            .err()
            .unwrap_or_else(|| ErrorKind::ConnectionReset.into())
    }
}
