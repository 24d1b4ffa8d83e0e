//! The adapter that makes `sqlrep-dqlite` a [`Protocol`].

use crate::protocol::{Protocol, ProtocolContext};
use sqlrep_dqlite::Options;
use sqlrep_env::Env;
use sqlrep_service::{ClientProtocol, Listener};
use std::sync::Arc;
use tokio::net::TcpListener;

/// The wire protocol of dqlite. Its clients have no passwords, but can be required to present
/// certificates.
#[derive(Clone, Copy, Debug)]
pub struct Dqlite;

impl Protocol for Dqlite {
    fn name(&self) -> &'static str {
        sqlrep_dqlite::Dqlite::NAME
    }

    fn start(&self, socket: TcpListener, context: ProtocolContext) -> Listener {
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
        Listener::start(socket, Arc::new(service))
    }
}
