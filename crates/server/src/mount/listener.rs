//! Accepts the connections of applications on the sockets of a server's mounts.

use super::files::MountFiles;
use super::{Mount, MountReads};
use crate::{ServerError, ServerOptions};
use sqlrep_core::ClusterId;
use sqlrep_node::{Node, PageService, PageServiceOptions};
use sqlrep_service::Admin;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::UnixListener;
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tokio::time::sleep;

/// Delay before accepting connections again after an error, and between checks of the cluster ID.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// The mounts of a server. Dropping them closes all connections and removes the sockets.
pub(crate) struct Mounts {
    bound: Vec<Bound>,
    connections_max: usize,
    tasks: JoinSet<()>,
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
    pub(crate) fn bind(options: &ServerOptions) -> Result<Self, ServerError> {
        let bind = |mount: &Mount| {
            mount.check(options)?;
            Bound::new(mount).map_err(|error| mount.error(error))
        };
        Ok(Self {
            bound: options.mounts.iter().map(bind).collect::<Result<_, _>>()?,
            connections_max: options.http.connections_max,
            tasks: JoinSet::new(),
        })
    }

    /// Starts serving applications on the runtime `clients`.
    pub(crate) fn serve(&mut self, node: &Node, clients: &Handle) -> Result<(), ServerError> {
        let _context = clients.enter();
        for bound in &mut self.bound {
            let Some(listener) = bound.listener.take() else {
                continue;
            };
            let (mount, files) = (&bound.mount, &mut bound.files);
            let failed = |error| mount.error(error);
            let mut options = PageServiceOptions::default();
            options.read_only = mount.read_only;
            options.writer_timeout = mount.writer_timeout;
            options.connections_max = self.connections_max;
            if mount.reads == MountReads::Local {
                options.board = Some(Arc::new(files.create_board().map_err(failed)?));
            }
            let service = node.page_service(options);
            let service = service.map_err(|error| mount.error(error))?;
            let cluster = known_cluster(&*node.admin());
            // An ID from an earlier run may belong to another cluster.
            let written = files.write_marker(Some(cluster.clone().unwrap_or_default()));
            written.map_err(failed)?;
            if cluster.is_none() {
                self.tasks
                    .spawn(record_cluster(node.admin(), files.clone()));
            }
            let listener = UnixListener::from_std(listener).map_err(failed)?;
            self.tasks.spawn(accept(listener, service));
            tracing::info!(path = %mount.path.display(), mount.read_only, "mounted the database");
        }
        Ok(())
    }
}

fn known_cluster(admin: &dyn Admin) -> Option<String> {
    let cluster = admin.cluster();
    (cluster != ClusterId(0)).then(|| cluster.to_string())
}

/// Writes the cluster's ID to the marker once the node has joined its cluster.
async fn record_cluster(admin: Arc<dyn Admin>, mut files: MountFiles) {
    let mut cluster = None;
    while cluster.is_none() {
        sleep(RETRY_DELAY).await;
        cluster = known_cluster(&*admin);
    }
    if let Err(error) = files.write_marker(cluster) {
        tracing::warn!(%error, "failed to write the cluster's ID to a mount's marker");
    }
}

async fn accept(listener: UnixListener, service: PageService) {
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
                        connections.spawn(service.serve(stream));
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
