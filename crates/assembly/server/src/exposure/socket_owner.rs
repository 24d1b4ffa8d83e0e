//! Finds the user who owns the other end of a loopback TCP connection, on Linux.
//!
//! `sock_diag(7)` looks up one socket. A kernel or a sandbox may lack it, so the fallback is to
//! search the tables in `/proc`, which takes time in proportion to all sockets of the machine.
//!
//! Both report a socket that its process has closed as root's, although the server can still read
//! its request. Such a socket has no inode, and must count as nobody's.

use rustix::net::{AddressFamily, SocketFlags, SocketType, netlink, socket_with};
use sqlrep_service::gate::Denial;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{IpAddr, SocketAddr};

const SOCK_DIAG_BY_FAMILY: u16 = 20;
const NLM_F_REQUEST: u16 = 1;
const AF_INET: u8 = 2;
const AF_INET6: u8 = 10;
const IPPROTO_TCP: u8 = 6;

/// The size of `nlmsghdr` and `inet_diag_req_v2`.
const REQUEST_BYTES: u32 = 72;

/// Offsets in a response, which consists of `nlmsghdr` and `inet_diag_msg`.
const TYPE_AT: usize = 4;
const REMOTE_PORT_AT: usize = 22;
const USER_AT: usize = 80;
const INODE_AT: usize = 84;

/// Admits a client whose socket belongs to root, or to the user of this process.
pub(super) fn admit_root_and_own_user(
    server: SocketAddr,
    client: SocketAddr,
) -> Result<(), Denial> {
    let owner = match query_kernel(server, client) {
        Ok(owner) => Ok(owner),
        // A kernel without the interface responds as if there were no such socket.
        Err(_) => search_tables(server, client),
    };
    match owner {
        Ok(Some(user)) if user == 0 || user == rustix::process::geteuid().as_raw() => Ok(()),
        Ok(Some(user)) => Err(Denial::OtherUser(user)),
        Ok(None) => Err(Denial::NoOwner),
        Err(error) => Err(Denial::Unidentified(format!("/proc/self/net: {error}"))),
    }
}

/// Returns the owner of the client's socket, or `None` if that is closed. Fails if it isn't found.
fn query_kernel(server: SocketAddr, client: SocketAddr) -> io::Result<Option<u32>> {
    // The kernel responds before the write returns.
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let protocol = Some(netlink::SOCK_DIAG);
    let socket = socket_with(AddressFamily::NETLINK, SocketType::DGRAM, flags, protocol)?;
    let mut socket = File::from(socket);
    socket.write_all(&encode_request(server, client))?;
    let mut response = [0; INODE_AT + 4];
    let length = socket.read(&mut response)?;
    let pair = |at: usize| [response[at], response[at + 1]];
    let word = |at: usize| u32::from_ne_bytes(std::array::from_fn(|index| response[at + index]));
    // Without such a connection, the kernel reports a listener that has the client's address.
    let is_found = length == response.len()
        && pair(TYPE_AT) == SOCK_DIAG_BY_FAMILY.to_ne_bytes()
        && pair(REMOTE_PORT_AT) == server.port().to_be_bytes();
    if !is_found {
        return Err(io::ErrorKind::NotFound.into());
    }
    Ok((word(INODE_AT) != 0).then(|| word(USER_AT)))
}

fn encode_request(server: SocketAddr, client: SocketAddr) -> Vec<u8> {
    let family = if client.is_ipv4() { AF_INET } else { AF_INET6 };
    let mut request = Vec::new();
    request.extend(REQUEST_BYTES.to_ne_bytes());
    request.extend(SOCK_DIAG_BY_FAMILY.to_ne_bytes());
    request.extend(NLM_F_REQUEST.to_ne_bytes());
    request.extend([0; 8]); // The sequence number and the sender.
    request.extend([family, IPPROTO_TCP, 0, 0]);
    request.extend([0xff; 4]); // Any state.
    request.extend(client.port().to_be_bytes());
    request.extend(server.port().to_be_bytes());
    for address in [client, server] {
        let mut bytes = octets(address.ip());
        bytes.resize(16, 0);
        request.extend(bytes);
    }
    request.extend([0; 4]); // Any interface.
    request.extend([0xff; 8]); // No cookie.
    request
}

