//! Binds listening sockets. This module is internal to sqlrep.
//!
//! Neither usual wildcard reaches every machine: `0.0.0.0` is only IPv4, and `[::]` needs IPv6 in
//! the kernel, and includes IPv4 only if the system's settings say so. Both keep those meanings,
//! on which a firewall may rely. [`ALL_INTERFACES`] asks for every family that the machine has.

use socket2::{Domain, Socket, Type};
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use tokio::net::TcpListener;

/// The host that stands for all interfaces, with both IPv6 and IPv4.
///
/// It is a standard spelling of `[::]`. Code that only parses addresses needs no special case, and
/// a configuration still works after a downgrade to a release without this rule.
pub const ALL_INTERFACES: &str = "[::0.0.0.0]";

/// Number of connections that the kernel may queue.
const BACKLOG: i32 = 1024;

/// Listens on `host:port`, where the host may be [`ALL_INTERFACES`].
///
/// # Errors
///
/// Fails if the address can't be resolved or bound.
pub async fn listen(address: &str) -> io::Result<TcpListener> {
    match address.parse::<SocketAddr>() {
        Ok(parsed) if address.starts_with(ALL_INTERFACES) => listen_dual_stack(parsed),
        _ => TcpListener::bind(address).await,
    }
}

/// Listens on `address`. The IPv6 wildcard includes IPv4, even if the kernel lacks IPv6. Must be
/// called within a runtime.
///
/// # Errors
///
/// Fails if the address can't be bound.
pub fn listen_dual_stack(address: SocketAddr) -> io::Result<TcpListener> {
    listen_with(address, |domain| Socket::new(domain, Type::STREAM, None))
}

fn listen_with(
    mut address: SocketAddr,
    open: impl Fn(Domain) -> io::Result<Socket>,
) -> io::Result<TcpListener> {
    // A failure to bind isn't a reason to fall back, because it would hide a port that is in use.
    let socket = match open(Domain::for_address(address)) {
        Err(error) if address.ip() == Ipv6Addr::UNSPECIFIED => {
            tracing::debug!(%error, "IPv6 is unavailable; listening only on IPv4");
            address.set_ip(Ipv4Addr::UNSPECIFIED.into());
            open(Domain::IPV4)?
        }
        socket => socket?,
    };
    if address.is_ipv6() {
        socket.set_only_v6(false)?;
    }
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    TcpListener::from_std(socket.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::net::TcpStream;

    /// Opens a socket as with `net.ipv6.bindv6only=1`.
    fn open_ipv6_only(domain: Domain) -> io::Result<Socket> {
        let socket = Socket::new(domain, Type::STREAM, None)?;
        if domain == Domain::IPV6 {
            socket.set_only_v6(true)?;
        }
        Ok(socket)
    }

    /// Opens a socket as with `ipv6.disable=1`.
    fn open_without_ipv6(domain: Domain) -> io::Result<Socket> {
        match domain == Domain::IPV6 {
            true => Err(io::ErrorKind::Unsupported.into()),
            false => Socket::new(domain, Type::STREAM, None),
        }
    }

    /// Returns whether `listener` accepts connections over IPv4, and over IPv6.
    async fn families(listener: &TcpListener) -> [bool; 2] {
        let port = listener.local_addr().unwrap().port();
        let ipv4 = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await;
        let ipv6 = TcpStream::connect((Ipv6Addr::LOCALHOST, port)).await;
        [ipv4.is_ok(), ipv6.is_ok()]
    }

    #[tokio::test]
    async fn all_interfaces_include_each_family_that_the_machine_has() {
        let has_ipv6 = TcpListener::bind("[::1]:0").await.is_ok();
        let all = format!("{ALL_INTERFACES}:0");
        let listener = listen(&all).await.unwrap();
        assert_eq!(families(&listener).await, [true, has_ipv6]);
        let listener = listen_with(all.parse().unwrap(), open_ipv6_only).unwrap();
        assert_eq!(families(&listener).await, [true, has_ipv6]);
        let listener = listen_with(all.parse().unwrap(), open_without_ipv6).unwrap();
        assert!(listener.local_addr().unwrap().is_ipv4() && families(&listener).await[0]);
    }

    #[tokio::test]
    async fn other_addresses_gain_no_family() {
        let listener = listen("0.0.0.0:0").await.unwrap();
        assert!(listener.local_addr().unwrap().is_ipv4());
        assert!(listen_with("[::1]:0".parse().unwrap(), open_without_ipv6).is_err());
    }

    #[tokio::test]
    async fn a_port_that_one_family_uses_is_an_error() {
        for other in ["127.0.0.1:0", "[::1]:0"] {
            // The machine may lack IPv6.
            let Ok(other) = TcpListener::bind(other).await else {
                continue;
            };
            let port = other.local_addr().unwrap().port();
            let error = listen(&format!("{ALL_INTERFACES}:{port}")).await;
            assert_eq!(error.unwrap_err().kind(), io::ErrorKind::AddrInUse);
        }
    }
}
