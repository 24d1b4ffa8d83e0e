//! The configuration of a node.

use crate::Pending;
use crate::error::{Error, Result};
use crate::net::Sockets;
use crate::node::Node;
use crate::node_thread::NodeThread;
use crate::types::{ToSql, ValueRef};
use sqlrep_access::{Identity, Trust};
use sqlrep_core::NodeId;
use sqlrep_node::{LinkTls, NodeOptions, OwnSockets};
use sqlrep_sql::binding::convert;
use std::path::PathBuf;
use std::sync::Arc;

/// The replication mode, which is fixed when a cluster is formed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Mode {
    /// The leader executes writes, and replicates the changed pages.
    #[default]
    Page,
    /// Every node executes every write.
    Statement,
}

/// Configures and starts a [`Node`]. Use the same configuration for the first start and restarts.
#[derive(Clone, Debug)]
#[must_use = "a builder does nothing until it is started"]
pub struct Builder {
    options: NodeOptions,
    id: Option<String>,
    secret: Option<PathBuf>,
    tls: Option<(Identity, Trust)>,
    #[cfg(feature = "server")]
    clients: crate::server::ClientOptions,
    #[cfg(feature = "server")]
    data: crate::server::DataOptions,
}

impl Node {
    /// Returns a builder for a node that stores its data in `directory`, which is created if it is
    /// missing. By default, the node forms a cluster by itself.
    pub fn builder(directory: impl Into<PathBuf>) -> Builder {
        Builder {
            options: NodeOptions::new(directory),
            id: None,
            secret: None,
            tls: None,
            #[cfg(feature = "server")]
            clients: crate::server::ClientOptions::default(),
            #[cfg(feature = "server")]
            data: crate::server::DataOptions::default(),
        }
    }
}

impl Builder {
    /// Sets the replication mode, which must be the same on all nodes. By default, a new directory
    /// uses page mode, and an existing directory keeps its mode.
    pub fn mode(mut self, mode: Mode) -> Self {
        self.options.mode = Some(match mode {
            Mode::Page => sqlrep_node::Mode::Page,
            Mode::Statement => sqlrep_node::Mode::Statement,
        });
        self
    }

    /// Sets the node's ID, a name or a number. By default, a new directory gets a random ID.
    pub fn id(mut self, id: impl Into<String>) -> Self {
        self.id = Some(id.into());
        self
    }

    /// Sets the `host:port` on which to listen for other nodes. The default is a free loopback
    /// port. Members need fixed addresses to find each other after a restart.
    pub fn raft_address(mut self, address: impl Into<String>) -> Self {
        self.options.raft_address = address.into();
        self
    }

    /// Sets the `host:port` at which other nodes reach this node, if it listens on another address.
    pub fn advertised_raft_address(mut self, address: impl Into<String>) -> Self {
        self.options.raft_advertised = Some(address.into());
        self
    }

    /// Connects the nodes through `sockets` instead of TCP. Their addresses can then be any text
    /// that `sockets` understands, and [`raft_address`](Self::raft_address) is required.
    pub fn sockets(mut self, sockets: impl Sockets + 'static) -> Self {
        self.options.sockets = Some(OwnSockets(Arc::new(sockets)));
        self
    }

    /// Sets the Raft addresses of the nodes to join. They may include this node's own address.
    pub fn join(mut self, addresses: impl IntoIterator<Item: AsRef<str>>) -> Self {
        let addresses = addresses.into_iter();
        self.options.join = addresses.map(|one| one.as_ref().to_owned()).collect();
        self
    }

    /// Forms a new cluster once this many nodes of [`join`](Self::join) are running.
    pub fn bootstrap_expect(mut self, nodes: u32) -> Self {
        self.options.bootstrap_expect = Some(nodes);
        self
    }

    /// Joins as a read replica, which has a copy of the data but doesn't vote. It requires
    /// [`join`](Self::join).
    pub fn read_replica(mut self) -> Self {
        self.options.voter = false;
        self
    }

