//! The memory of the shared page cache, and how its descriptor reaches the applications.
//!
//! The memory is an anonymous file, so it causes no disk writes and leaves no data behind. Its
//! descriptor accompanies the first response on each connection. A client that doesn't expect the
//! descriptor never sees it.

use super::socket::Socket;
use rustix::fs::{FallocateFlags, MemfdFlags, Mode, SealFlags};
use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};
use rustix::process::{Resource, getrlimit};
use sqlrep_node::CacheMemory;
use std::fs::File;
use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::FileExt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::UnixStream;

const HUGE_PAGE: usize = 2 << 20;

pub(super) struct SharedMemory {
    writable: File,
    read_only: File,
    bytes: usize,
}

impl SharedMemory {
    pub(super) fn create(bytes: usize) -> io::Result<Self> {
        // The limit also applies to an anonymous file, and exceeding it kills the process.
        let limit = getrlimit(Resource::Fsize).current;
        let bytes = bytes.min((limit.and_then(|it| it.try_into().ok())).unwrap_or(usize::MAX));
        let flags = MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING;
        let writable = File::from(rustix::fs::memfd_create("sqlrep-pages", flags)?);
        writable.set_len(bytes as u64)?;
        // A client that accesses a truncated mapping crashes.
        rustix::fs::fcntl_add_seals(&writable, SealFlags::SHRINK | SealFlags::SEAL)?;
        // Otherwise a client could open its descriptor again, for writing.
        rustix::fs::fchmod(&writable, Mode::RUSR)?;
        let read_only = File::open(format!("/proc/self/fd/{}", writable.as_raw_fd()))?;
        Ok(Self {
            writable,
            read_only,
            bytes,
        })
    }

    fn send_with(&self, socket: &Socket, bytes: &[u8]) -> io::Result<usize> {
        let stream = socket.descriptor()?;
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let descriptors = [self.read_only.as_fd()];
        let mut control = SendAncillaryBuffer::new(&mut space);
        control.push(SendAncillaryMessage::ScmRights(&descriptors));
        let data = [IoSlice::new(bytes)];
        Ok(sendmsg(stream, &data, &mut control, SendFlags::NOSIGNAL)?)
    }
}

impl CacheMemory for SharedMemory {
    fn bytes(&self) -> usize {
        self.bytes
    }

    fn write_at(&self, offset: usize, bytes: &[u8]) -> io::Result<()> {
        self.writable.write_all_at(bytes, offset as u64)
    }

    fn clear(&self) -> io::Result<()> {
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        // The kernel only zeroes a page that the range covers in part, and a page may be huge.
        let length = self.bytes.next_multiple_of(HUGE_PAGE) as u64;
        Ok(rustix::fs::fallocate(&self.writable, flags, 0, length)?)
    }
}

impl Drop for SharedMemory {
    /// Frees the memory even if idle applications still map it.
    fn drop(&mut self) {
        if let Err(error) = self.clear() {
            tracing::warn!(%error, "failed to free the shared page cache");
        }
    }
}

/// A connection whose first write also sends the descriptor of the memory.
pub(super) struct SharingStream {
    stream: Socket,
    unsent: Option<Arc<SharedMemory>>,
}

impl SharingStream {
    pub(super) const fn new(stream: UnixStream, unsent: Option<Arc<SharedMemory>>) -> Self {
        let stream = Socket::Duplex(stream);
        Self { stream, unsent }
    }
}

impl AsyncRead for SharingStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for SharingStream {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let Self { stream, unsent } = self.get_mut();
        // The socket's buffer is still empty, so this write needn't wait.
        if let Some(memory) = unsent.take() {
            match memory.send_with(stream, bytes) {
                Ok(sent) => return Poll::Ready(Ok(sent)),
                // The client works without the cache, and a broken connection fails again below.
                Err(error) => tracing::debug!(%error, "failed to send the shared cache"),
            }
        }
        Pin::new(stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::MetadataExt;

    #[test]
    fn clients_see_writes_but_can_neither_write_nor_resize() {
        let memory = SharedMemory::create(10_000).unwrap();
        let last_byte = || {
            let mut byte = [1];
            memory.read_only.read_exact_at(&mut byte, 9_999).unwrap();
            byte[0]
        };
        memory.write_at(9_999, &[7]).unwrap();
        assert_eq!(last_byte(), 7);
        assert!(memory.read_only.write_at(&[8], 0).is_err());
        assert!(memory.writable.set_len(0).is_err());
        memory.clear().unwrap();
        assert_eq!(last_byte(), 0);

        memory.write_at(0, &[7]).unwrap();
        let kept = memory.read_only.try_clone().unwrap();
        drop(memory);
        assert_eq!(kept.metadata().unwrap().blocks(), 0);
    }
}
