//! Contact with other nodes before this node starts, to agree on the data to start from.

use crate::directory::Identity;
use crate::{Mode, Net, NodeError, NodeOptions, OwnSockets};
use sqlrep_core::{ClusterId, DirectoryId, NodeId};
use sqlrep_transport_tcp::{Capabilities, Listener, Options, Sockets, TlsSockets, system_sockets};
use std::sync::Arc;

pub use sqlrep_transport_tcp::{NOTICE_BYTES_MAX, Rendezvous, Sighting};

/// Starts answering on the Raft address of a node that has no data directory yet. Returns the
/// rendezvous and the address at which other nodes reach it. See [`Rendezvous::new`] for
/// `activity`.
///
/// # Errors
///
/// Fails if the address can't be bound.
pub async fn open(
    options: &NodeOptions,
    activity: &str,
) -> Result<(Rendezvous, String), NodeError> {
    open_as(options, None, activity).await
}

/// Like [`open`], for a node that may have an identity.
pub(crate) async fn open_as(
    options: &NodeOptions,
    stored: Option<&Identity>,
    activity: &str,
) -> Result<(Rendezvous, String), NodeError> {
    let (sockets, listener) = bind(options).await?;
    let bound = listener.local_addr().map_err(|source| NodeError::Listen {
        address: options.raft_address.clone(),
        source,
    })?;
    let node = stored.map(|stored| stored.node).or(options.new_name());
    let mode = stored.map(|stored| stored.mode).or(options.mode);
    let identity = sqlrep_transport_tcp::Identity {
        node: node.or(NodeId::new(0)).expect("zero is a valid ID"),
        directory: stored.map_or(DirectoryId(0), |stored| stored.directory),
        mode: mode.unwrap_or(Mode::DEFAULT).to_string(),
        engine: String::new(),
        engine_digest: 0,
        release: release(options),
    };
    let cluster = stored.map_or(ClusterId(0), |stored| stored.cluster);
    let rendezvous = Rendezvous::new(sockets, listener, identity, cluster, activity);
    let address = options.raft_advertised.clone();
    Ok((rendezvous, address.unwrap_or_else(|| bound.to_string())))
}

/// Returns the [`NodeOptions::origin`] of a node.
#[must_use]
pub fn origin(sighting: &Sighting) -> Option<&str> {
    Capabilities::decode_origin(&sighting.release)
}

/// The features that every node has. Release 0.1.7 rejects or degrades a peer that omits them.
const FEATURES: &str = "+loads+vouchers+leases+singletons+users+chains+standbys";

/// Returns the release string that this node announces in the handshake.
pub(crate) fn release(options: &NodeOptions) -> String {
    let mut own = Capabilities::default();
    own.initial_data = options.has_initial_data;
    own.extensions = !options.extensions.is_empty();
    own.key_ages = true;
    own.unchanged_pages = true;
    own.retention = true;
    own.retention_ms = options.own_retention().map(|retention| retention.0);
    own.leader_priority = options.leader_priority;
    own.sql_memory_bytes = Some(options.sql_memory_bytes_max);
    own.rules = Some(options.rules_max.number());
    let version = format!("{}{FEATURES}", crate::RELEASE);
    own.encode(&version, options.origin.as_deref())
}

/// Binds the Raft address on the configured network, with TLS if that is configured.
pub(crate) async fn bind(
    options: &NodeOptions,
) -> Result<(Arc<dyn Sockets>, Box<dyn Listener>), NodeError> {
    let network = options.platform.as_ref().map(|own| &own.network);
    let sockets = match (network, &options.sockets) {
        (Some(Net::Sockets(sockets)), _) | (None, Some(OwnSockets(sockets))) => sockets.clone(),
        _ => system_sockets(&Options::default()),
    };
    let sockets: Arc<dyn Sockets> = match &options.tls {
        Some(tls) => Arc::new(TlsSockets::over(sockets, tls.clone())),
        None => sockets,
    };
    let listener = sqlrep_host::duties::bind(&*sockets, &options.raft_address).await?;
    Ok((sockets, listener))
}
