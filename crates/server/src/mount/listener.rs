//! Accepts the connections of applications on the sockets of a server's mounts.

use super::contents::Contents;
use super::directory::Directory;
use super::files::MountFiles;
use super::imports::Imports;
use super::named::{Current, Follower};
use super::placeholders::Placeholders;
#[cfg(target_os = "linux")]
use super::shared_memory::{SharedMemory, SharingStream};
use super::usage::Usage;
use super::watcher::{self, WatchedMarker};
use super::{Mount, first_request, kept, reservations};
use crate::{ServerError, ServerOptions};
use futures_util::future::OptionFuture;
use sqlrep_node::{CacheMemory, Node, PageService, PageServiceOptions};
use sqlrep_pages_wire::{Failure, FailureKind, Response};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{UnixListener, UnixStream};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// Delay before accepting connections again after an error.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Maximum time to spend on a connection that is rejected.
const REJECTION_TIMEOUT: Duration = Duration::from_millis(200);

/// The mounts of a server. Dropping them closes all connections and removes the sockets.
pub(crate) struct Mounts {
    bound: Vec<Bound>,
    markers: Vec<WatchedMarker>,
    connections_max: usize,
    cache: Cache,
    tasks: JoinSet<()>,
}

/// The shared page cache, if there is one.
#[derive(Clone, Default)]
struct Cache {
    #[cfg(target_os = "linux")]
    memory: Option<Arc<SharedMemory>>,
}

#[cfg(target_os = "linux")]
impl Cache {
    fn create(options: &mut ServerOptions) -> Self {
        let memory = SharedMemory::create(options.reserve_shared_cache()).inspect_err(|error| {
            tracing::warn!(%error, "failed to create the shared page cache; reads will be slower");
        });
        let memory = memory.ok().map(Arc::new);
        Self { memory }
    }

    fn memory(&self) -> Option<Arc<dyn CacheMemory>> {
        Some(self.memory.clone()?)
    }

    fn send_on(&self, stream: UnixStream) -> SharingStream {
        SharingStream::new(stream, self.memory.clone())
    }
}

#[cfg(not(target_os = "linux"))]
impl Cache {
    fn create(_: &mut ServerOptions) -> Self {
        Self::default()
    }

    fn memory(&self) -> Option<Arc<dyn CacheMemory>> {
        None
    }

    fn send_on(&self, stream: UnixStream) -> UnixStream {
        stream
    }
}

struct Bound {
    mount: Mount,
    files: MountFiles,
    /// The socket, until it is served.
    listener: Option<std::os::unix::net::UnixListener>,
}

impl Bound {
    fn new(mount: &Mount) -> io::Result<Self> {
        let files = MountFiles::of(mount)?;
        let mut bound = Self {
            mount: mount.clone(),
            listener: Some(files.bind()?),
            files,
        };
        bound.files.remove_board()?;
        bound.files.write_marker(None)?;
        bound.files.create_guard()?;
        Ok(bound)
    }
}

impl Drop for Bound {
    fn drop(&mut self) {
        // The next process replaces a socket that is left over.
        std::fs::remove_file(self.files.socket_path()).ok();
    }
}

impl Mounts {
    /// Creates the markers and sockets. Applications that connect wait until they are served.
    pub(crate) fn bind(options: &mut ServerOptions) -> Result<Self, ServerError> {
        let bind = |mount: &Mount| {
            mount.check(options)?;
            Bound::new(mount).map_err(|error| mount.error(error))
        };
        Ok(Self {
            bound: options.mounts.iter().map(bind).collect::<Result<_, _>>()?,
            cache: match options
                .mounts
                .iter()
                .any(|it| it.has_board() && it.database.is_none())
            {
                true => Cache::create(options),
                false => Cache::default(),
            },
            connections_max: options.http.connections_max,
            tasks: JoinSet::new(),
            markers: Vec::new(),
        })
    }

