//! Decides whom each port of a server admits.
//!
//! A port that doesn't authenticate must be on a loopback address. If the server has a mount, it
//! also admits only root and the server's own user, on Linux. The node's `allow_unauthenticated`
//! turns off both rules, but neither the check of `Host` nor that for replicated users.

#[cfg(target_os = "linux")]
mod raft_sockets;
#[cfg(target_os = "linux")]
mod socket_owner;

use crate::error::ServerError;
use crate::options::{HTTP, ServerOptions};
use crate::protocol::Registration;
use sqlrep_access::Tls;
use sqlrep_http_api::AccessOptions;
use sqlrep_node::{ExposureError, NodeError, Port, check_exposure};
use sqlrep_service::Admin;
use sqlrep_service::gate::{Gate, OwnerCheck};

/// Checks all ports before any is bound, and restricts the Raft port if it needs that.
pub(crate) fn prepare(options: &mut ServerOptions) -> Result<(), ServerError> {
    let http = options.serves_http.then(|| http_port(options));
    let raft = options.node.raft_port();
    let registered = options.protocols.iter();
    let registered = registered.map(|registration| protocol_port(options, registration));
    match check_exposure(http.into_iter().chain(raft.clone()).chain(registered)) {
        Ok(()) => {}
        Err(ExposureError::Open(ports)) if options.node.allow_unauthenticated => {
            for Port { name, address, .. } in ports.0 {
                tracing::warn!("anyone who can reach the {name} port {address} has full access");
            }
        }
        Err(ExposureError::Open(ports)) => return Err(ServerError::OpenPorts(ports)),
        Err(ExposureError::Unresolved(Port { name, address, .. }, source)) => {
            return Err(match name {
                Port::RAFT => NodeError::Listen { address, source }.into(),
                protocol => ServerError::Listen {
                    protocol,
                    address,
                    source,
                },
            });
        }
    }
    #[cfg(target_os = "linux")]
    if let Some(check) = raft.and_then(|port| owner_check(options, &port)) {
        options.node.sockets = Some(raft_sockets::restricted(check));
    }
    Ok(())
}

/// Returns the access settings of the HTTP API.
pub(crate) fn http_access(options: &ServerOptions) -> AccessOptions {
    let node = &options.node;
    let configured = [
        &options.http_address,
        &node.http_advertised,
        &node.raft_address,
    ]
    .into_iter()
    .chain(&node.raft_advertised)
    .chain(options.protocols.iter().map(|protocol| &protocol.address))
    .chain(node.advertised.values())
    .chain(&node.join)
    .chain(&options.allowed_hosts);
    let mut access = AccessOptions::default();
    access.allowed_hosts = configured.cloned().collect();
    access.checks_only_browsers = options.checks_only_browsers;
    access.database_domain.clone_from(&options.database_domain);
    access.jwt_keys.clone_from(&options.jwt_keys);
    access.owner_check = owner_check(options, &http_port(options));
    access
}

/// Returns the gate of a registered protocol.
pub(crate) fn gate(
    options: &ServerOptions,
    registration: &Registration,
    admin: &dyn Admin,
) -> Gate {
    Gate {
        owner_check: owner_check(options, &protocol_port(options, registration)),
        unchecked_users: admin.users().filter(|_| options.http.users.is_none()),
    }
}

fn http_port(options: &ServerOptions) -> Port {
    Port {
        name: HTTP,
        address: options.http_address.clone(),
        authenticates: options.http.authenticates(options.jwt_keys.as_deref()),
    }
}

fn protocol_port(options: &ServerOptions, registration: &Registration) -> Port {
    let Registration { protocol, address } = registration;
    let has_users = options.http.users.is_some() && protocol.authenticates_users();
    Port {
        name: protocol.name(),
        address: address.clone(),
        authenticates: has_users || options.http.tls.as_ref().is_some_and(Tls::authenticates),
    }
}

/// Returns the check that keeps other local users from bypassing the permissions of a mount.
#[cfg(target_os = "linux")]
fn owner_check(options: &ServerOptions, port: &Port) -> Option<OwnerCheck> {
    if port.authenticates || options.mounts.is_empty() || options.node.allow_unauthenticated {
        return None;
    }
    Some(socket_owner::admit_root_and_own_user)
}

#[cfg(not(target_os = "linux"))]
const fn owner_check(_: &ServerOptions, _: &Port) -> Option<OwnerCheck> {
    None
}
