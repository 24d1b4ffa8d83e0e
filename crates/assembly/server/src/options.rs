//! The configuration of a server.

use crate::auto_backup::{AutoBackup, AutoRestore};
use crate::error::ServerError;
use crate::memory::MemoryLimit;
use crate::metrics_exporter::MetricsExporter;
use crate::protocol::{Protocol, Registration};
use sqlrep_access::JwtKeys;
use sqlrep_backup::{BackupKey, Destination};
use sqlrep_mount_files::Mount;
use sqlrep_node::NodeOptions;
use sqlrep_webhook::Webhook;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The name of the built-in protocol.
pub(crate) const HTTP: &str = "http";

/// Maximum time that a shutdown waits for the cluster to remove this node.
pub(crate) const LEAVE_TIMEOUT: Duration = Duration::from_secs(10);

/// The source of a new cluster's initial database.
///
/// A seed is only fetched and loaded if the cluster has never been written to, so every node can be
/// given the same seed on every start. One node loads it, and the clients of all nodes wait. A new
/// node fails to start if it joins a cluster that has been written to and never had a seed.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Seed {
    /// A local SQLite file or SQL script.
    File(PathBuf),
    /// The newest state of a continuous backup.
    Backup {
        /// The location of the backup.
        source: Box<Destination>,
        /// Whether to start with an empty database if there is no backup yet. Set this if the
        /// cluster backs up to the same location, so that its first start needs no special options.
        may_be_empty: bool,
    },
    /// A full backup, specified by a file in rqlite's automatic restore format.
    AutoRestore(Box<AutoRestore>),
}

/// The configuration of a server. The same options can be used for the first start and for
/// restarts.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ServerOptions {
    /// The node's options. If its advertised HTTP address is empty, the bound address is used.
    pub node: NodeOptions,
    /// The `host:port` on which the HTTP API listens. Default: a free port on 127.0.0.1.
    pub http_address: String,
    /// Whether the HTTP API listens at all. Default: true.
    pub serves_http: bool,
    /// The limits, TLS configuration and users of the HTTP API. Registered protocols get the same
    /// TLS configuration, users and connection limit.
    pub http: sqlrep_http_api::Options,
    /// Public host names, other than those in these options, under which clients may call an HTTP
    /// API that doesn't authenticate them. `*` allows all names.
    pub allowed_hosts: Vec<String>,
    /// Whether clients that don't look like a browser may use any host name, as with rqlite.
    pub checks_only_browsers: bool,
    /// The domain below which the host name of an HTTP request selects a database.
    pub database_domain: Option<String>,
    /// The keys that verify the JSON Web Tokens of libSQL's drivers. With keys, the HTTP API
    /// requires authentication even if it has no users. Default: none.
    pub jwt_keys: Option<Arc<JwtKeys>>,
    /// The user whose credentials this node presents when it joins a cluster.
    ///
    /// If the server has users and `node` has no join authorizer of its own, a joining node needs
    /// the permission `join`, or `join-read-only` for a read replica, unless it has a trusted
    /// certificate.
    pub join_as: Option<String>,
    /// The paths at which applications with `libsqlrep` open the database. Default: none.
    pub mounts: Vec<Mount>,
    /// Whether the server reports the ordinary SQLite files next to its mounts. Reading them would
    /// drop the locks of an application in the same process. Default: false.
    pub reports_unreplicated: bool,
    /// The initial database of a new cluster. Clients are served only after it has been loaded.
    pub seed: Option<Seed>,
    /// The key that decrypts a [`Seed::File`].
    pub seed_key: Option<BackupKey>,
    /// Whether a [`Seed::Backup`] may lack files.
    pub restores_incomplete: bool,
    /// Whether the settings and users of a [`Seed::Backup`] are ignored.
    pub restores_data_only: bool,
    /// Scheduled uploads of the whole database, which the leader performs.
    pub auto_backup: Option<AutoBackup>,
    /// The interval at which the leader runs VACUUM. Default: never.
    pub vacuum_interval: Option<Duration>,
    /// The interval at which the leader runs `PRAGMA optimize`, which updates the query planner's
    /// statistics. Default: never.
    pub optimize_interval: Option<Duration>,
    /// Periodic export of the metrics to an OpenTelemetry collector.
    pub metrics_exporter: Option<MetricsExporter>,
    /// The endpoint to which this node sends the change feed while it is the leader. It implies the
    /// cluster setting `change_feed`, and every voter needs it. Default: none.
    pub webhook: Option<Webhook>,
    /// Whether a graceful shutdown removes this node from the cluster and empties its data
    /// directory. Default: false.
    pub leave_on_stop: bool,
    /// Whether Ctrl-C and SIGTERM start a graceful shutdown. The handlers stay installed for the
    /// life of the process. Default: false.
    pub stop_on_signal: bool,
    /// The socket on which systemd expects to learn that the server has started.
    pub notify_socket: Option<std::ffi::OsString>,
    /// Ends a start that still waits for other nodes or for the seed, once its sender is dropped.
    pub cancels_start: Option<watch::Receiver<()>>,
    pub(crate) memory: Option<MemoryLimit>,
    pub(crate) protocols: Vec<Registration>,
}

