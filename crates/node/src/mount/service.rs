//! Starts and stops the service of a socket, and accepts its connections.

use super::connection::Connection;
use super::frames::{Frames, Stream};
use super::socket::{Mount, PageServiceOptions};
use super::state::Mounts;
use super::{boards, reclaims, unavailable};
use crate::{Mode, NodeError};
use futures_util::future::BoxFuture;
use sqlrep_pages_wire::{Failure, FailureKind, Response};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{Semaphore, watch};

/// Maximum time that a stopping node waits for the transactions in progress.
const DRAIN_MAX: Duration = Duration::from_secs(5);

/// Serves the connections of one socket to `libsqlrep`. It doesn't authenticate them.
#[derive(Clone)]
pub struct PageService(Arc<Mount>);

/// Stops a node's page services: gracefully on request, and immediately when it is dropped.
pub(crate) struct PagesStop(Arc<watch::Sender<bool>>);

impl PagesStop {
    pub(crate) fn new() -> Self {
        Self(Arc::new(watch::Sender::new(false)))
    }

    /// Closes all connections, after the transactions in progress have had time to finish.
    pub(crate) async fn drain(&self) {
        self.0.send_replace(true);
        // A client whose commit is cut off determines the outcome after the restart.
        tokio::time::timeout(DRAIN_MAX, self.0.closed()).await.ok();
    }
}

impl PageService {
    pub(crate) fn start(
        mounts: Arc<Mounts>,
        stop: &PagesStop,
        options: PageServiceOptions,
    ) -> Result<Self, NodeError> {
        if mounts.storage.mode != Mode::Page {
            return Err(NodeError::refused(
                "a mount requires page mode, but this cluster uses statement mode",
            ));
        }
        let attach = |file| {
            let id = mounts.storage.env().entropy.next();
            mounts.reader.boards.attach(file, id, options.leases)
        };
        let board = options.board.clone().map(attach).transpose();
        let board = board
            .map_err(|error| NodeError::refused(format!("failed to write the board: {error}")))?;
        if let Some(board) = board {
            let stopping = stop.0.subscribe();
            let (member, boards) = (mounts.peers.member.clone(), mounts.reader.boards.clone());
            if options.leases {
                let boards = boards.clone();
                member.observe_frontier(move |entry| boards.raise_frontier(entry));
            }
            tokio::spawn(boards::maintain(member, boards, board, stopping));
        }
        if let Some(memory) = &options.cache {
            mounts.reader.share_pages(memory.clone());
        }
        if mounts.mark_mounted() {
            reclaims::allow(mounts.clone(), stop.0.subscribe());
        }
        Ok(Self(Arc::new(Mount {
            mounts,
            board,
            connections: Semaphore::new(options.connections_max.min(Semaphore::MAX_PERMITS)),
            options,
            stopping: Arc::downgrade(&stop.0),
        })))
    }

    /// Serves one connection until the client closes it or the node stops.
    pub fn serve(
        &self,
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    ) -> BoxFuture<'static, ()> {
        self.serve_boxed(Box::new(stream))
    }

    /// Returns a new connection, unless the node needs its file descriptor. The client then
    /// receives the reason, which fits in the socket's empty buffer.
    #[doc(hidden)]
    #[cfg(unix)]
    pub async fn admit<S>(stream: S) -> Option<S>
    where
        S: AsyncRead + AsyncWrite + std::os::fd::AsRawFd + Send + Unpin + 'static,
    {
        if sqlrep_disk::descriptors::admits_client(&stream) {
            return Some(stream);
        }
        let why = "the node is near its limit on open files; raise it with `ulimit -n`";
        let mut frames = Frames::new(Box::new(stream));
        // The connection is closed whether or not the client receives the reason.
        frames.send(&Response::Failed(unavailable(why))).await.ok();
        None
    }

    fn serve_boxed(&self, stream: Box<dyn Stream>) -> BoxFuture<'static, ()> {
        Box::pin(serve(self.0.clone(), Frames::new(stream)))
    }
}

async fn serve(mount: Arc<Mount>, mut frames: Frames) {
    let Some(mut dropped) = mount.stopping.upgrade().map(|sender| sender.subscribe()) else {
        return;
    };
    let Ok(_permit) = mount.connections.try_acquire() else {
        let max = mount.options.connections_max;
        let message = format!("the node already has {max} connections on this socket");
        let failure = Failure::new(FailureKind::Unavailable, message);
        // The connection is closed whether or not the client receives the reason.
        frames.send(&Response::Failed(failure)).await.ok();
        return;
    };
    let stopping = dropped.clone();
    tokio::select! {
        biased;
        _ = dropped.wait_for(|_| false) => {}
        () = Box::pin(Connection::run(mount.clone(), frames, stopping)) => {}
    }
}
