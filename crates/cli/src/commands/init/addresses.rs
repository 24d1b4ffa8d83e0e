//! The addresses of a new machine.

use crate::commands::node::HTTP_PORT;
use crate::flags::address::Address;
use sqlrep_transport_tcp::binding::ALL_INTERFACES;
use std::net::{Ipv4Addr, UdpSocket};

pub(super) fn with_port(text: &str, port: u16) -> Result<Address, String> {
    let has_port = text
        .rsplit_once(':')
        .is_some_and(|(_, it)| !it.ends_with(']'));
    let address: Address = match text.parse::<std::net::Ipv6Addr>() {
        Ok(ip) => format!("[{ip}]:{port}").parse()?,
        Err(_) if has_port => text.parse()?,
        Err(_) => format!("{text}:{port}").parse()?,
    };
    match address.is_unspecified() {
        true => Err("other machines can't connect to a wildcard address".to_owned()),
        false => Ok(address),
    }
}

/// Returns the local address that the route to `other` begins at. No packet is sent.
pub(super) fn route_to(other: &Address) -> Result<Address, String> {
    let find = |any: &str| {
        let socket = UdpSocket::bind(any)?;
        socket.connect(other.to_string())?;
        socket.local_addr()
    };
    let own = find("0.0.0.0:0").or_else(|error| find("[::]:0").map_err(|_| error));
    let own = own.map_err(|error| format!("found no route to {other}: {error}; add --address"))?;
    with_port(&own.ip().to_string(), HTTP_PORT)
}

/// A name may resolve to an address that isn't the machine's own, as behind NAT, so a node listens
/// on all of its addresses. Unlike an IP address, a name may belong to either family.
pub(super) fn listening(address: &Address) -> String {
    match address.host() {
        _ if address.is_loopback() => address.to_string(),
        host if host.starts_with('[') => format!("[::]:{}", address.port()),
        host if host.parse::<Ipv4Addr>().is_ok() => format!("0.0.0.0:{}", address.port()),
        _ => format!("{ALL_INTERFACES}:{}", address.port()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_gets_the_default_port_and_a_matching_listener() {
        for (text, advertised, listener) in [
            ("db1", "db1:4001", "[::0.0.0.0]:4001"),
            ("10.0.0.1:5001", "10.0.0.1:5001", "0.0.0.0:5001"),
            ("127.0.0.2", "127.0.0.2:4001", "127.0.0.2:4001"),
            ("fd00::1", "[fd00::1]:4001", "[::]:4001"),
            ("[fd00::1]", "[fd00::1]:4001", "[::]:4001"),
        ] {
            let address = with_port(text, HTTP_PORT).unwrap();
            assert_eq!(address.to_string(), advertised);
            assert_eq!(listening(&address), listener);
        }
        for text in ["0.0.0.0", "", "db1:x", "https://db1"] {
            assert!(with_port(text, HTTP_PORT).is_err(), "{text}");
        }
    }
}
