//! Starts and stops the service of a socket, and accepts its connections.
//!
//! A service belongs to one binding of a database. It stops when that binding ends or a snapshot
//! replaces the store, and the server then starts another.
//!
//! Connections aren't served on Raft's thread. That would make a single writer about a quarter
//! faster, but a slow read of a page could then delay heartbeats.

use super::connection::Connection;
use super::frames::{Frames, Stream};
use super::socket::{Mount, PageServiceOptions};
use super::state::Mounts;
use super::{boards, reclaims, stopped, unavailable};
use futures_util::future::BoxFuture;
use sqlrep_core::DatabaseId;
use sqlrep_disk::SharedFile;
use sqlrep_engine::machine::Member;
use sqlrep_engine::{Mode, NodeError};
use sqlrep_pages_wire::Response;
use std::sync::mpsc::SyncSender;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{Semaphore, oneshot, watch};

/// Maximum time that a stopping node waits for the transactions in progress.
const DRAIN_MAX: Duration = Duration::from_secs(5);

/// Serves the connections of one socket to `libsqlrep`. It doesn't authenticate them.
#[derive(Clone)]
pub struct PageService(Arc<Mount>);

/// Stops a node's page services: gracefully on request, and immediately when it is dropped.
#[derive(Default)]
pub struct PagesStop(Arc<watch::Sender<bool>>);

impl PagesStop {
    /// Returns a reference that doesn't keep the services from stopping when the node is dropped.
    pub fn downgrade(&self) -> Weak<watch::Sender<bool>> {
        Arc::downgrade(&self.0)
    }

    /// Closes all connections, after the transactions in progress have had time to finish.
    pub async fn drain(&self) {
        self.0.send_replace(true);
        // A client whose commit is cut off determines the outcome after the restart.
        tokio::time::timeout(DRAIN_MAX, self.0.closed()).await.ok();
    }
}

impl PageService {
    pub fn start(
        mounts: Arc<Mounts>,
        node_stop: &Weak<watch::Sender<bool>>,
        options: PageServiceOptions,
    ) -> Result<Self, NodeError> {
        check_mode(mounts.storage.mode)?;
        let node_stop = node_stop.upgrade().filter(|stop| !*stop.borrow());
        let node_stop = node_stop.ok_or_else(|| NodeError::rejected("the node is stopping"))?;
        let member = &mounts.peers.member;
        let alarm = member.panic_alarm();
        let (in_use, unused) = oneshot::channel();
        let stop = match member.binding().id {
            DatabaseId::DEFAULT => node_stop.clone(),
            _ => stop_with_database(member.clone(), node_stop.subscribe(), unused),
        };
        let attach = |file| {
            let id = mounts.storage.env().entropy.next();
            mounts.reader.boards.attach(file, id, options.leases)
        };
        let board = options.board.clone().map(attach).transpose();
        let board = board
            .map_err(|error| NodeError::rejected(format!("failed to write the board: {error}")))?;
        if let Some(board) = board {
            let stopping = stop.subscribe();
            let (member, boards) = (mounts.peers.member.clone(), mounts.reader.boards.clone());
            if options.leases {
                mounts.node.add_leased(&boards);
                // The member owns the observer, and `node` owns a handle of the member.
                let node = Arc::downgrade(&mounts.node);
                member.observe_frontier(move |entry| node.upgrade()?.raise_frontier(entry));
            }
            tokio::spawn(alarm.watch(boards::maintain(member, boards, board, stopping)));
        }
        if let Some(memory) = &options.cache {
            mounts.reader.share_pages(memory.clone());
        }
        if mounts.node.mark_mounted() {
            reclaims::allow(member.clone(), node_stop.subscribe());
        }
        mounts.resends.expect(mounts.node.first_mounted());
        Ok(Self(Arc::new(Mount {
            mounts,
            board,
            line: options.chains.then(Arc::default),
            connections: Semaphore::new(options.connections_max.min(Semaphore::MAX_PERMITS)),
            options,
            stopping: Arc::downgrade(&stop),
            _in_use: in_use,
        })))
    }

    /// Waits until the service accepts no more connections.
    pub async fn stopped(&self) {
        if let Some(mut stopping) = self.0.stopping.upgrade().map(|it| it.subscribe()) {
            stopped(&mut stopping).await;
        }
    }

    /// Serves one connection until the client closes it or the node stops.
    pub fn serve(
        &self,
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    ) -> BoxFuture<'static, ()> {
        self.serve_boxed(Box::new(stream), None)
    }

    /// Like [`serve`](Self::serve), and offers direct reads if `files` is given. The stream must
    /// send each of those files with its next write.
    pub fn serve_with_files(
        &self,
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
        files: Option<SyncSender<SharedFile>>,
    ) -> BoxFuture<'static, ()> {
        self.serve_boxed(Box::new(stream), files)
    }

    /// Returns whether the service's clients can only read.
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        self.0.options.read_only
    }

    /// Returns a new connection, unless the node needs its file descriptor. The client then
    /// receives the reason, which fits in the socket's empty buffer.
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

    fn serve_boxed(
        &self,
        stream: Box<dyn Stream>,
        files: Option<SyncSender<SharedFile>>,
    ) -> BoxFuture<'static, ()> {
        let mut frames = Frames::new(stream);
        frames.files = files;
        Box::pin(serve(self.0.clone(), frames))
    }
}

pub fn check_mode(mode: Mode) -> Result<(), NodeError> {
    match mode {
        Mode::Page => Ok(()),
        Mode::Statement => Err(NodeError::rejected(
            "a mount requires page mode, but this cluster uses statement mode",
        )),
    }
}

/// Returns the signal for the service of a named database. The service stops with the node, and
/// also when the database loses its name or a snapshot replaces its store.
fn stop_with_database(
    member: Member,
    mut node: watch::Receiver<bool>,
    unused: oneshot::Receiver<()>,
) -> Arc<watch::Sender<bool>> {
    let stop = PagesStop::default();
    let signal = stop.0.clone();
    let alarm = member.panic_alarm().clone();
    tokio::spawn(alarm.watch(async move {
        let (mut catalog, mut dropped) = (member.catalog(), node.clone());
        let drained = async {
            let unbound = async { while member.is_bound() && catalog.changed().await.is_ok() {} };
            tokio::select! {
                biased;
                () = stopped(&mut node) => {}
                () = unbound => {}
            }
            stop.drain().await;
        };
        tokio::select! {
            biased;
            _ = async { dropped.wait_for(|_| false).await.map(drop) } => {}
            () = drained => {}
            _ = unused => {}
        }
    }));
    signal
}

async fn serve(mount: Arc<Mount>, frames: Frames) {
    let Some(mut dropped) = mount.stopping.upgrade().map(|sender| sender.subscribe()) else {
        return;
    };
    let stopping = dropped.clone();
    tokio::select! {
        biased;
        _ = dropped.wait_for(|_| false) => {}
        () = Box::pin(Connection::run(mount.clone(), frames, stopping)) => {}
    }
}
