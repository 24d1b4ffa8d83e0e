//! Opens the connections of the HTTP client: directly or through a proxy, with or without TLS.
//!
//! A cloud's metadata service hands out the host's credentials, and runs on a link-local address.
//! Only the client that requests credentials may connect to it, so that an endpoint or a redirect
//! can't be pointed at the service.

use super::proxy::{Proxies, host_of};
use crate::{AccessError, Connector, Trust};
use hyper::Uri;
use hyper::rt::{Read, ReadBufCursor, Write};
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::rt::TokioIo;
use std::future::Future;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tower_service::Service;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Time after which a host's next address is tried as well, as RFC 8305 recommends.
const NEXT_ADDRESS_DELAY: Duration = Duration::from_millis(250);

/// Trusts the system's root certificates.
static SYSTEM_TLS: LazyLock<Result<Connector, AccessError>> =
    LazyLock::new(|| Connector::new(Trust::default(), None));

/// The link-local addresses that a client may connect to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum LinkLocal {
    /// None of them.
    Blocked,
    /// All but the well-known addresses of metadata services.
    ExceptMetadata,
    /// All of them.
    Allowed,
}

/// Opens connections for URLs.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Dialer {
    /// The proxies. There are none by default.
    pub proxies: Arc<Proxies>,
    /// The permitted link-local addresses. There are none by default.
    pub link_local: LinkLocal,
    /// The TLS settings for servers, if they aren't the system's. They don't apply to a proxy.
    pub tls: Option<Arc<Connector>>,
    /// Timeout for a connection, including its tunnel and handshake.
    pub timeout: Duration,
    /// Called before a host is resolved, so that tests can insist on their own mocks.
    pub before_lookup: fn(&str),
}

impl Default for Dialer {
    fn default() -> Self {
        Self {
            proxies: Arc::default(),
            link_local: LinkLocal::Blocked,
            tls: None,
            timeout: CONNECT_TIMEOUT,
            before_lookup: |_| {},
        }
    }
}

impl Service<Uri> for Dialer {
    type Response = HttpStream;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<HttpStream>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, to: Uri) -> Self::Future {
        let dialer = self.clone();
        Box::pin(async move {
            let connected = timeout(dialer.timeout, dialer.connect(to)).await;
            connected.unwrap_or_else(|_| {
                Err(io::Error::new(ErrorKind::TimedOut, "connection timed out"))
            })
        })
    }
}

impl Dialer {
    async fn connect(&self, to: Uri) -> io::Result<HttpStream> {
        let (host, is_encrypted) = (host_of(&to), to.scheme_str() == Some("https"));
        if let Ok(address) = host.parse() {
            self.check_address(host, address)?;
        }
        let to_proxy = || Self {
            before_lookup: self.before_lookup,
            ..Self::default()
        };
        let stream = match self.proxies.select(&to)? {
            None => {
                let port = to.port_u16().unwrap_or(if is_encrypted { 443 } else { 80 });
                self.connect_directly(host, port).await?
            }
            Some(proxy) if is_encrypted => {
                let mut tunnel = Tunnel::new(proxy.uri.clone(), to_proxy());
                if let Some(authorization) = &proxy.authorization {
                    tunnel = tunnel.with_auth(authorization.clone());
                }
                let tunneled = tunnel.call(to.clone()).await;
                tunneled.map_err(|error| proxy.error(&error))?
            }
            Some(proxy) => {
                let connected = to_proxy().call(proxy.uri.clone()).await;
                HttpStream {
                    is_proxied: true,
                    ..connected.map_err(|error| proxy.error(&error))?
                }
            }
        };
        if !is_encrypted {
            return Ok(stream);
        }
        let tls = match self.tls.as_deref() {
            Some(tls) => tls,
            None => SYSTEM_TLS.as_ref().map_err(io::Error::other)?,
        };
        let stream = tls.connect(host, stream.stream.into_inner()).await?;
        Ok(HttpStream::new(stream))
    }

    async fn connect_directly(&self, host: &str, port: u16) -> io::Result<HttpStream> {
        (self.before_lookup)(host);
        let addresses: Vec<SocketAddr> = tokio::net::lookup_host((host, port)).await?.collect();
        for address in &addresses {
            self.check_address(host, address.ip())?;
        }
        let stream = connect_to_any(addresses, TcpStream::connect).await?;
        stream.set_nodelay(true)?;
        Ok(HttpStream::new(stream))
    }

