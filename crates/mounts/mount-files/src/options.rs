//! The options of one mount, and what the mounts need to know about their server.

use super::error::MountError;
use sqlrep_node::Mode;
use sqlrep_pages_wire::{BeginMode, Level as MountReads, directory};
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
    /// The permission bits of the mount's files. If they grant access to the group but not to
    /// others, the files get the group of their directory. Default: `0o600`.
    pub permissions: u32,
    /// Maximum time for which one transaction may hold the cluster's writer. Default: 30 s.
    pub writer_timeout: Duration,
    /// The total time up to which a transaction that keeps reading or writing pages may exceed
    /// `writer_timeout`, which then limits its idle time. Default: zero, which extends nothing.
    pub working_timeout: Duration,
    /// The name of a named database to mount. Default: `None`, which mounts the default database.
    pub database: Option<String>,
    /// Whether a SQLite file at `path` becomes that database, unless it has data. Default: false.
    pub moves_in: bool,
    /// Whether a transaction may begin before the previous commit on this node is durable.
    /// Default: true.
    pub chains: bool,
    /// The name of the application whose supervisor must report to this mount.
    pub application: Option<String>,
    /// The revision of that application's set-up on this machine.
    pub application_revision: u64,
}

/// The mounts of a server, and the options of that server which concern them.
#[derive(Clone, Debug)]
pub struct MountOptions {
    /// The mounts.
    pub mounts: Vec<Mount>,
    /// The node's data directory.
    pub directory: PathBuf,
    /// Whether that directory has held a node before this start.
    pub is_initialized: bool,
    /// The mode that the server's options name.
    pub mode: Option<Mode>,
    /// The files of the node's mirrors.
    pub mirrors: Vec<PathBuf>,
    /// Whether the server has any source of initial data.
    pub has_seed: bool,
    /// That source, if it is a local file.
    pub seed_file: Option<PathBuf>,
    /// Whether ordinary SQLite files next to the mounts are reported.
    pub reports_unreplicated: bool,
    /// Maximum number of connections on each socket.
    pub connections_max: usize,
    /// Maximum time that a node waits to leave a cluster which it has joined in vain.
    pub leave_max: Duration,
}

impl Mount {
    /// The `working_timeout` of `sqlrep node` and of the crate `sqlrep`.
    pub const WORKING_TIMEOUT: Duration = Duration::from_secs(600);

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
            working_timeout: Duration::ZERO,
            database: None,
            moves_in: false,
            chains: true,
            application: None,
            application_revision: 0,
        }
    }

    /// Returns a mount in which each file is the named database of the same name.
    #[must_use]
    pub fn of_directory(directory: &Path) -> Self {
        Self::new(directory.join(directory::MARKER))
    }

    pub(crate) fn is_directory(&self) -> bool {
        self.path.ends_with(directory::MARKER)
    }

    /// Returns whether transactions can begin without a request to the node.
    pub(crate) fn has_board(&self) -> bool {
        (self.leases || self.reads == MountReads::Local) && !self.is_directory()
    }

    /// Returns whether applications map the node's page cache, which holds only one database.
    pub(crate) fn has_shared_cache(&self) -> bool {
        self.has_board() && self.database.is_none()
    }

    pub fn error(&self, why: impl std::fmt::Display) -> MountError {
        MountError::Options(format!("failed to mount {}: {why}", self.path.display()))
    }
}