impl ServerOptions {
    /// Returns the options of a single node that listens on free loopback ports and stores its data
    /// in `directory`.
    #[must_use]
    pub fn new(directory: impl Into<PathBuf>) -> Self {
        Self {
            node: NodeOptions::new(directory),
            http_address: "127.0.0.1:0".to_owned(),
            serves_http: true,
            http: sqlrep_http_api::Options::default(),
            allowed_hosts: Vec::new(),
            checks_only_browsers: false,
            database_domain: None,
            jwt_keys: None,
            join_as: None,
            mounts: Vec::new(),
            reports_unreplicated: false,
            seed: None,
            seed_key: None,
            restores_incomplete: false,
            restores_data_only: false,
            auto_backup: None,
            vacuum_interval: None,
            optimize_interval: None,
            metrics_exporter: None,
            webhook: None,
            leave_on_stop: false,
            stop_on_signal: false,
            notify_socket: None,
            cancels_start: None,
            memory: None,
            protocols: Vec::new(),
        }
    }

    /// Derives the memory limits of `node`, `http` and the registered protocols from one total. To
    /// override a single limit, set it after this call.
    pub fn limit_memory(&mut self, memory: MemoryLimit) {
        memory.apply_to_node(&mut self.node);
        memory.apply_to_http(&mut self.http);
        self.memory = Some(memory);
    }

    /// Serves `protocol` on `address`, a `host:port`.
    ///
    /// The bound address is advertised to the other members, unless [`NodeOptions::advertised`] has
    /// an entry for the protocol's name.
    pub fn register(&mut self, protocol: impl Protocol + 'static, address: impl Into<String>) {
        self.protocols.push(Registration {
            protocol: Arc::new(protocol),
            address: address.into(),
        });
    }

    /// Rejects registrations that are ambiguous or would bypass authentication.
    pub(crate) fn check_protocols(&self) -> Result<(), ServerError> {
        let mut names = BTreeSet::from([HTTP]);
        for Registration { protocol, .. } in &self.protocols {
            let name = protocol.name();
            if !names.insert(name) {
                let message = format!("the protocol {name} is registered more than once");
                return Err(ServerError::Options(message));
            }
            if self.http.users.is_some() && !protocol.authenticates_users() {
                return Err(ServerError::Options(format!(
                    "the protocol {name} doesn't authenticate its clients, so it can't be used on \
                     a server that has users"
                )));
            }
            // Protocols don't get the keys, so only users can protect their ports.
            if self.jwt_keys.is_some() && self.http.users.is_none() {
                return Err(ServerError::Options(format!(
                    "the protocol {name} doesn't authenticate its clients with JWTs, so it can't \
                     be used on a server that has JWT keys but no users"
                )));
            }
        }
        Ok(())
    }

    /// Returns the size of the page cache that applications share. Under a memory limit, it is
    /// subtracted from the node's memory for pages.
    #[cfg(target_os = "linux")]
    pub(crate) fn reserve_shared_cache(&mut self) -> usize {
        let mut bytes = 128 << 20;
        if self.memory.is_some() {
            bytes = self.node.version_bytes_max / 5 * 2;
            self.node.version_bytes_max -= bytes;
        }
        usize::try_from(bytes).unwrap_or(usize::MAX)
    }

    /// Subtracts the memory for registered protocols from the HTTP API's limit. Returns the amount
    /// for each protocol, or `None` if no memory limit is set or no protocol is registered.
    pub(crate) fn reserve_protocol_memory(&mut self) -> Option<usize> {
        let total = self.memory?.protocol_bytes();
        let each = total.checked_div(self.protocols.len())?;
        self.http.traffic_bytes_max = self.http.traffic_bytes_max.saturating_sub(total);
        Some(each)
    }
}
