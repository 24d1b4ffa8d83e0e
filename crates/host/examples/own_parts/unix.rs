//! A transport on Unix sockets, whose addresses are the names of files in one directory.

use async_trait::async_trait;
use bytes::Bytes;
use sqlrep_core::{
    FrameReceiver, FrameSender, Lane, Link, NodeId, Peer, Transport, TransportError,
};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::watch;

/// Time for which a silent caller can delay the others.
const GREETING_MAX: Duration = Duration::from_secs(1);

/// Listens at `path`, in place of an earlier process.
pub(crate) fn listen(path: &Path) -> io::Result<UnixListener> {
    if path.exists() {
        std::fs::remove_file(path)?;
    }
    UnixListener::bind(path)
}

pub(crate) struct UnixTransport {
    node: NodeId,
    listener: UnixListener,
    directory: PathBuf,
    closed: watch::Sender<bool>,
}

impl UnixTransport {
    pub(crate) fn new(node: NodeId, listener: UnixListener, directory: PathBuf) -> Self {
        Self {
            node,
            listener,
            directory,
            closed: watch::Sender::new(false),
        }
    }

    fn link(&self, stream: UnixStream, lane: Lane) -> Link {
        let (reading, writing) = stream.into_split();
        let receiver = Receiver(BufReader::new(reading), lane, self.closed.subscribe());
        Link {
            sender: Box::new(Sender(writing, self.closed.subscribe())),
            receiver: Box::new(receiver),
        }
    }

    async fn accept_one(&self) -> io::Result<(NodeId, Lane, Link)> {
        let (mut stream, _) = self.listener.accept().await?;
        let greeting =
            async { io::Result::Ok((stream.read_u64().await?, stream.read_u8().await?)) };
        let (node, number) = tokio::time::timeout(GREETING_MAX, greeting).await??;
        let lane = Lane::ALL.into_iter().find(|lane| *lane as u8 == number);
        let (node, lane) = NodeId::new(node)
            .zip(lane)
            .ok_or(io::ErrorKind::InvalidData)?;
        Ok((node, lane, self.link(stream, lane)))
    }
}

/// Runs `work` until the transport is closed.
async fn while_open<T>(
    closed: &mut watch::Receiver<bool>,
    work: impl Future<Output = io::Result<T>>,
) -> Result<T, TransportError> {
    let address = "a Unix socket".to_owned();
    tokio::select! {
        biased;
        _ = closed.wait_for(|closed| *closed) => Err(TransportError::Closed),
        result = work => result.map_err(|source| TransportError::Unreachable { address, source }),
    }
}

#[async_trait]
impl Transport for UnixTransport {
    /// The host checks which node it has reached, so the expected one is ignored.
    async fn connect(
        &self,
        _: Option<NodeId>,
        to: &Peer,
        lane: Lane,
    ) -> Result<Link, TransportError> {
        let connect = async {
            let mut stream = UnixStream::connect(self.directory.join(&to.raft)).await?;
            stream.write_u64(self.node.get()).await?;
            stream.write_u8(lane as u8).await?;
            Ok(self.link(stream, lane))
        };
        while_open(&mut self.closed.subscribe(), connect).await
    }

    async fn accept(&self) -> Option<(NodeId, Lane, Link)> {
        loop {
            match while_open(&mut self.closed.subscribe(), self.accept_one()).await {
                Ok(accepted) => return Some(accepted),
                Err(TransportError::Closed) => return None,
                Err(error) => tracing::warn!(%error, "failed to accept a link; retrying"),
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    fn close(&self) {
        self.closed.send_replace(true);
    }
}

struct Sender(OwnedWriteHalf, watch::Receiver<bool>);

#[async_trait]
impl FrameSender for Sender {
    async fn send(&mut self, frame: Bytes) -> Result<(), TransportError> {
        let Self(stream, closed) = self;
        let send = async {
            stream.write_u64(frame.len() as u64).await?;
            stream.write_all(&frame).await
        };
        while_open(closed, send).await
    }
}

struct Receiver(BufReader<OwnedReadHalf>, Lane, watch::Receiver<bool>);

#[async_trait]
impl FrameReceiver for Receiver {
    async fn receive(&mut self) -> Result<Option<Bytes>, TransportError> {
        let Self(stream, lane, closed) = self;
        let receive = async {
            if stream.fill_buf().await?.is_empty() {
                return Ok(None);
            }
            let length = usize::try_from(stream.read_u64().await?).ok();
            let length = length.filter(|length| *length <= lane.frame_bytes_max());
            let mut frame = vec![0; length.ok_or(io::ErrorKind::InvalidData)?];
            stream.read_exact(&mut frame).await?;
            Ok(Some(frame.into()))
        };
        while_open(closed, receive).await
    }
}
