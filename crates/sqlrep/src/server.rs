//! A node that also serves clients or mounts, or that has a backup or initial data.

use crate::error::{Error, Result};
use crate::node::Node;
use crate::node_thread::{Endpoints, NodeThread};
use sqlrep_access::{Acceptor, Identity, Tls, Users};
use sqlrep_backup::{BackupError, Destination, Owner};
use sqlrep_env::{Env, Lock};
use sqlrep_node::ContinuousBackup;
use sqlrep_server::{Dqlite, Mount, NodeOptions, Protocol, Seed, ServerError, ServerOptions};
use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct ClientOptions {
    pub(crate) http: Option<String>,
    pub(crate) advertised: Option<String>,
    pub(crate) dqlite: Option<String>,
    pub(crate) tls: Option<Identity>,
    pub(crate) users: Option<PathBuf>,
    pub(crate) allowed_hosts: Vec<String>,
}

/// These methods require the feature `server`.
impl Node {
    /// Returns the address on which the node serves HTTP, if it does.
    #[must_use]
    pub fn http_address(&self) -> Option<SocketAddr> {
        self.endpoints.http
    }

    /// Returns the address on which the node serves dqlite's clients, if it does.
    #[must_use]
    pub fn dqlite_address(&self) -> Option<SocketAddr> {
        self.endpoints.dqlite
    }
}

impl ClientOptions {
    fn configure(self, options: &mut ServerOptions) -> Result<()> {
        options.serves_http = self != Self::default();
        if !options.serves_http {
            return Ok(());
        }
        options.node.http_advertised = self.advertised.unwrap_or_default();
        let missing = || Error::node("the options for clients require http_address");
        options.http_address = self.http.ok_or_else(missing)?;
        options.allowed_hosts = self.allowed_hosts;
        if let Some(address) = self.dqlite {
            options.register(Dqlite, address);
        }
        if let Some(own) = self.tls {
            let acceptor = Arc::new(Acceptor::new(own, None).map_err(Error::node)?);
            options.http.tls = Some(Tls {
                acceptor,
                plain_too: false,
            });
        }
        if let Some(path) = self.users {
            let users = Users::read(&path, &*Env::real().entropy).map_err(Error::node)?;
            options.http.users = Some(Arc::new(users));
        }
        Ok(())
    }
}

/// Where the data comes from, and where else it appears.
#[derive(Clone, Default, PartialEq)]
pub(crate) struct DataOptions {
    pub(crate) mounts: Vec<PathBuf>,
    pub(crate) has_leases: bool,
    pub(crate) backup: Option<String>,
    pub(crate) backup_takeover: Vec<String>,
    pub(crate) restore_from: Option<String>,
    pub(crate) init_from: Option<PathBuf>,
}

/// A URL may contain a password.
impl fmt::Debug for DataOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DataOptions")
            .field("mounts", &self.mounts)
            .finish_non_exhaustive()
    }
}

impl DataOptions {
    fn configure(self, options: &mut ServerOptions) -> Result<()> {
        if let Some(url) = &self.backup {
            let store = parse_url(url).and_then(|destination| destination.open());
            let store = store.map_err(|error| Error::Node(format!("backup: {error}")))?;
            options.node.backup = Some(ContinuousBackup::new(store));
        }
        options.node.backup_takeover = self.takeover()?;
        options.seed = self.seed()?;
        for path in self.mounts {
            let mut mount = prepare_mount(path)?;
            mount.leases = self.has_leases;
            options.mounts.push(mount);
        }
        Ok(())
    }

    fn takeover(&self) -> Result<Vec<Owner>> {
        if self.backup.is_none() && !self.backup_takeover.is_empty() {
            return Err(Error::node("backup_takeover requires backup"));
        }
        let owners = self.backup_takeover.iter().map(|owner| owner.parse());
        let owners = owners.collect::<Result<_, BackupError>>();
        owners.map_err(|error| Error::Node(format!("backup_takeover: {error}")))
    }

    fn seed(&self) -> Result<Option<Seed>> {
        let Some(url) = &self.restore_from else {
            return Ok(self.init_from.clone().map(Seed::File));
        };
        if self.init_from.is_some() {
            return Err(Error::node(
                "init_from and restore_from are mutually exclusive",
            ));
        }
        let source =
            parse_url(url).map_err(|error| Error::Node(format!("restore_from: {error}")))?;
        Ok(Some(Seed::Backup {
            source: Box::new(source),
            may_be_empty: self.backup == self.restore_from,
        }))
    }
}

fn parse_url(url: &str) -> Result<Destination, BackupError> {
    let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
    Destination::parse(url, &variable)
}

/// Creates the directory of a mount, and lets this process's SQLite open mounts.
fn prepare_mount(path: PathBuf) -> Result<Mount> {
    // Two nodes that start at once would otherwise both register the VFS.
    static REGISTRATION: Lock<()> = Lock::new(());
    let failed = |cause: &dyn fmt::Display| {
        Error::Node(format!("failed to mount {}: {cause}", path.display()))
    };
    if let Some(directory) = path.parent() {
        std::fs::create_dir_all(directory).map_err(|error| failed(&error))?;
    }
    let _registration = REGISTRATION.lock();
    sqlrep_extension::register().map_err(|error| failed(&error))?;
    let mut mount = Mount::new(path);
    mount.working_timeout = Mount::WORKING_TIMEOUT;
    Ok(mount)
}

/// Runs a server, and blocks until it has stopped.
pub(crate) fn run(
    host: &mut NodeThread,
    node: NodeOptions,
    clients: ClientOptions,
    data: DataOptions,
) -> Result<()> {
    let mut options = ServerOptions::new(&node.directory);
    options.node = node;
    options.cancels_start = Some(host.starting.clone());
    clients.configure(&mut options)?;
    data.configure(&mut options)?;
    let serves_http = options.serves_http;
    let result = sqlrep_server::run::<ServerError>(options, async |server| {
        let endpoints = Endpoints {
            http: serves_http.then(|| server.http_address()),
            dqlite: server.protocol_address(Dqlite.name()),
            mounts: server.mount_obstacles().to_vec(),
            ..Endpoints::default()
        };
        host.serve(server.node(), server.client_runtime(), endpoints)
            .await;
        Ok(())
    });
    result.map_err(Error::node)
}