    /// Encrypts and authenticates the traffic between nodes with the secret in this file, which
    /// all nodes share. `openssl rand -hex 32` prints a suitable secret.
    pub fn secret_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.secret = Some(path.into());
        self
    }

    /// Encrypts and authenticates the traffic between nodes with these PEM files. Other nodes must
    /// present the same certificate, or one that `authority` has signed.
    pub fn raft_tls(
        mut self,
        certificate: impl Into<PathBuf>,
        key: impl Into<PathBuf>,
        authority: impl Into<PathBuf>,
    ) -> Self {
        let (certificate, key) = (certificate.into(), key.into());
        let trust = Trust {
            authorities: Some(authority.into()),
            ..Trust::default()
        };
        self.tls = Some((Identity::Files { certificate, key }, trust));
        self
    }

    /// Lets ports that don't authenticate listen on network addresses, where anyone who can reach
    /// them has full access. On a node with a mount, it also opens such ports to all local users.
    pub fn allow_unauthenticated(mut self) -> Self {
        self.options.allow_unauthenticated = true;
        self
    }

    /// Sets a cluster setting, such as `request_bytes_max`, by its name in the manual.
    pub fn cluster_setting(mut self, name: impl Into<String>, value: impl ToString) -> Self {
        self.options
            .cluster_settings
            .insert(name.into(), value.to_string());
        self
    }

    /// Defines a scalar SQL function with this number of `arguments`, or any number for `None`.
    /// It requires page mode, and every node needs it. An error or a panic fails the statement.
    pub fn function<T: ToSql>(
        mut self,
        name: impl Into<String>,
        arguments: Option<u8>,
        call: impl Fn(&[ValueRef<'_>]) -> Result<T, Box<dyn std::error::Error>> + Send + Sync + 'static,
    ) -> Self {
        self.options
            .functions
            .add_borrowing(name, arguments, move |values| {
                convert(&call(values).map_err(|error| error.to_string())?)
            });
        self
    }

    /// Loads the SQLite extensions in a shared library, a directory or an archive. They require
    /// page mode, and every node needs them.
    pub fn extensions(mut self, path: impl Into<PathBuf>) -> Self {
        self.options.extensions.push(path.into());
        self
    }

    /// Opens the data directory and the ports, or fails with [`Error::Node`]. This doesn't wait for
    /// other nodes: the first statement or [`Node::ready`] does. Only with `init_from` or
    /// `restore_from` does it wait, without a time limit, until the node knows that its cluster has
    /// the data. A restart soon after the cluster was formed may need a majority for that.
    pub fn start(self) -> Pending<'static, Node> {
        Box::pin(Node::spawn(move |host| self.run(host)))
    }

    fn run(mut self, host: &mut NodeThread) -> Result<()> {
        let id = self.id.as_deref().map(NodeId::named);
        self.options.node_id = id.transpose().map_err(Error::node)?;
        if self.secret.is_some() && self.tls.is_some() {
            return Err(Error::node(
                "secret_file and raft_tls are mutually exclusive",
            ));
        }
        if !self.options.voter && self.options.join.is_empty() {
            return Err(Error::node("read_replica requires join"));
        }
        if self.options.sockets.is_some() {
            let address = &self.options.raft_address;
            if address.ends_with(":0") {
                return Err(Error::node("sockets requires a fixed raft_address"));
            }
            // A listener can report only an IP address.
            self.options.raft_advertised.get_or_insert(address.clone());
        }
        let secret = self
            .secret
            .map(|path| (Identity::Secret(path), Trust::default()));
        if let Some((own, trust)) = self.tls.or(secret) {
            self.options.tls = Some(LinkTls::mutual(own, trust).map_err(Error::node)?);
        }
        #[cfg(feature = "server")]
        if self.clients != Default::default() || self.data != Default::default() {
            return crate::server::run(host, self.options, self.clients, self.data);
        }
        host.run_node(self.options)
    }
}

