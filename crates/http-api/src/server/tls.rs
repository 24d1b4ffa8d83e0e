//! TLS on the HTTP port. The first byte of a connection shows whether the client uses TLS.

use crate::Options;
use sqlrep_access::begins_tls;
use std::io;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::server::TlsStream;

/// Timeout for the TLS handshake.
const HANDSHAKE_MAX: Duration = Duration::from_secs(10);

/// Response to a plaintext request on a TLS port, identical to that of Go's server and thus rqlite.
const NO_TLS: &[u8] =
    b"HTTP/1.0 400 Bad Request\r\n\r\nClient sent an HTTP request to an HTTPS server.\n";

/// A connection that is ready for its first request.
pub(crate) enum Transport {
    Plain(TcpStream),
    Encrypted(Box<TlsStream<TcpStream>>),
}

/// Performs the TLS handshake if TLS is enabled. Returns `None` if the connection must be closed.
pub(crate) async fn open(stream: TcpStream, options: &Options) -> Option<Transport> {
    let Some(tls) = &options.tls else {
        return Some(Transport::Plain(stream));
    };
    let mut first = [0];
    let peeked = timeout(options.header_timeout, stream.peek(&mut first)).await;
    if !matches!(peeked, Ok(Ok(1))) {
        return None;
    }
    if !begins_tls(first[0]) {
        return plain(stream, tls.plain_too).await;
    }
    let accepted = timeout(HANDSHAKE_MAX, tls.acceptor.accept(stream)).await;
    match accepted.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
        Ok(stream) => Some(Transport::Encrypted(Box::new(stream))),
        Err(error) => {
            tracing::info!(%error, "TLS handshake with a client failed");
            None
        }
    }
}

async fn plain(mut stream: TcpStream, is_served: bool) -> Option<Transport> {
    if is_served {
        return Some(Transport::Plain(stream));
    }
    if let Err(error) = stream.write_all(NO_TLS).await {
        tracing::debug!(%error, "failed to send the rejection to a plaintext client");
    }
    None
}
