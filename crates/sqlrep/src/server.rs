//! A node that also serves clients.

use crate::error::{Error, Result};
use crate::node::Node;
use crate::node_thread::{Endpoints, NodeThread};
use sqlrep_access::{Acceptor, Identity, Tls, Users};
use sqlrep_env::Env;
use sqlrep_server::{Dqlite, NodeOptions, Protocol, ServerError, ServerOptions};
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

/// Runs a server, and blocks until it has stopped.
pub(crate) fn run(host: &mut NodeThread, node: NodeOptions, clients: ClientOptions) -> Result<()> {
    let mut options = ServerOptions::new(&node.directory);
    options.peers_are_authenticated = node.tls.is_some();
    options.node = node;
    options.node.http_advertised = clients.advertised.unwrap_or_default();
    let missing = || Error::node("the options for clients require http_address");
    options.http_address = clients.http.ok_or_else(missing)?;
    if let Some(address) = clients.dqlite {
        options.register(Dqlite, address);
    }
    if let Some(own) = clients.tls {
        let acceptor = Arc::new(Acceptor::new(own, None).map_err(Error::node)?);
        options.http.tls = Some(Tls {
            acceptor,
            plain_too: false,
        });
    }
    if let Some(path) = clients.users {
        let users = Users::read(&path, &*Env::real().entropy).map_err(Error::node)?;
        options.http.users = Some(Arc::new(users));
    }
    let result = sqlrep_server::run::<ServerError>(options, async |server| {
        let endpoints = Endpoints {
            http: Some(server.http_address()),
            dqlite: server.protocol_address(Dqlite.name()),
            ..Endpoints::default()
        };
        host.serve(server.node(), server.client_runtime(), endpoints)
            .await;
        Ok(())
    });
    result.map_err(Error::node)
}
