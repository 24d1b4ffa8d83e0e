//! The HTTP client for object stores. It uses the system's root certificates, applies timeouts, and
//! blocks access to cloud metadata services.
//!
//! A metadata service hands out the host's own credentials, and sqlrep must use only credentials
//! that were configured explicitly. The client therefore never connects to link-local addresses,
//! where those services run.

use async_trait::async_trait;
use bytes::Bytes;
use hyper::Uri;
use hyper::body::{Body, Frame, Incoming};
use hyper::rt::{Read, ReadBufCursor, Write};
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::client::legacy::{Client, Error as ClientError};
use hyper_util::rt::{TokioExecutor, TokioIo};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody,
    HttpResponse, HttpResponseBody, HttpService,
};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, RootCertStore};
use std::future::Future;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::{Instant, Sleep, sleep, timeout};
use tokio_rustls::TlsConnector;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout for receiving the response headers, including the time to upload the request body.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(120);

/// Timeout between two chunks of a response body.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// Creates HTTP clients for [`object_store`].
#[derive(Clone, Debug)]
pub(crate) struct Https {
    tls: Arc<ClientConfig>,
}

impl Https {
    /// Creates a connector that trusts the system's root certificates.
    #[expect(
        deprecated,
        reason = "ring builds in seconds, and is what the rest of sqlrep uses"
    )]
    pub(crate) fn new() -> Result<Self, rustls::Error> {
        let mut roots = RootCertStore::empty();
        // Unreadable system certificates are skipped. If the server's certificate depends on one,
        // the handshake reports the failure.
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let config =
            ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
        let tls = Arc::new(config.with_root_certificates(roots).with_no_client_auth());
        Ok(Self { tls })
    }
}

impl HttpConnector for Https {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        let client = Client::builder(TokioExecutor::new()).build(self.clone());
        Ok(HttpClient::new(Service(client)))
    }
}

#[derive(Debug)]
struct Service(Client<Https, HttpRequestBody>);

#[async_trait]
impl HttpService for Service {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let response = timeout(RESPONSE_TIMEOUT, self.0.request(request)).await;
        let response =
            response.map_err(|elapsed| HttpError::new(HttpErrorKind::Timeout, elapsed))?;
        let (parts, body) = response.map_err(to_http_error)?.into_parts();
        let body = HttpResponseBody::new(TimedBody {
            body,
            is_waiting: false,
            stall: Box::pin(sleep(STALL_TIMEOUT)),
        });
        Ok(HttpResponse::from_parts(parts, body))
    }
}

/// A response body that fails if the server stops sending.
struct TimedBody {
    body: Incoming,
    /// Whether the reader is waiting for data. The stall timer runs only then.
    is_waiting: bool,
    stall: Pin<Box<Sleep>>,
}

impl Body for TimedBody {
    type Data = Bytes;
    type Error = HttpError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, HttpError>>> {
        if let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(context) {
            self.is_waiting = false;
            let failed = |error| HttpError::new(HttpErrorKind::Interrupted, error);
            return Poll::Ready(frame.map(|frame| frame.map_err(failed)));
        }
        if !self.is_waiting {
            self.is_waiting = true;
            self.stall.as_mut().reset(Instant::now() + STALL_TIMEOUT);
        }
        let elapsed =
            || io::Error::new(ErrorKind::TimedOut, "timed out while reading the response");
        let failed = |()| Some(Err(HttpError::new(HttpErrorKind::Timeout, elapsed())));
        self.stall.as_mut().poll(context).map(failed)
    }
}

fn to_http_error(error: ClientError) -> HttpError {
    let kind = if error.is_connect() {
        HttpErrorKind::Connect
    } else {
        HttpErrorKind::Interrupted
    };
    HttpError::new(kind, error)
}

impl tower_service::Service<Uri> for Https {
    type Response = HttpStream;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<HttpStream>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, to: Uri) -> Self::Future {
        let tls = self.tls.clone();
        Box::pin(async move {
            let connected = timeout(CONNECT_TIMEOUT, connect(to, tls)).await;
            connected.unwrap_or_else(|_| {
                Err(io::Error::new(ErrorKind::TimedOut, "connection timed out"))
            })
        })
    }
}

async fn connect(to: Uri, tls: Arc<ClientConfig>) -> io::Result<HttpStream> {
    let host = to
        .host()
        .unwrap_or_default()
        .trim_matches(['[', ']'])
        .to_owned();
    let encrypted = to.scheme_str() == Some("https");
    let port = to.port_u16().unwrap_or(if encrypted { 443 } else { 80 });
    let addresses: Vec<SocketAddr> = tokio::net::lookup_host((host.as_str(), port))
        .await?
        .collect();
    if addresses.iter().any(|address| is_link_local(address.ip())) {
        let why = format!(
            "connecting to {host} is not allowed: link-local addresses are blocked because \
                 cloud metadata services use them"
        );
        return Err(io::Error::new(ErrorKind::PermissionDenied, why));
    }
    let stream = TcpStream::connect(&addresses[..]).await?;
    stream.set_nodelay(true)?;
    if !encrypted {
        return Ok(HttpStream(TokioIo::new(Box::pin(stream))));
    }
    let name = ServerName::try_from(host).map_err(io::Error::other)?;
    let stream = TlsConnector::from(tls).connect(name, stream).await?;
    Ok(HttpStream(TokioIo::new(Box::pin(stream))))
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
pub(crate) struct HttpStream(TokioIo<Pin<Box<dyn Stream>>>);

impl Connection for HttpStream {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

impl Read for HttpStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(context, into)
    }
}

impl Write for HttpStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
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
            assert!(is_link_local(address.parse().unwrap()), "{address}");
        }
        for address in ["127.0.0.1", "10.0.0.1", "::1", "fd00::1"] {
            assert!(!is_link_local(address.parse().unwrap()), "{address}");
        }
    }
}
