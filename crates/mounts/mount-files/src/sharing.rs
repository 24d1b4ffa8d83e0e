//! Passes descriptors to the clients of a mount: that of the shared cache with the first response,
//! and that of the database file with the hashes of its pages. A client that doesn't expect a
//! descriptor never sees it, and works without it.

use super::shared_memory::SharedMemory;
use super::socket::Socket;
use futures_util::future::BoxFuture;
use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};
use rustix::process::geteuid;
use sqlrep_node::{PageService, SharedFile};
use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, sync_channel};
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::UnixStream;

/// Serves one connection.
pub(super) fn serve(
    service: &PageService,
    stream: UnixStream,
    memory: Option<Arc<SharedMemory>>,
) -> BoxFuture<'static, ()> {
    let (sender, files) = sync_channel(1);
    let may_read_file = !service.is_read_only() || !could_reopen_for_writing(&stream);
    let stream = SharingStream {
        stream: Socket::Duplex(stream),
        memory,
        files,
    };
    service.serve_with_files(stream, may_read_file.then_some(sender))
}

/// Returns whether the client could open the database file through `/proc`, even if the data
/// directory is outside its container.
fn could_reopen_for_writing(stream: &UnixStream) -> bool {
    let client = stream.peer_cred().map(|peer| peer.uid());
    !client.is_ok_and(|user| user != 0 && user != geteuid().as_raw())
}

/// A connection whose next write also sends a pending descriptor.
struct SharingStream {
    stream: Socket,
    memory: Option<Arc<SharedMemory>>,
    files: Receiver<SharedFile>,
}

fn send_with(socket: &Socket, bytes: &[u8], descriptor: BorrowedFd<'_>) -> io::Result<usize> {
    let stream = socket.descriptor()?;
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let descriptors = [descriptor];
    let mut control = SendAncillaryBuffer::new(&mut space);
    control.push(SendAncillaryMessage::ScmRights(&descriptors));
    let data = [IoSlice::new(bytes)];
    Ok(sendmsg(stream, &data, &mut control, SendFlags::NOSIGNAL)?)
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
        let this = self.get_mut();
        let memory = this.memory.take();
        let file = this.files.try_recv().ok();
        let descriptor = memory.as_deref().map(SharedMemory::descriptor);
        // The client has read all earlier responses, so this write needn't wait.
        if let Some(descriptor) = descriptor.or(file.as_ref().map(|file| file.0.as_fd())) {
            match send_with(&this.stream, bytes, descriptor) {
                Ok(sent) => return Poll::Ready(Ok(sent)),
                // A broken connection fails again below.
                Err(error) => tracing::debug!(%error, "failed to pass a descriptor to a client"),
            }
        }
        Pin::new(&mut this.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
