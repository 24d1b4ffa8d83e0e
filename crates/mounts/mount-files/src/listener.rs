//! Accepts the connections of applications on the sockets of a server's mounts.

use super::directory::{Directory, failure};
use super::files::MountFiles;
use super::follower::{Current, Follower};
#[cfg(target_os = "linux")]
use super::shared_memory::SharedMemory;
use super::usage::Usage;
use super::watcher::{self, WatchedMarker};
use super::{first_request, unreplicated};
use crate::{Mount, MountError, MountOptions};
use futures_util::future::BoxFuture;
use sqlrep_core::CatalogError;
use sqlrep_node::{CacheMemory, Node, PageService, PageServiceOptions};
use sqlrep_pages_wire::opening::Opening;
use sqlrep_pages_wire::{Failure, FailureKind, Message, Response};
use sqlrep_service::Admin;
use sqlrep_service::catalog::{DEFAULT_DATABASE, DatabaseError};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{UnixListener, UnixStream};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// Delay before accepting connections again after an error.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Maximum time to wait for the request of a connection that is rejected.
const REJECTION_TIMEOUT: Duration = Duration::from_millis(200);

/// Maximum time for which a connection waits for the first lookup of its database.
const LOOKUP_WAIT_MAX: Duration = Duration::from_secs(3);

type Task = BoxFuture<'static, ()>;

/// The background task of a mount, and the function that serves one of its connections.
type Service = (Task, Box<dyn Fn(UnixStream) -> Task + Send + Sync>);

/// The node and the name of a mount's database, if its clients may create that.
type Creator = Option<(Arc<dyn Admin>, String)>;

/// The mounts of a server. Dropping them closes all connections and removes the sockets.
pub struct Mounts {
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
    fn create(bytes: usize) -> Self {
        let memory = SharedMemory::create(bytes).inspect_err(|error| {
            tracing::warn!(%error, "failed to create the shared page cache; reads will be slower");
        });
        let memory = memory.ok().map(Arc::new);
        Self { memory }
    }

    fn memory(&self) -> Option<Arc<dyn CacheMemory>> {
        Some(self.memory.clone()?)
    }

    fn serve(&self, service: &PageService, stream: UnixStream) -> Task {
        super::sharing::serve(service, stream, self.memory.clone())
    }
}

#[cfg(not(target_os = "linux"))]
impl Cache {
    fn create(_: usize) -> Self {
        Self::default()
    }

    fn memory(&self) -> Option<Arc<dyn CacheMemory>> {
        None
    }

    fn serve(&self, service: &PageService, stream: UnixStream) -> Task {
        service.serve(stream)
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
    /// `reserve_cache` returns the size of the shared page cache, if a mount needs one.
    pub fn bind(
        options: &MountOptions,
        reserve_cache: impl FnOnce() -> usize,
    ) -> Result<Self, MountError> {
        let bind = |mount: &Mount| {
            mount.check(options)?;
            Bound::new(mount).map_err(|error| match error.kind() {
                // Many images run `chown -R` on their data directory.
                io::ErrorKind::PermissionDenied => mount.error(format!(
                    "{error}; the node's user needs write access to this directory; if the \
                     application takes it over, run the node as the application's user"
                )),
                _ => mount.error(error),
            })
        };
        Ok(Self {
            bound: options.mounts.iter().map(bind).collect::<Result<_, _>>()?,
            cache: match options.mounts.iter().any(Mount::has_shared_cache) {
                true => Cache::create(reserve_cache()),
                false => Cache::default(),
            },
            connections_max: options.connections_max,
            tasks: JoinSet::new(),
            markers: Vec::new(),
        })
    }

    /// Starts serving applications on the runtime `clients`.
    pub fn serve(&mut self, node: &Node, clients: &Handle) -> Result<(), MountError> {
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
            options.working_timeout = mount.working_timeout;
            options.connections_max = self.connections_max;
            options.leases = mount.leases;
            options.chains = mount.chains;
            let source = node.named_mounts().map_err(|error| mount.error(error))?;
            let listed = match mount.is_directory() {
                true => files.marker_path().with_file_name(""),
                false => files.marker_path().to_owned(),
            };
            let listed = listed.display().to_string();
            let application = mount.application.clone();
            let application = application.map(|name| (name, mount.application_revision));
            options.record = source.list(listed, mount.database.clone(), application);
            let listener = UnixListener::from_std(listener).map_err(failed)?;
            let (sender, sockets) = mpsc::channel(1);
            let marker = WatchedMarker::new(mount, files.clone(), node, sender)?;
            let (obstacle, problem) = (marker.obstacle(), marker.report_problem());
            self.markers.push(marker);
            let path = mount.path.display();
            let (background, serve): Service = if mount.is_directory() {
                tracing::info!(%path, mount.chains, "mounted the directory");
                let (directory, task) =
                    Directory::start(node.admin(), files, source, options, problem);
                (
                    Box::pin(task),
                    Box::new(move |stream| Box::pin(directory.clone().serve(stream))),
                )
            } else {
                tracing::info!(%path, mount.read_only, mount.chains, "mounted the database");
                let cache = match mount.has_shared_cache() {
                    true => self.cache.clone(),
                    false => Cache::default(),
                };
                options.cache = cache.memory();
                let follower = Follower {
                    name: mount
                        .database
                        .as_deref()
                        .unwrap_or(DEFAULT_DATABASE)
                        .to_owned(),
                    source,
                    problem,
                    options,
                    board: mount.has_board().then(|| files.clone()),
                    current: watch::Sender::new(None),
                };
                let creator = (mount.database.clone().filter(|_| !mount.read_only))
                    .map(|name| (node.admin(), name));
                file_service(follower, creator, Usage::of(files.marker_path()), cache)
            };
            self.tasks.spawn(node.panic_alarm().watch(async move {
                reject_until_admitted(&listener, obstacle).await;
                tokio::join!(background, accept(listener, sockets, serve));
            }));
        }
        Ok(())
    }

