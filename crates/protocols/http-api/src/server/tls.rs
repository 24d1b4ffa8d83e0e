//! TLS on the HTTP port. The first byte of a connection shows whether the client uses TLS.

use crate::Options;
use sqlrep_access::begins_tls;
use sqlrep_service::messages::NO_TLS;
use std::io;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::server::TlsStream;

/// Timeout for the TLS handshake.
const HANDSHAKE_MAX: Duration = Duration::from_secs(10);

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
            tracing::debug!(%error, "TLS handshake with a client failed");
            None
        }
    }
}

async fn plain(mut stream: TcpStream, is_served: bool) -> Option<Transport> {
    if is_served {
        return Some(Transport::Plain(stream));
    }
    let rejected = timeout(HANDSHAKE_MAX, reject(&mut stream)).await;
    if let Err(error) = rejected.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
        tracing::debug!(%error, "failed to send the rejection to a plaintext client");
    }
    None
}

/// Responds, and discards the request. Closing a socket with unread data resets the connection, and
/// the client may then lose the response.
async fn reject(stream: &mut TcpStream) -> io::Result<u64> {
    let response = format!("HTTP/1.0 400 Bad Request\r\n\r\n{NO_TLS}\n");
    stream.write_all(response.as_bytes()).await?;
    stream.shutdown().await?;
    tokio::io::copy(stream, &mut tokio::io::sink()).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::AsyncReadExt;
    use tokio::net::TcpListener;

    #[tokio::test]
    async fn a_plaintext_client_with_a_large_request_gets_the_rejection() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let client = async {
            let mut stream = TcpStream::connect(address).await.unwrap();
            stream.write_all(&vec![b'P'; 32 << 20]).await.unwrap();
            let mut response = Vec::new();
            stream.read_to_end(&mut response).await.unwrap();
            response
        };
        let server = async { plain(listener.accept().await.unwrap().0, false).await };
        let (response, transport) = tokio::join!(client, server);
        assert!(transport.is_none());
        let of_rqlite =
            b"HTTP/1.0 400 Bad Request\r\n\r\nClient sent an HTTP request to an HTTPS server.\n";
        assert_eq!(response, of_rqlite);
    }
}
