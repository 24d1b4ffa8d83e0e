//! The flags for TLS and authentication.

use super::arguments::NodeArguments;
use crate::flags::address::Address;
use sqlrep_access::{Acceptor, AccessError, Connector, Identity, JwtKeys, Trust, Users};
use sqlrep_env::Env;
use sqlrep_http_api::Tls;
use sqlrep_node::{LinkTls, OpenPorts, Port};
use sqlrep_server::ServerOptions;
use std::path::PathBuf;
use std::sync::Arc;

/// The TLS configuration of one port.
#[derive(Clone, Debug, PartialEq, Eq)]
struct PortTls {
    own: Identity,
    /// The certificates that incoming connections must present. With `None`, no certificate is
    /// required.
    incoming: Option<Trust>,
    /// The certificates that are accepted on outgoing connections.
    outgoing: Trust,
}

impl PortTls {
    fn acceptor(&self) -> Result<Arc<Acceptor>, AccessError> {
        Acceptor::new(self.own.clone(), self.incoming.clone()).map(Arc::new)
    }
}

/// The validated security settings of a node. The files that they name have not been read yet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Security {
    http: Option<PortTls>,
    nodes: Option<PortTls>,
    users: Option<PathBuf>,
    jwt_keys: Option<PathBuf>,
    /// The user whose credentials this node presents when it joins a cluster.
    join_as: Option<String>,
    /// Whether all ports also allow connections without TLS.
    tls_optional: bool,
}

/// Combines `--PREFIX-cert` and `--PREFIX-key`, which must both be set or both be absent.
pub(super) fn identity(
    prefix: &str,
    certificate: Option<&PathBuf>,
    key: Option<&PathBuf>,
) -> Result<Option<Identity>, String> {
    match (certificate, key) {
        (Some(certificate), Some(key)) => Ok(Some(Identity::Files {
            certificate: certificate.clone(),
            key: key.clone(),
        })),
        (None, None) => Ok(None),
        (Some(_), None) => Err(format!(
            "--{prefix}-cert requires a key; add --{prefix}-key"
        )),
        (None, Some(_)) => Err(format!(
            "--{prefix}-key requires a certificate; add --{prefix}-cert"
        )),
    }
}

impl Security {
    pub(super) fn from_arguments(arguments: &NodeArguments) -> Result<Self, String> {
        let security = Self {
            http: client_tls(arguments)?,
            nodes: node_tls(arguments)?,
            users: arguments.auth.clone(),
            jwt_keys: arguments.auth_jwt_key_file.clone(),
            join_as: arguments.join_as.clone(),
            tls_optional: arguments.tls_optional.unwrap_or(false),
        };
        if security.join_as.is_some() && security.users.is_none() {
            return Err("--join-as names a user, so it requires --auth".to_owned());
        }
        if security.tls_optional && security.http.is_none() && security.nodes.is_none() {
            return Err(
                "--tls-optional requires TLS; add --node-secret, --node-cert or --http-cert"
                    .to_owned(),
            );
        }
        Ok(security)
    }

    /// Reads the certificates, users and keys from their files, and adds them to `server`.
    pub(super) fn load_into(&self, server: &mut ServerOptions) -> Result<(), AccessError> {
        if let Some(port) = &self.http {
            server.http.tls = Some(Tls {
                acceptor: port.acceptor()?,
                plain_too: self.tls_optional,
            });
        }
        if let Some(path) = &self.users {
            server.http.users = Some(Arc::new(Users::read(path, &*Env::real().entropy)?));
        }
        if let Some(path) = &self.jwt_keys {
            server.jwt_keys = Some(Arc::new(JwtKeys::read(path, Env::real().clock)?));
        }
        if let Some(port) = &self.nodes {
            let connector = Connector::new(port.outgoing.clone(), Some(port.own.clone()))?;
            server.node.tls = Some(LinkTls {
                connector: Arc::new(connector),
                acceptor: port.acceptor()?,
                plain_too: self.tls_optional,
            });
        }
        server.join_as.clone_from(&self.join_as);
        Ok(())
    }

