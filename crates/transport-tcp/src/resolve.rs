//! Resolves node addresses: host names through the system resolver, and service names through
//! `srv`.
//!
//! Results are never cached, because nodes come and go in dynamic environments.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use tokio::net::lookup_host;

/// The reason why a connection to a service name itself is attempted, and fails.
pub(crate) const UNRESOLVED_SERVICE: &str = match cfg!(feature = "srv") {
    true => "the service name has no SRV record that resolves to a node",
    false => "a service name needs the feature srv of sqlrep-transport-tcp",
};

/// Returns whether `address` is a service name such as `_sqlrep._tcp.example.com`. A service name
/// starts with an underscore, which a host name can't, and has no port.
pub(crate) fn is_service(address: &str) -> bool {
    address.starts_with('_') && !address.contains(':')
}

/// Resolves a host or service name to all of its addresses.
pub(crate) async fn resolve_all(address: &str) -> io::Result<Vec<String>> {
    #[cfg(feature = "srv")]
    if is_service(address) {
        return crate::srv::resolve(address).await;
    }
    let found: BTreeSet<SocketAddr> = lookup_host(address).await?.collect();
    Ok(found.iter().map(ToString::to_string).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_names_and_service_names_are_distinguished() {
        assert!(is_service("_raft._tcp.db.test"));
        assert!(!is_service("_raft:4002") && !is_service("db.test:4002"));
    }
}
