//! A minimal HTTP/1.1 keep-alive client. It does as little work per request as possible, so that
//! the load generator is not the bottleneck.
//!
//! The client supports only the responses that a node sends here: a header with `content-length`,
//! followed by the body. It does not support redirects, chunked encoding or retries.

use crate::BenchError;
use sqlrep_access::Connector;
use std::io::{self, ErrorKind, Write};
use std::path::Path;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

/// Maximum size of a response.
const RESPONSE_BYTES_MAX: usize = 16 << 20;

/// Timeout for a response, after which the connection is abandoned.
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(40);

/// A bidirectional byte stream, with or without TLS.
trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

pub(crate) struct Connection {
    stream: Box<dyn Stream>,
    read: Vec<u8>,
}

/// An HTTP response.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Response<'a> {
    pub(crate) status: u16,
    pub(crate) body: &'a [u8],
}

impl Response<'_> {
    /// Returns whether the status is 200 and no statement failed.
    pub(crate) fn is_success(&self) -> bool {
        let error = b"\"error\"";
        self.status == 200 && !self.body.windows(error.len()).any(|part| part == error)
    }

    pub(crate) fn to_error(self) -> BenchError {
        let body = String::from_utf8_lossy(self.body);
        let what = format!("{}: {body}", self.status);
        match self.status {
            503 => BenchError::Unavailable(what),
            _ => BenchError::Response(what),
        }
    }
}

async fn socket(address: &str) -> io::Result<TcpStream> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

impl Connection {
    pub(crate) async fn open(address: &str) -> io::Result<Self> {
        Ok(Self::over(socket(address).await?))
    }

    /// Opens a connection over TLS.
    pub(crate) async fn open_encrypted(address: &str, connector: &Connector) -> io::Result<Self> {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let stream = connector.connect(host, socket(address).await?).await?;
        Ok(Self::over(stream))
    }

    fn over(stream: impl Stream + 'static) -> Self {
        Self {
            stream: Box::new(stream),
            read: Vec::with_capacity(4096),
        }
    }

    /// Sends a request and reads its response. After an error, the connection must not be reused.
    pub(crate) async fn call(&mut self, request: &[u8]) -> io::Result<Response<'_>> {
        self.stream.write_all(request).await?;
        self.read_response().await
    }

    /// Like [`call`](Self::call), but posts a file without reading it into memory.
    pub(crate) async fn upload(&mut self, path: &str, file: &Path) -> io::Result<Response<'_>> {
        let file = tokio::fs::File::open(file).await?;
        let header = format!(
            "POST {path} HTTP/1.1\r\nHost: bench\r\nContent-Length: {}\r\n\r\n",
            file.metadata().await?.len()
        );
        self.stream.write_all(header.as_bytes()).await?;
        let mut file = BufReader::with_capacity(1 << 20, file);
        tokio::io::copy_buf(&mut file, &mut self.stream).await?;
        self.read_response().await
    }

    async fn read_response(&mut self) -> io::Result<Response<'_>> {
        self.stream.flush().await?;
        self.read.clear();
        let head = loop {
            if let Some(head) = ResponseHeader::of(&self.read)? {
                break head;
            }
            self.more().await?;
        };
        while self.read.len() < head.end {
            self.more().await?;
        }
        Ok(Response {
            status: head.status,
            body: &self.read[head.bytes..head.end],
        })
    }

    async fn more(&mut self) -> io::Result<()> {
        if self.read.len() > RESPONSE_BYTES_MAX {
            return Err(malformed("response is too large"));
        }
        match self.stream.read_buf(&mut self.read).await? {
            0 => Err(ErrorKind::UnexpectedEof.into()),
            _ => Ok(()),
        }
    }
}

fn malformed(what: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, what)
}

/// A parsed response header: the status, and the offsets at which the header and the body end.
#[derive(Debug, PartialEq, Eq)]
struct ResponseHeader {
    status: u16,
    bytes: usize,
    end: usize,
}