    /// Returns a warning if clients send their credentials to `http` over a network without TLS.
    pub(super) fn clear_text_warning(&self, http: &Address) -> Option<String> {
        let has_credentials = self.users.is_some() || self.jwt_keys.is_some();
        (has_credentials && self.http.is_none() && !http.is_loopback()).then(|| {
            format!(
                "--http-addr {http} has no TLS, so passwords and tokens are sent in clear text; \
                 use it only on a trusted network"
            )
        })
    }
}

/// Explains to an operator how to protect or to open `ports`.
pub(super) fn describe_open_ports(ports: &OpenPorts) -> String {
    let lines = ports.0.iter().map(|Port { name, address, .. }| {
        let remedy = match *name {
            Port::RAFT => "--node-secret on every node, without --tls-optional",
            "http" => "--auth",
            _ => "--http-verify-client, without --tls-optional",
        };
        format!("  --{name}-addr {address} needs {remedy}\n")
    });
    format!(
        "a port on a network address must authenticate:\n{}sqlrep init sets this up; see \
         docs/operating/security.md. To give anyone on the network full access instead, add \
         --allow-unauthenticated, or set SQLREP_ALLOW_UNAUTHENTICATED=true",
        String::from_iter(lines)
    )
}

fn client_tls(arguments: &NodeArguments) -> Result<Option<PortTls>, String> {
    let (certificate, key) = (arguments.http_cert.as_ref(), arguments.http_key.as_ref());
    let own = identity("http", certificate, key)?;
    let common_name = arguments.http_verify_common_name.clone();
    let verifies = arguments.http_verify_client.unwrap_or(false) || common_name.is_some();
    let authorities = arguments.http_ca_cert.clone();
    let Some(own) = own else {
        return match verifies || authorities.is_some() {
            true => {
                Err("client certificates require TLS; add --http-cert and --http-key".to_owned())
            }
            false => Ok(None),
        };
    };
    if verifies && authorities.is_none() {
        return Err("verifying client certificates requires a CA; add --http-ca-cert".to_owned());
    }
    let incoming = verifies.then_some(Trust {
        authorities,
        common_name,
        ..Trust::default()
    });
    Ok(Some(PortTls {
        own,
        incoming,
        outgoing: Trust::default(),
    }))
}

fn node_tls(arguments: &NodeArguments) -> Result<Option<PortTls>, String> {
    let (certificate, key) = (arguments.node_cert.as_ref(), arguments.node_key.as_ref());
    let own = match (identity("node", certificate, key)?, &arguments.node_secret) {
        (Some(_), Some(_)) => {
            return Err("--node-secret and --node-cert are mutually exclusive".to_owned());
        }
        (own, secret) => own.or(secret.clone().map(Identity::Secret)),
    };
    let common_name = arguments.node_verify_common_name.clone();
    let server_name = arguments.node_verify_server_name.clone();
    let authorities = arguments.node_ca_cert.clone();
    let Some(own) = own else {
        let needs_tls = common_name.is_some() || server_name.is_some() || authorities.is_some();
        return match needs_tls || arguments.node_verify_client == Some(true) {
            true => Err(
                "verifying node certificates requires TLS; add --node-cert and --node-key, or \
                 --node-secret"
                    .to_owned(),
            ),
            false => Ok(None),
        };
    };
    let any = arguments.node_no_verify.unwrap_or(false);
    let verifies = arguments.node_verify_client.unwrap_or(!any) || common_name.is_some();
    let outgoing = Trust {
        authorities,
        any,
        server_name,
        common_name: None,
    };
    let incoming = verifies.then_some(Trust {
        any: false,
        common_name,
        ..outgoing.clone()
    });
    Ok(Some(PortTls {
        own,
        incoming,
        outgoing,
    }))
}
