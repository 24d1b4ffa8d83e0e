//! Mounts, through which applications open the cluster's database as if it were a local file.
//!
//! ```text
//!   PATH                the marker, which the application opens
//!   PATH-socket         the socket, on which `sqlrep_node::PageService` serves the pages
//!   PATH-socket.board   the board, if reads are local or use leases
//!   .NAME-sqlrep        the guard, which makes the library reject any other file at PATH
//! ```
//!
//! Invariant: a mount replaces only its own kinds of files, and the marker and the guard stay when
//! the server stops. An application would otherwise create an empty local database.

mod admission;
#[cfg(unix)]
mod arrivals;
#[cfg(unix)]
mod contents;
#[cfg(unix)]
mod directory;
#[cfg(unix)]
mod files;
#[cfg(unix)]
mod first_request;
#[cfg(unix)]
mod freed;
#[cfg(unix)]
mod imports;
mod inspect;
#[cfg(unix)]
mod kept;
#[cfg(unix)]
mod listener;
mod move_in;
#[cfg(unix)]
mod named;
mod origin;
#[cfg(unix)]
mod original;
#[cfg(unix)]
mod placeholders;
#[cfg(unix)]
mod reads;
#[cfg(unix)]
mod reservations;
#[cfg(target_os = "linux")]
mod shared_memory;
mod usage;
#[cfg(unix)]
mod verdict;
#[cfg(unix)]
mod watcher;

pub(crate) use admission::{admit_seed, marked_cluster};
#[cfg(unix)]
pub(crate) use listener::Mounts;
pub(crate) use move_in::{MoveIn, move_in};
pub(crate) use origin::origin_of;
pub use sqlrep_pages_wire::{BeginMode, Level as MountReads};

use crate::{Mode, ServerError, ServerOptions};
use sqlrep_pages_wire::{Marker, directory as directory_wire};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A path at which applications with `libsqlrep` open the cluster's database. It requires page
/// mode. Anyone who can open its socket has full access, regardless of the server's users.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Mount {
    /// The path that applications open. Its directory must exist.
    pub path: PathBuf,
    /// Whether applications can only read. Default: false.
    pub read_only: bool,
    /// The consistency level of reads. Default: linearizable.
    pub reads: MountReads,
    /// Whether linearizable reads use a read lease instead of a round trip to a quorum. They then
    /// depend on the rates of the machines' clocks differing by at most 10%. Default: false.
    pub leases: bool,
    /// When a transaction that starts with a plain BEGIN acquires the writer. Default: at its first
    /// write.
    pub begin: BeginMode,
    /// The permission bits of the mount's files. If they grant access to the group, the files get
    /// the group of their directory. Default: `0o600`.
    pub permissions: u32,
    /// Maximum time for which one transaction may hold the cluster's writer. Default: 30 s.
    pub writer_timeout: Duration,
    /// The name of a further database to mount. Default: `None`, which mounts the default database.
    #[doc(hidden)]
    pub database: Option<String>,
}

impl Mount {
    /// Returns a writable mount with the default options.
    #[must_use]
    pub fn new(path: impl Into<PathBuf>) -> Self {
        Self {
            path: path.into(),
            read_only: false,
            reads: MountReads::default(),
            leases: false,
            begin: BeginMode::default(),
            permissions: 0o600,
            writer_timeout: sqlrep_node::PageServiceOptions::default().writer_timeout,
            database: None,
        }
    }

    /// Returns a mount in which each file is the further database of the same name.
    #[doc(hidden)]
    #[must_use]
    pub fn of_directory(directory: &Path) -> Self {
        Self::new(directory.join(directory_wire::MARKER))
    }

    fn is_directory(&self) -> bool {
        self.path.ends_with(directory_wire::MARKER)
    }

    /// Lets applications with `libsqlrep` open an ordinary database at `path` again.
    #[doc(hidden)]
    pub fn remove_guard(path: &Path) -> io::Result<()> {
        let guard = Marker::guard_path(path);
        match guard.exists() {
            true => std::fs::remove_file(guard),
            false => Ok(()),
        }
    }

    /// Returns the database that the marker at `path` names, or `None` if there is no marker.
    #[doc(hidden)]
    pub fn database_of_marker(path: &Path) -> io::Result<Option<String>> {
        let start = match Marker::guard_path(path).exists() {
            true => inspect::read_start(path)?,
            false => None,
        };
        Ok(start
            .and_then(|start| Marker::parse(&start).ok())
            .map(|marker| marker.database))
    }

    /// Returns whether `path` stands for a database in a mounted directory.
    #[doc(hidden)]
    pub fn is_placeholder(path: &Path) -> io::Result<bool> {
        use sqlrep_pages_wire::directory::{MARKER, PLACEHOLDER_PREFIX};
        let matches = |start: Vec<u8>| start.starts_with(PLACEHOLDER_PREFIX.as_bytes());
        Ok(path.with_file_name(MARKER).exists() && inspect::read_start(path)?.is_some_and(matches))
    }

    /// Lets a new cluster that loads `file` take the markers of `cluster`, whose data it contains.
    #[doc(hidden)]
    pub fn record_origin(file: &Path, cluster: u64) {
        origin::record(file, sqlrep_core::ClusterId(cluster));
    }

    /// Returns whether `file` is known to be an export or a restored backup of a cluster.
    #[doc(hidden)]
    #[must_use]
    pub fn has_origin(file: &Path) -> bool {
        origin_of(file).is_some()
    }

    /// Returns whether `path` is a mount to which an application is connected.
    #[doc(hidden)]
    pub fn is_in_use(path: &Path) -> io::Result<bool> {
        usage::Usage::of(path).is_used()
    }

    /// Returns whether transactions can begin without a request to the node.
    pub(crate) fn has_board(&self) -> bool {
        (self.leases || self.reads == MountReads::Local) && !self.is_directory()
    }

    fn error(&self, why: impl std::fmt::Display) -> ServerError {
        ServerError::Options(format!("failed to mount {}: {why}", self.path.display()))
    }

    /// Rejects options that can't work, before any file is created.
    fn check(&self, options: &ServerOptions) -> Result<(), ServerError> {
        if options.node.mode == Some(Mode::Statement) {
            return Err(self.error("a mount requires page mode, and the mode is statement"));
        }
        if options.node.mirrors().any(|(_, path)| *path == self.path) {
            return Err(self.error("the mirror has the same path"));
        }
        if let Some(name) = &self.database {
            sqlrep_service::catalog::check_name(name).map_err(|error| self.error(error))?;
        }
        match cfg!(unix) {
            true => Ok(()),
            false => Err(self.error("mounts require Unix sockets")),
        }
    }
}

/// Rejects all mounts on a platform without Unix sockets.
#[cfg(not(unix))]
pub(crate) struct Mounts;

#[cfg(not(unix))]
impl Mounts {
    pub(crate) fn bind(options: &mut ServerOptions) -> Result<Self, ServerError> {
        let checked = options.mounts.iter().try_for_each(|it| it.check(options));
        checked.map(|()| Self)
    }

    pub(crate) fn are_waiting(&self) -> bool {
        false
    }

    pub(crate) async fn watch(&mut self, _: &sqlrep_node::Node, _: &ServerOptions) -> ServerError {
        std::future::pending().await
    }

    pub(crate) fn serve(
        &mut self,
        _: &sqlrep_node::Node,
        _: &tokio::runtime::Handle,
    ) -> Result<(), ServerError> {
        Ok(())
    }
}