/// Returns the owner of the client's socket, or `None` if that is closed or isn't found.
fn search_tables(server: SocketAddr, client: SocketAddr) -> io::Result<Option<u32>> {
    let as_ipv4 = |ip: IpAddr| ip.to_canonical();
    // An IPv6 socket can have an IPv4 connection.
    let as_ipv6 = |ip: IpAddr| match ip {
        IpAddr::V4(ip) => ip.to_ipv6_mapped().into(),
        IpAddr::V6(_) => ip,
    };
    let search = |path: &str, convert: fn(IpAddr) -> IpAddr| {
        let ends = [client, server].map(|end| format_address(convert(end.ip()), end.port()));
        search_table(File::open(path)?, &ends)
    };
    if let Some(owner) = search("/proc/self/net/tcp", as_ipv4)? {
        return Ok(Some(owner));
    }
    match search("/proc/self/net/tcp6", as_ipv6) {
        // IPv6 is disabled.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result,
    }
}

fn search_table(table: File, ends: &[String; 2]) -> io::Result<Option<u32>> {
    for line in BufReader::new(table).lines() {
        let line = line?;
        let fields = Vec::from_iter(line.split_ascii_whitespace());
        if let [_, local, remote, _, _, _, _, user, _, inode, ..] = fields[..]
            && local == ends[0]
            && remote == ends[1]
            && inode != "0"
        {
            return user.parse().map(Some).map_err(io::Error::other);
        }
    }
    Ok(None)
}

/// Formats an address as the tables do, in words of the machine's byte order.
fn format_address(ip: IpAddr, port: u16) -> String {
    let bytes = octets(ip);
    let words = bytes.as_chunks().0.iter();
    let words = words.map(|word| format!("{:08X}", u32::from_ne_bytes(*word)));
    format!("{}:{port:04X}", Vec::from_iter(words).concat())
}

fn octets(ip: IpAddr) -> Vec<u8> {
    match ip {
        IpAddr::V4(ip) => ip.octets().to_vec(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::{TcpListener, TcpStream};

    /// Returns the owner according to the tables, which the kernel must confirm if it can.
    fn owner(server: SocketAddr, client: SocketAddr) -> Option<u32> {
        let owner = search_tables(server, client).unwrap();
        if let Ok(reported) = query_kernel(server, client) {
            assert_eq!(reported, owner);
        }
        owner
    }

    #[test]
    fn a_connection_has_an_owner_until_its_client_closes_it() {
        for (listens, calls) in [
            ("127.0.0.1:0", "127.0.0.1"),
            ("127.0.0.1:0", "::ffff:127.0.0.1"),
            ("[::1]:0", "::1"),
        ] {
            if calls.contains(':') && TcpListener::bind("[::1]:0").is_err() {
                continue;
            }
            let listener = TcpListener::bind(listens).unwrap();
            let server = listener.local_addr().unwrap();
            let stream = TcpStream::connect((calls, server.port())).unwrap();
            let (_accepted, client) = listener.accept().unwrap();
            let own = rustix::process::geteuid().as_raw();
            assert_eq!(owner(server, client), Some(own), "{calls}");
            assert_eq!(admit_root_and_own_user(server, client), Ok(()));
            drop(stream);
            assert_eq!(owner(server, client), None, "{calls}");
            let denied = admit_root_and_own_user(server, client);
            assert_eq!(denied, Err(Denial::NoOwner));
        }
    }

    #[test]
    fn a_listener_at_the_clients_address_is_not_the_client() {
        let listeners = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let [server, client] = listeners.each_ref().map(|it| it.local_addr().unwrap());
        assert_eq!(owner(server, client), None);
    }
}
