//! The rule that a port on a network address must authenticate.
//!
//! It is checked before anything is bound or written. A name counts as a network address if any of
//! its IP addresses is one, because the listener may get any of them.

use crate::HostError;
use std::fmt;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};

/// A TCP port on which a node is about to listen.
#[derive(Clone, Debug)]
pub struct Port {
    /// The name of the protocol.
    pub name: &'static str,
    /// The configured `host:port`.
    pub address: String,
    /// Whether every caller needs a password, a token or a certificate.
    pub authenticates: bool,
}

impl Port {
    /// The name of the port for other nodes.
    pub const RAFT: &str = "raft";

    fn is_open(&self) -> io::Result<bool> {
        let is_network = |address: SocketAddr| !address.ip().to_canonical().is_loopback();
        Ok(!self.authenticates && self.address.to_socket_addrs()?.any(is_network))
    }
}

/// The ports that would give anyone on the network full access. Its message is for embedders.
#[derive(Debug)]
pub struct OpenPorts(pub Vec<Port>);

impl fmt::Display for OpenPorts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for Port { name, address, .. } in &self.0 {
            let remedy = match *name {
                Port::RAFT => "call secret_file",
                "http" => "call auth_file",
                _ => "use a loopback address",
            };
            write!(
                f,
                "the {name} port {address} would be open to the network without authentication: \
                 {remedy}; "
            )?;
        }
        f.write_str("or call allow_unauthenticated to give anyone on the network full access")
    }
}

/// The reason why a node must not listen on its ports.
#[derive(Debug)]
pub enum ExposureError {
    /// These ports are on network addresses, and don't authenticate.
    Open(OpenPorts),
    /// The address of a port that doesn't authenticate could not be resolved.
    Unresolved(Port, io::Error),
}

impl From<ExposureError> for HostError {
    fn from(error: ExposureError) -> Self {
        match error {
            ExposureError::Open(ports) => Self::Invalid(ports.to_string()),
            ExposureError::Unresolved(Port { address, .. }, source) => {
                Self::Listen { address, source }
            }
        }
    }
}

/// Checks that each port authenticates, or is on a loopback address. Blocks to resolve names.
pub fn check_exposure(ports: impl IntoIterator<Item = Port>) -> Result<(), ExposureError> {
    let mut open = Vec::new();
    for port in ports {
        match port.is_open() {
            Ok(true) => open.push(port),
            Ok(false) => {}
            Err(error) => return Err(ExposureError::Unresolved(port, error)),
        }
    }
    if open.is_empty() {
        return Ok(());
    }
    Err(ExposureError::Open(OpenPorts(open)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(address: &str, authenticates: bool) -> Result<(), ExposureError> {
        check_exposure([Port {
            name: Port::RAFT,
            address: address.to_owned(),
            authenticates,
        }])
    }

    #[test]
    fn only_a_loopback_address_needs_no_authentication() {
        for address in [
            "127.0.0.2:1",
            "[::1]:1",
            "[::ffff:127.0.0.1]:1",
            "localhost:1",
        ] {
            check(address, false).unwrap();
        }
        for address in ["0.0.0.0:1", "[::]:1", "192.0.2.1:1", "[fd00::1]:1"] {
            assert!(matches!(check(address, false), Err(ExposureError::Open(_))));
            check(address, true).unwrap();
        }
        let invalid = check("no-port", false);
        assert!(matches!(invalid, Err(ExposureError::Unresolved(..))));
    }
}
