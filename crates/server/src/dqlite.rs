//! The adapter that makes `sqlrep-dqlite` a [`Protocol`].

use crate::protocol::{Protocol, ProtocolContext, ProtocolServer};
use async_trait::async_trait;
use sqlrep_dqlite::{Options, Server};
use sqlrep_env::Env;
use std::time::Duration;
use tokio::net::TcpListener;

/// The wire protocol of dqlite. Its clients have no passwords, but can be required to present
/// certificates.
#[derive(Clone, Copy, Debug)]
pub struct Dqlite;

impl Protocol for Dqlite {
    fn name(&self) -> &'static str {
        "dqlite"
    }

    fn start(&self, listener: TcpListener, context: ProtocolContext) -> Box<dyn ProtocolServer> {
        let mut options = Options {
            tls: context.tls,
            connections_max: context.connections_max,
            ..Options::default()
        };
        if let Some(bytes) = context.traffic_bytes_max {
            options.traffic_bytes_max = bytes;
            options.message_bytes_max = options.message_bytes_max.min(bytes / 2);
            options.rows_bytes_max = options.rows_bytes_max.min(bytes / 2);
        }
        let entropy = Env::real().entropy;
        let service = sqlrep_dqlite::Dqlite::new(context.database, context.admin, entropy, options);
        Box::new(Server::start(listener, service))
    }
}

#[async_trait]
impl ProtocolServer for Server {
    async fn stop(self: Box<Self>, drain_timeout: Duration) {
        Server::stop(*self, drain_timeout).await;
    }
}
