//! Chooses the address that a supervisor registers, and the one to which it forwards a client.

use crate::flags::singleton::Forward;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::Duration;
use tokio::net::{TcpStream, lookup_host};
use tokio::time::sleep;

const LOOKUP_PAUSE: Duration = Duration::from_millis(500);

const ADVICE: &str = "name an address that other machines reach, as in --forward \
                      PORT:ADDRESS:PROGRAM_PORT";

fn is_local(ip: IpAddr) -> bool {
    UdpSocket::bind((ip, 0)).is_ok()
}

/// A connection to the unspecified address also goes to loopback.
fn is_loopback(ip: IpAddr) -> bool {
    ip.to_canonical().is_loopback() || ip.to_canonical().is_unspecified()
}

/// Replaces a foreign IP address, such as that of a container's host, with the one from which this
/// machine reaches it.
pub(in crate::supervisor) fn on_this_machine(address: SocketAddr) -> Result<SocketAddr, String> {
    if is_local(address.ip()) {
        return Ok(address);
    }
    let any = match address {
        SocketAddr::V4(_) => IpAddr::from(Ipv4Addr::UNSPECIFIED),
        SocketAddr::V6(_) => IpAddr::from(Ipv6Addr::UNSPECIFIED),
    };
    // This selects a route, and sends nothing.
    let source = UdpSocket::bind((any, 0))
        .and_then(|socket| socket.connect(address).and_then(|()| socket.local_addr()))
        .map_err(|error| format!("failed to find a route to {}: {error}", address.ip()))?;
    Ok(SocketAddr::new(source.ip(), address.port()))
}

/// Waits for a name, which a new container may not have yet.
async fn resolve(host: &str, port: u16) -> SocketAddr {
    // The name may stand for several machines, and many programs listen only on IPv4.
    let rank = |it: &SocketAddr| (is_loopback(it.ip()), !is_local(it.ip()), it.is_ipv6());
    let mut has_warned = false;
    loop {
        let found = lookup_host((host, port)).await;
        match found.and_then(|all| all.min_by_key(rank).ok_or(io::ErrorKind::NotFound.into())) {
            Ok(address) => return address,
            Err(_) if has_warned => {}
            Err(error) => tracing::warn!(%error, "failed to resolve {host}; retrying"),
        }
        has_warned = true;
        sleep(LOOKUP_PAUSE).await;
    }
}

/// Returns the address at which other machines reach this one's program.
pub(super) async fn program_address(forward: &Forward, node: &str) -> Result<SocketAddr, String> {
    let node = node.rsplit_once(':').map_or(node, |(host, _)| host);
    let host = (forward.program_host.as_deref()).unwrap_or(node.trim_matches(['[', ']']));
    let address = resolve(host, forward.program_port).await;
    // Debian gives a machine's own name the address 127.0.1.1.
    if is_loopback(address.ip()) && host != "localhost" && host.parse::<IpAddr>().is_err() {
        return Err(format!("{host} is {} here; {ADVICE}", address.ip()));
    }
    match forward.program_host {
        Some(_) => Ok(address),
        // The node may be in another container.
        None => on_this_machine(address),
    }
}

/// The two ends of an accepted connection.
#[derive(Clone, Copy)]
pub(super) struct Client {
    pub(super) from: IpAddr,
    pub(super) to: SocketAddr,
}

impl Client {
    pub(super) fn of(stream: &TcpStream) -> io::Result<Self> {
        let (from, to) = (stream.peer_addr()?.ip(), stream.local_addr()?);
        Ok(Self { from, to })
    }

    pub(super) fn route(self, registered: SocketAddr, is_here: bool) -> Result<SocketAddr, String> {
        // Many programs trust a connection from loopback.
        let hides_client = |to: SocketAddr| is_loopback(to.ip()) && !is_loopback(self.from);
        let address = match is_here {
            true if hides_client(registered) => {
                SocketAddr::new(self.to.ip().to_canonical(), registered.port())
            }
            // A translated address could lead back to this supervisor.
            true => on_this_machine(registered)?,
            false => registered,
        };
        if hides_client(address) {
            Err(format!(
                "the instance at {address} is only for local clients; {ADVICE}"
            ))
        } else if address.port() == self.to.port() && is_local(address.ip()) {
            Err(format!(
                "the instance's address {address} is that of this supervisor; use different ports \
                 for supervisors and programs"
            ))
        } else {
            Ok(address)
        }
    }
}
