//! Serves the database's pages to applications that run their own SQLite with `libsqlrep`, and
//! commits the pages that they change (safety rule 46: page commits). `sqlrep_pages_wire` specifies
//! the protocol.
//!
//! ```text
//!   application ─► connection ─┬─ read:   permit ─► pin ─► pages          (reading, boards)
//!                              └─ write:  claim ──► hold on the leader    (claim, holds)
//!                                         commit ─► one log entry ─► applied here ─► response
//! ```
//!
//! # Invariants
//!
//! 1. Safety never depends on who has the writer, because the leader compares the base of every
//!    commit with its newest state. The writer only makes that comparison succeed.
//! 2. A commit is retried only after an attempt that definitely had no effect.
//! 3. Once a connection has seen a state or has been told of a commit, no transaction that begins
//!    later on this node sees an older state.

mod boards;
mod claim;
mod commit;
mod connection;
mod frames;
mod holds;
mod messages;
mod reading;
mod state;

pub use boards::BoardFile;
pub(crate) use messages::{WriterCall, WriterResult};
pub(crate) use state::PagesState;

use crate::service::NodeService;
use crate::{Mode, Node, NodeError};
use boards::BoardId;
use connection::Connection;
use frames::{Frames, Stream};
use futures_util::future::BoxFuture;
use sqlrep_pages_wire::{Failure, FailureKind, Response};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{Semaphore, watch};

/// Time that an open transaction has to finish, or to send its next request, before a leadership
/// transfer or a shutdown interrupts it. If another write came first, it would fail.
const GRACE: Duration = Duration::from_millis(500);

/// Maximum time that a stopping node waits for the transactions in progress.
const DRAIN_MAX: Duration = Duration::from_secs(5);

/// The options of a [`PageService`].
#[derive(Clone)]
#[non_exhaustive]
pub struct PageServiceOptions {
    /// Whether clients can only read. Default: false.
    pub read_only: bool,
    /// Maximum time for which one transaction may hold the cluster's writer. It can still commit
    /// later if nothing else has been written. Default: 30 s.
    pub writer_timeout: Duration,
    /// Maximum number of open connections. Default: 4096.
    pub connections_max: usize,
    /// An empty file that clients map as their board. Without a board, every read transaction
    /// begins with a request to the node.
    pub board: Option<Arc<dyn BoardFile>>,
}

impl Default for PageServiceOptions {
    fn default() -> Self {
        Self {
            read_only: false,
            writer_timeout: Duration::from_secs(30),
            connections_max: 4096,
            board: None,
        }
    }
}

/// Serves the connections of one socket to `libsqlrep`. It doesn't authenticate them.
#[derive(Clone)]
pub struct PageService(Arc<Mount>);

/// The state that the connections of one socket share.
struct Mount {
    service: Arc<NodeService>,
    options: PageServiceOptions,
    board: Option<BoardId>,
    connections: Semaphore,
    stopping: Weak<watch::Sender<bool>>,
}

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

impl Node {
    /// Returns a service for the connections of `libsqlrep`. Its background task runs on the
    /// current runtime, and the service ends when the node stops.
    ///
    /// # Errors
    ///
    /// Returns [`NodeError::Refused`] in statement mode, or if the board can't be written.
    pub fn page_service(&self, options: PageServiceOptions) -> Result<PageService, NodeError> {
        let service = self.service.clone();
        if service.info.mode != Mode::Page {
            return Err(NodeError::refused(
                "a mount requires page mode, but this cluster uses statement mode",
            ));
        }
        let attach = |file| {
            service
                .pages
                .boards
                .attach(file, service.env.entropy.next())
        };
        let board = options.board.clone().map(attach).transpose();
        let board = board
            .map_err(|error| NodeError::refused(format!("failed to write the board: {error}")))?;
        if let Some(board) = board {
            let stopping = self.pages_stop.0.subscribe();
            tokio::spawn(boards::maintain(service.clone(), board, stopping));
        }
        service.pages.mark_mounted();
        Ok(PageService(Arc::new(Mount {
            service,
            board,
            connections: Semaphore::new(options.connections_max.min(Semaphore::MAX_PERMITS)),
            options,
            stopping: Arc::downgrade(&self.pages_stop.0),
        })))
    }
}

impl PageService {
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

/// Waits until the node is stopping.
async fn stopped(stopping: &mut watch::Receiver<bool>) {
    // An error means that the node has been dropped.
    stopping.wait_for(|stopping| *stopping).await.ok();
}

fn unavailable(why: impl std::fmt::Display) -> Failure {
    Failure::new(FailureKind::Unavailable, why.to_string())
}