    /// Returns whether a marker names a cluster that the node isn't yet known to continue.
    pub fn are_waiting(&self) -> bool {
        (self.markers.iter()).any(|marker| marker.obstacle().borrow().is_some())
    }

    pub fn obstacles(&self) -> Vec<watch::Receiver<Option<String>>> {
        self.markers.iter().map(WatchedMarker::obstacle).collect()
    }

    /// Watches the markers. Returns only if the server must stop.
    pub async fn watch(&mut self, node: &Node, options: &MountOptions) -> MountError {
        let paths = self.bound.iter().map(|it| it.files.marker_path()).collect();
        tokio::select! {
            error = watcher::run(&mut self.markers, node, &options.directory) => error,
            never = unreplicated::run(paths, node, options) => match never {},
        }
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
                Ok((stream, _)) => drop(reject(stream, reason, None).await),
                Err(error) => {
                    tracing::warn!(%error, "failed to accept a connection to a mount");
                    sleep(RETRY_DELAY).await;
                }
            },
        }
    }
}

/// Rejects any request but that for the database which a file is about to move into.
async fn reject(mut stream: UnixStream, reason: String, creator: Creator) -> io::Result<()> {
    // A client that fails to send its first request wouldn't read the response.
    let request = timeout(REJECTION_TIMEOUT, first_request::receive(&mut stream)).await??;
    let response = match (Opening::decode(&request), creator) {
        (Ok(Opening::Create), Some((admin, name))) => {
            match admin
                .catalog()
                .expect("every node has a catalog")
                .create(&name)
                .await
            {
                Ok(_) | Err(DatabaseError::Change(CatalogError::Exists)) => {
                    Response::Status(String::new())
                }
                Err(error) => Response::Failed(failure(error)),
            }
        }
        _ => Response::Failed(Failure::new(FailureKind::Unavailable, reason)),
    };
    first_request::respond(&mut stream, &response).await
}

fn file_service(follower: Follower, creator: Creator, usage: Usage, cache: Cache) -> Service {
    let current = follower.current.subscribe();
    let serve = move |stream| -> Task {
        let in_use = usage.enter().inspect_err(|error| {
            tracing::debug!(%error, "failed to mark the mount as used");
        });
        let served = serve(stream, current.clone(), creator.clone(), cache.clone());
        Box::pin(async move {
            served.await;
            drop(in_use);
        })
    };
    (Box::pin(follower.run()), Box::new(serve))
}

/// Serves a connection with the current service, or rejects it.
async fn serve(
    stream: UnixStream,
    mut current: watch::Receiver<Current>,
    creator: Creator,
    cache: Cache,
) {
    let found = async { current.wait_for(Option::is_some).await.ok()?.clone() };
    let found = timeout(LOOKUP_WAIT_MAX, found).await.ok().flatten();
    match found.unwrap_or_else(|| Err("the node is starting".to_owned())) {
        Ok(service) => cache.serve(&service, stream).await,
        // The application retries whether or not it receives the reason.
        Err(reason) => drop(reject(stream, reason, creator).await),
    }
}

async fn accept(
    mut listener: UnixListener,
    mut sockets: mpsc::Receiver<std::os::unix::net::UnixListener>,
    serve: impl Fn(UnixStream) -> Task,
) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            Some(socket) = sockets.recv() => match UnixListener::from_std(socket) {
                Ok(socket) => listener = socket,
                Err(error) => tracing::error!(%error, "failed to listen on a mount's new socket"),
            },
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
