//! The readiness probe: a minimal HTTP client for `/readyz`.

use std::io::{self, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

/// Timeout for each step of a probe: connecting, sending and receiving.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns whether the node at the HTTP address `http` responds to `GET path` with status 200.
///
/// `path` is `/readyz`, optionally with parameters such as `?sync&timeout=1s`. The probe uses
/// neither TLS nor credentials. A node that is unreachable or times out counts as not ready.
pub fn is_ready(http: &str, path: &str) -> bool {
    probe(http, path).unwrap_or(false)
}

fn probe(http: &str, path: &str) -> io::Result<bool> {
    let address = http.to_socket_addrs()?.next();
    let address = address.ok_or(io::ErrorKind::AddrNotAvailable)?;
    let mut stream = TcpStream::connect_timeout(&address, PROBE_TIMEOUT)?;
    stream.set_read_timeout(Some(PROBE_TIMEOUT))?;
    stream.set_write_timeout(Some(PROBE_TIMEOUT))?;
    let request = format!("GET {path} HTTP/1.1\r\nHost: {http}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes())?;
    // Reading to the end avoids resetting the connection while the node still writes to it.
    let mut response = Vec::new();
    stream.take(64 << 10).read_to_end(&mut response)?;
    Ok(response.starts_with(b"HTTP/1.1 200"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::free_addresses;
    use std::io::{BufRead, BufReader};
    use std::net::TcpListener;

    #[test]
    fn only_status_200_counts_as_ready() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let http = listener.local_addr().unwrap().to_string();
        std::thread::scope(|scope| {
            scope.spawn(|| {
                for status in ["503 Service Unavailable", "200 OK"] {
                    let (stream, _) = listener.accept().unwrap();
                    let lines = BufReader::new(&stream).lines().map(Result::unwrap);
                    let header: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
                    assert_eq!(header[0], "GET /readyz?sync HTTP/1.1");
                    write!(&stream, "HTTP/1.1 {status}\r\n\r\n").unwrap();
                }
            });
            let results = [(); 2].map(|()| is_ready(&http, "/readyz?sync"));
            assert_eq!(results, [false, true]);
        });
    }

    #[test]
    fn unreachable_node_is_not_ready() {
        assert!(!is_ready(&free_addresses(1).unwrap()[0], "/readyz"));
    }
}