    fn check_address(&self, host: &str, address: IpAddr) -> io::Result<()> {
        let is_blocked = match self.link_local {
            LinkLocal::Blocked => is_link_local(address) || is_metadata(address),
            LinkLocal::ExceptMetadata => is_metadata(address),
            LinkLocal::Allowed => false,
        };
        if !is_blocked {
            return Ok(());
        }
        let why = format!(
            "connecting to {host} is not allowed: link-local addresses are blocked because cloud \
             metadata services use them"
        );
        Err(io::Error::new(ErrorKind::PermissionDenied, why))
    }
}

/// Returns the first connection that succeeds, so that a silent address doesn't hide the others.
async fn connect_to_any<T: Send + 'static, F: Future<Output = io::Result<T>> + Send + 'static>(
    addresses: Vec<SocketAddr>,
    connect: impl Fn(SocketAddr) -> F,
) -> io::Result<T> {
    let (mut untried, mut attempts) = (addresses.into_iter(), JoinSet::new());
    let mut failure = io::Error::new(ErrorKind::NotFound, "the host has no address");
    loop {
        if let Some(address) = untried.next() {
            attempts.spawn(connect(address));
        }
        match timeout(NEXT_ADDRESS_DELAY, attempts.join_next()).await {
            Ok(Some(finished)) => match finished? {
                Ok(connection) => return Ok(connection),
                Err(error) => failure = error,
            },
            Ok(None) => return Err(failure),
            Err(_) => {}
        }
    }
}

fn is_link_local(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    }
}

/// Recognizes the services for instances and for Amazon's containers.
fn is_metadata(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(address) => matches!(
            address.octets(),
            [169, 254, 169, 254] | [169, 254, 170, 2 | 23]
        ),
        IpAddr::V6(address) => address.segments()[..2] == [0xfd00, 0x0ec2],
    }
}

trait Stream: AsyncRead + AsyncWrite + Send {}

impl<T: AsyncRead + AsyncWrite + Send> Stream for T {}

/// A TCP or TLS connection.
pub struct HttpStream {
    stream: TokioIo<Pin<Box<dyn Stream>>>,
    /// Whether requests go to a proxy as plain text, and must therefore contain the whole URL.
    is_proxied: bool,
}

impl HttpStream {
    fn new(stream: impl Stream + 'static) -> Self {
        Self {
            stream: TokioIo::new(Box::pin(stream)),
            is_proxied: false,
        }
    }
}

impl Connection for HttpStream {
    fn connected(&self) -> Connected {
        Connected::new().proxy(self.is_proxied)
    }
}

impl Read for HttpStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, into)
    }
}

impl Write for HttpStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn silent_and_rejecting_addresses_do_not_hide_the_others() {
        let connect = |ports: &[u16]| {
            let addresses = ports.iter().map(|port| ([127, 0, 0, 1], *port).into());
            let connected = connect_to_any(addresses.collect(), |address| async move {
                match address.port() {
                    1 => std::future::pending().await,
                    2 => Err(ErrorKind::ConnectionRefused.into()),
                    port => Ok(port),
                }
            });
            timeout(Duration::from_secs(1), connected)
        };
        assert_eq!(connect(&[1, 2, 1, 3, 4]).await.unwrap().unwrap(), 3);
        let rejected = connect(&[2, 2]).await.unwrap().unwrap_err();
        assert_eq!(rejected.kind(), ErrorKind::ConnectionRefused);
        assert!(connect(&[2, 1]).await.is_err());
    }

    #[test]
    fn metadata_service_addresses_are_recognized() {
        let metadata = "169.254.169.254 169.254.170.2 fd00:ec2::254 ::ffff:169.254.169.254";
        for (addresses, expected) in [
            (metadata, [false, false, true]),
            ("169.254.1.2 fe80::1", [false, true, true]),
            ("127.0.0.1 10.0.0.1 ::1 fd00::1", [true, true, true]),
        ] {
            for address in addresses.split(' ') {
                let allows = |link_local| {
                    let dialer = Dialer {
                        link_local,
                        ..Dialer::default()
                    };
                    dialer
                        .check_address("host", address.parse().unwrap())
                        .is_ok()
                };
                let rules = [
                    LinkLocal::Blocked,
                    LinkLocal::ExceptMetadata,
                    LinkLocal::Allowed,
                ];
                assert_eq!(rules.map(allows), expected, "{address}");
            }
        }
    }
}