/// These methods require the feature `server`.
#[cfg(feature = "server")]
impl Builder {
    /// Lets rusqlite, sqlx and Diesel open the default database at `path`, as if it were a local
    /// file. Open it once [`Node::ready`] has returned. It requires page mode.
    ///
    /// The node creates the directory of `path`, a small marker file at `path`, and a socket next
    /// to it. Keep them outside the data directory, so that the marker prevents a start with an
    /// empty database if that directory is lost. When it starts, the node also registers a default
    /// VFS with the process's SQLite, which passes all other files on to the previous one.
    ///
    /// As in WAL mode, a transaction that reads before it writes should use BEGIN IMMEDIATE. A
    /// transaction waits for a failover by itself, so it blocks its thread like slow disk I/O.
    pub fn mount(mut self, path: impl Into<PathBuf>) -> Self {
        self.data.mounts.push(path.into());
        self
    }

    /// Lets reads through this node's mounts use a lease instead of a round trip to a quorum, like
    /// `--mount-reads=lease`. They then depend on the machines' clocks, whose rates must differ by
    /// at most 10%, and writes wait for every node that has a lease. Default: false.
    pub fn read_leases(mut self, is_on: bool) -> Self {
        self.data.has_leases = is_on;
        self
    }

    /// Backs up the cluster continuously to a URL such as `s3://bucket/path`, or to a directory
    /// that all nodes share, like `sqlrep node --backup`. Every node needs the same destination.
    /// Credentials come from the same environment variables as for that command.
    ///
    /// While the cluster is empty, statements fail if the destination can't be read or holds
    /// another cluster's backup. The cluster setting `backup_retention` is 24 hours by default.
    pub fn backup(mut self, url: impl Into<String>) -> Self {
        self.data.backup = Some(url.into());
        self
    }

    /// Allows the cluster to replace the backup of `owner` at its destination, like
    /// `sqlrep node --backup-takeover`. The error that rejects the cluster shows the value.
    pub fn backup_takeover(mut self, owner: impl Into<String>) -> Self {
        self.data.backup_takeover.push(owner.into());
        self
    }

    /// Gives a new cluster the newest state of a continuous backup. A cluster that has data ignores
    /// it. If `url` is also the [`backup`](Self::backup), it may still be empty, so the same code
    /// serves the first start, a restart and a restore. A directory must exist, however, and the
    /// node never creates it.
    pub fn restore_from(mut self, url: impl Into<String>) -> Self {
        self.data.restore_from = Some(url.into());
        self
    }

    /// Gives a new cluster the contents of a SQLite file or a SQL script. A cluster that has data
    /// ignores it. If `file` is also the [`mount`](Self::mount), it is renamed to make room. It
    /// can't be combined with [`restore_from`](Self::restore_from).
    pub fn init_from(mut self, file: impl Into<PathBuf>) -> Self {
        self.data.init_from = Some(file.into());
        self
    }

    /// Serves the HTTP API, the web console and libSQL's drivers on this `host:port`. The other
    /// options for clients require it.
    pub fn http_address(mut self, address: impl Into<String>) -> Self {
        self.clients.http = Some(address.into());
        self
    }

    /// Sets the `host:port` at which clients reach this node, if it listens on another address.
    pub fn advertised_http_address(mut self, address: impl Into<String>) -> Self {
        self.clients.advertised = Some(address.into());
        self
    }

    /// Lets clients call a node without an [`auth_file`](Self::auth_file) under this public host
    /// name, like `sqlrep node --http-allow-host`. `*` allows all names.
    pub fn allow_http_host(mut self, name: impl Into<String>) -> Self {
        self.clients.allowed_hosts.push(name.into());
        self
    }

    /// Also serves dqlite's clients on this `host:port`.
    pub fn dqlite_address(mut self, address: impl Into<String>) -> Self {
        self.clients.dqlite = Some(address.into());
        self
    }

    /// Requires TLS on the ports for clients, with these PEM files.
    pub fn http_tls(mut self, certificate: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Self {
        let (certificate, key) = (certificate.into(), key.into());
        self.clients.tls = Some(Identity::Files { certificate, key });
        self
    }

    /// Authenticates clients with this users file, like `sqlrep node --auth`. To join each other,
    /// nodes then need [`secret_file`](Self::secret_file) or [`raft_tls`](Self::raft_tls).
    pub fn auth_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.clients.users = Some(path.into());
        self
    }
}