impl ResponseHeader {
    /// Parses a header. Returns `None` if the header is still incomplete.
    fn of(read: &[u8]) -> io::Result<Option<Self>> {
        let Some(at) = read.windows(4).position(|part| part == b"\r\n\r\n") else {
            return Ok(None);
        };
        let text = std::str::from_utf8(&read[..at])
            .map_err(|_| malformed("response header is not valid UTF-8"))?;
        let mut lines = text.split("\r\n");
        let status = lines.next().and_then(|line| line.split(' ').nth(1));
        let status = status.and_then(|status| status.parse().ok());
        let length = lines
            .filter_map(|line| line.split_once(':'))
            .find(|(name, _)| name.eq_ignore_ascii_case("content-length"))
            .map_or(Some(0), |(_, value)| value.trim().parse::<usize>().ok());
        match (status, length) {
            (Some(status), Some(length)) if length <= RESPONSE_BYTES_MAX => Ok(Some(Self {
                status,
                bytes: at + 4,
                end: at + 4 + length,
            })),
            _ => Err(malformed(
                "response header has an invalid status or content length",
            )),
        }
    }
}

/// Appends a POST request with a JSON body to `out`.
pub(crate) fn post(out: &mut Vec<u8>, path: &str, body: &str) {
    append_request_with_body(out, "POST", path, body);
}

/// Appends a request with the given method and a JSON body to `out`.
pub(crate) fn append_request_with_body(out: &mut Vec<u8>, method: &str, path: &str, body: &str) {
    write!(
        out,
        "{method} {path} HTTP/1.1\r\nHost: bench\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    )
    .expect("writing to a Vec cannot fail");
}

/// Appends a request without a body to `out`.
pub(crate) fn append_request(out: &mut Vec<u8>, method: &str, path: &str) {
    write!(out, "{method} {path} HTTP/1.1\r\nHost: bench\r\n\r\n")
        .expect("writing to a Vec cannot fail");
}

/// Sends one request on a new connection, with the default timeout.
pub(crate) async fn send_once(address: &str, request: &[u8]) -> Result<(u16, Vec<u8>), BenchError> {
    send_with_timeout(RESPONSE_TIMEOUT, address, request).await
}

/// Sends one request on a new connection, with the given timeout.
pub(crate) async fn send_with_timeout(
    response_max: Duration,
    address: &str,
    request: &[u8],
) -> Result<(u16, Vec<u8>), BenchError> {
    let future = async {
        let mut connection = Connection::open(address).await?;
        let response = connection.call(request).await?;
        Ok((response.status, response.body.to_vec()))
    };
    match tokio::time::timeout(response_max, future).await {
        Ok(response) => response.map_err(BenchError::Http),
        Err(_) => Err(BenchError::Late {
            what: "a response",
            waited: response_max,
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn header_is_parsed_only_when_complete() {
        let text = b"HTTP/1.1 200 OK\r\nContent-Length: 3\r\nx: y\r\n\r\nabc";
        let head = ResponseHeader::of(text).unwrap().unwrap();
        assert_eq!(
            (head.status, &text[head.bytes..head.end]),
            (200, &b"abc"[..])
        );
        for cut in 0..head.bytes {
            assert_eq!(ResponseHeader::of(&text[..cut]).unwrap(), None);
        }
        let append_request = ResponseHeader::of(b"HTTP/1.1 204 No\r\n\r\n")
            .unwrap()
            .unwrap();
        assert_eq!(
            (append_request.status, append_request.bytes),
            (204, append_request.end)
        );
        for wrong in [
            &b"HTTP/1.1\r\n\r\n"[..],
            b"HTTP/1.1 200 OK\r\ncontent-length: x\r\n\r\n",
            b"HTTP/1.1 200 OK\r\ncontent-length: 99999999999\r\n\r\n",
            b"\xff\r\n\r\n",
        ] {
            ResponseHeader::of(wrong).unwrap_err();
        }
    }

    #[test]
    fn response_with_a_failed_statement_is_not_a_success() {
        let response = |status, body: &'static [u8]| Response { status, body };
        assert!(response(200, b"{\"results\":[{}]}").is_success());
        assert!(!response(200, b"{\"results\":[{\"error\":\"x\"}]}").is_success());
        assert!(!response(503, b"").is_success());
    }
}