    /// Starts serving applications on the runtime `clients`.
    pub(crate) fn serve(&mut self, node: &Node, clients: &Handle) -> Result<(), ServerError> {
        let _context = clients.enter();
        for bound in &mut self.bound {
            let Some(listener) = bound.listener.take() else {
                continue;
            };
            let (mount, files) = (&bound.mount, &bound.files);
            let failed = |error| mount.error(error);
            let mut options = PageServiceOptions::default();
            options.read_only = mount.read_only;
            options.writer_timeout = mount.writer_timeout;
            options.connections_max = self.connections_max;
            options.leases = mount.leases;
            let mut cache = Cache::default();
            if mount.has_board() && mount.database.is_none() {
                options.board = Some(Arc::new(files.create_board().map_err(failed)?));
                cache = self.cache.clone();
            }
            options.cache = cache.memory();
            let (current, service) = watch::channel(Err("the node is starting".to_owned()));
            let marker = WatchedMarker::new(mount, files.clone(), node)?;
            let obstacle = marker.obstacle();
            let listener = UnixListener::from_std(listener).map_err(failed)?;
            let problem = marker.report_problem();
            self.markers.push(marker);
            let source = || node.named_mounts().map_err(|error| mount.error(error));
            if mount.is_directory() {
                let path = files.marker_path().with_file_name("");
                let contents =
                    Contents::new(node.admin(), Placeholders::new(files.clone()), problem);
                let (imports, importer) = Imports::start(contents.clone(), path.clone());
                let originals = kept::run(contents.clone(), path);
                let reserver = reservations::run(contents.clone());
                let directory = Directory::new(contents, imports, source()?, options);
                self.tasks.spawn(async move {
                    reject_until_admitted(&listener, obstacle).await;
                    let serve = |stream| directory.clone().serve(stream);
                    let (names, times) = (directory.follow_catalog(), directory.follow_changes());
                    let connections = accept(listener, serve);
                    tokio::join!(names, times, importer, reserver, originals, connections);
                });
                tracing::info!(path = %mount.path.display(), "mounted the directory");
                continue;
            }
            let follower = match &mount.database {
                Some(name) => Some(Follower {
                    name: name.clone(),
                    source: source()?,
                    problem,
                    options,
                    board: mount.has_board().then(|| files.clone()),
                    current,
                }),
                None => {
                    let service = node.page_service(options);
                    drop(current.send_replace(Ok(service.map_err(|error| mount.error(error))?)));
                    None
                }
            };
            let usage = Usage::of(files.marker_path());
            self.tasks.spawn(async move {
                reject_until_admitted(&listener, obstacle).await;
                let follow = OptionFuture::from(follower.map(Follower::run));
                let serve = |stream| {
                    let in_use = usage.enter().inspect_err(|error| {
                        tracing::debug!(%error, "failed to mark the mount as used");
                    });
                    let served = serve(stream, service.borrow().clone(), cache.clone());
                    async move {
                        served.await;
                        drop(in_use);
                    }
                };
                tokio::join!(follow, accept(listener, serve));
            });
            tracing::info!(path = %mount.path.display(), mount.read_only, "mounted the database");
        }
        Ok(())
    }

    /// Returns whether a marker names a cluster that the node isn't yet known to continue.
    pub(crate) fn are_waiting(&self) -> bool {
        (self.markers.iter()).any(|marker| marker.obstacle().borrow().is_some())
    }

    /// Watches the markers. Returns only if the server must stop.
    pub(crate) async fn watch(&mut self, node: &Node, options: &ServerOptions) -> ServerError {
        watcher::run(&mut self.markers, node, &options.node.directory).await
    }
}

/// Gives each application the reason why it isn't served, for as long as there is one.
async fn reject_until_admitted(
    listener: &UnixListener,
    mut obstacle: watch::Receiver<Option<String>>,
) {
    loop {
        let Some(reason) = obstacle.borrow_and_update().clone() else {
            return;
        };
        tokio::select! {
            biased;
            Ok(()) = obstacle.changed() => {}
            accepted = listener.accept() => match accepted {
                // The application retries whether or not it receives the reason.
                Ok((stream, _)) => drop(timeout(REJECTION_TIMEOUT, reject(stream, reason)).await),
                Err(error) => {
                    tracing::warn!(%error, "failed to accept a connection to a mount");
                    sleep(RETRY_DELAY).await;
                }
            },
        }
    }
}

async fn reject(mut stream: UnixStream, reason: String) -> io::Result<()> {
    // A client that fails to send its first request wouldn't read the response.
    first_request::receive(&mut stream).await?;
    let failure = Failure::new(FailureKind::Unavailable, reason);
    first_request::respond(&mut stream, &Response::Failed(failure)).await
}

/// Serves a connection with the current service, or rejects it.
async fn serve(stream: UnixStream, current: Current, cache: Cache) {
    match current {
        Ok(service) => service.serve(cache.send_on(stream)).await,
        // The application retries whether or not it receives the reason.
        Err(reason) => drop(timeout(REJECTION_TIMEOUT, reject(stream, reason)).await),
    }
}

async fn accept<F>(listener: UnixListener, serve: impl Fn(UnixStream) -> F)
where
    F: Future<Output = ()> + Send + 'static,
{
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            Some(ended) = connections.join_next() => {
                if let Err(error) = ended {
                    tracing::error!(%error, "a connection to a mount failed");
                }
            }
            accepted = listener.accept() => match accepted {
                Ok((stream, _)) => {
                    if let Some(stream) = PageService::admit(stream).await {
                        connections.spawn(serve(stream));
                    }
                }
                Err(error) => {
                    tracing::warn!(%error, "failed to accept a connection to a mount");
                    sleep(RETRY_DELAY).await;
                }
            },
        }
    }
}
