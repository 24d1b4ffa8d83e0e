//! Opens the connections of the HTTP client: directly or through a proxy, with or without TLS.
//!
//! A cloud's metadata service hands out the host's credentials, and runs on a link-local address.
//! Only the client that requests credentials may connect to such an address, so that the endpoint
//! of a destination can't be pointed at the service.

use super::proxy::{Proxies, host_of};
use hyper::Uri;
use hyper::rt::{Read, ReadBufCursor, Write};
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, RootCertStore};
use std::future::Future;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tower_service::Service;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

static TLS: LazyLock<Result<Arc<ClientConfig>, rustls::Error>> = LazyLock::new(load_tls_config);

/// Returns a configuration that trusts the system's root certificates.
#[expect(
    deprecated,
    reason = "ring builds in seconds, and is what the rest of sqlrep uses"
)]
fn load_tls_config() -> Result<Arc<ClientConfig>, rustls::Error> {
    let mut roots = RootCertStore::empty();
    // Unreadable system certificates are skipped. If the server's certificate depends on one, the
    // handshake reports the failure.
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config =
        ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    Ok(Arc::new(
        config.with_root_certificates(roots).with_no_client_auth(),
    ))
}

/// Opens connections for URLs.
#[derive(Clone, Debug, Default)]
pub(super) struct Connector {
    pub(super) proxies: Arc<Proxies>,
    pub(super) allows_link_local: bool,
}

impl Service<Uri> for Connector {
    type Response = HttpStream;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<HttpStream>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, to: Uri) -> Self::Future {
        let connector = self.clone();
        Box::pin(async move {
            let connected = timeout(CONNECT_TIMEOUT, connector.connect(to)).await;
            connected.unwrap_or_else(|_| {
                Err(io::Error::new(ErrorKind::TimedOut, "connection timed out"))
            })
        })
    }
}

impl Connector {
    async fn connect(&self, to: Uri) -> io::Result<HttpStream> {
        let (host, is_encrypted) = (host_of(&to), to.scheme_str() == Some("https"));
        if let Ok(address) = host.parse() {
            self.check_address(host, address)?;
        }
        let stream = match self.proxies.select(&to)? {
            None => {
                let port = to.port_u16().unwrap_or(if is_encrypted { 443 } else { 80 });
                self.connect_directly(host, port).await?
            }
            Some(proxy) if is_encrypted => {
                let mut tunnel = Tunnel::new(proxy.uri.clone(), Self::default());
                if let Some(authorization) = &proxy.authorization {
                    tunnel = tunnel.with_auth(authorization.clone());
                }
                let tunneled = tunnel.call(to.clone()).await;
                tunneled.map_err(|error| proxy.error(&error))?
            }
            Some(proxy) => {
                let connected = Self::default().call(proxy.uri.clone()).await;
                HttpStream {
                    is_proxied: true,
                    ..connected.map_err(|error| proxy.error(&error))?
                }
            }
        };
        if !is_encrypted {
            return Ok(stream);
        }
        let tls = TlsConnector::from(TLS.clone().map_err(io::Error::other)?);
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        let stream = tls.connect(name, stream.stream.into_inner()).await?;
        Ok(HttpStream::new(stream))
    }

    async fn connect_directly(&self, host: &str, port: u16) -> io::Result<HttpStream> {
        #[cfg(test)]
        assert_eq!(
            host, "127.0.0.1",
            "a test may connect only to its own mocks"
        );
        let addresses: Vec<SocketAddr> = tokio::net::lookup_host((host, port)).await?.collect();
        for address in &addresses {
            self.check_address(host, address.ip())?;
        }
        let stream = TcpStream::connect(&addresses[..]).await?;
        stream.set_nodelay(true)?;
        Ok(HttpStream::new(stream))
    }

    fn check_address(&self, host: &str, address: IpAddr) -> io::Result<()> {
        if self.allows_link_local || !is_link_local(address) {
            return Ok(());
        }
        let why = format!(
            "connecting to {host} is not allowed: link-local addresses are blocked because cloud \
             metadata services use them"
        );
        Err(io::Error::new(ErrorKind::PermissionDenied, why))
    }
}

fn is_link_local(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => address.is_link_local(),
        // `fd00:ec2::/32` contains the IPv6 address of Amazon's metadata service.
        IpAddr::V6(address) => {
            let mapped = address
                .to_ipv4_mapped()
                .is_some_and(|address| address.is_link_local());
            mapped || address.is_unicast_link_local() || address.segments()[..2] == [0xfd00, 0x0ec2]
        }
    }
}

trait Stream: AsyncRead + AsyncWrite + Send {}

impl<T: AsyncRead + AsyncWrite + Send> Stream for T {}

/// A TCP or TLS connection.
pub(super) struct HttpStream {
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

    #[test]
    fn metadata_service_addresses_are_recognized() {
        for address in [
            "169.254.169.254",
            "169.254.170.2",
            "fd00:ec2::254",
            "fe80::1",
            "::ffff:169.254.169.254",
        ] {
            let check = |allows_link_local| {
                let connector = Connector {
                    allows_link_local,
                    ..Connector::default()
                };
                connector.check_address(address, address.parse().unwrap())
            };
            assert!(check(false).is_err() && check(true).is_ok(), "{address}");
        }
        for address in ["127.0.0.1", "10.0.0.1", "::1", "fd00::1"] {
            assert!(!is_link_local(address.parse().unwrap()), "{address}");
        }
    }
}
