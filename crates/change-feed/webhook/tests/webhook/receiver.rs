//! An HTTP server on the loopback interface that lets a test respond to each request by hand.

use crate::feed::LIMIT;
use serde_json::Value;
use sqlrep_access::Acceptor;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

pub(crate) struct Receiver {
    pub(crate) url: String,
    requests: mpsc::Receiver<Request>,
}

/// A request that waits for its response. Dropping it closes the connection.
pub(crate) struct Request {
    pub(crate) line: String,
    pub(crate) headers: BTreeMap<String, String>,
    pub(crate) body: String,
    /// The number of earlier connections to the receiver.
    pub(crate) connection: usize,
    response: oneshot::Sender<String>,
}

impl Request {
    /// Returns the index and the operations of each element, such as `3:INSERT,INSERT 4:GAP(lost)`.
    pub(crate) fn summary(&self) -> String {
        let event = |event: &Value| match (event["op"].as_str().unwrap(), &event["reason"]) {
            (op, Value::String(reason)) => format!("{op}({reason})"),
            (op, _) => op.to_owned(),
        };
        let element = |element: &Value| {
            let events = element["events"].as_array().unwrap();
            let events: Vec<String> = events.iter().map(event).collect();
            format!("{}:{}", element["index"], events.join(","))
        };
        let body: Value = serde_json::from_str(&self.body).unwrap();
        let payload = body["payload"].as_array().unwrap();
        payload.iter().map(element).collect::<Vec<_>>().join(" ")
    }

    /// Responds with a status, which may be followed by header lines. Returns the summary.
    pub(crate) fn respond(self, status: &str) -> String {
        let summary = self.summary();
        self.respond_raw(&format!("HTTP/1.1 {status}\r\nContent-Length: 0\r\n\r\n"));
        summary
    }

    pub(crate) fn redirect(self, status: u16, location: &str) {
        self.respond(&format!("{status} Moved\r\nLocation: {location}"));
    }

    pub(crate) fn respond_raw(self, response: &str) {
        self.response.send(response.to_owned()).unwrap();
    }
}

impl Receiver {
    pub(crate) async fn start() -> Self {
        Self::start_with(None).await
    }

    pub(crate) async fn start_with(tls: Option<Arc<Acceptor>>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let scheme = if tls.is_some() { "https" } else { "http" };
        let url = format!("{scheme}://{}", listener.local_addr().unwrap());
        let (sender, requests) = mpsc::channel(16);
        tokio::spawn(async move {
            for connection in 0..usize::MAX {
                let (stream, _) = listener.accept().await.unwrap();
                let (tls, sender) = (tls.clone(), sender.clone());
                tokio::spawn(async move {
                    match tls {
                        Some(tls) => serve(tls.accept(stream).await?, connection, sender).await,
                        None => serve(stream, connection, sender).await,
                    }
                });
            }
        });
        Self { url, requests }
    }

    pub(crate) async fn next(&mut self) -> Request {
        let request = timeout(LIMIT, self.requests.recv()).await;
        request.expect("timed out waiting for a request").unwrap()
    }

    /// Accepts the next request, and returns its summary.
    pub(crate) async fn accept(&mut self) -> String {
        self.next().await.respond("200 OK")
    }

    /// Fails the next request, and returns its summary.
    pub(crate) async fn reject(&mut self) -> String {
        self.next().await.respond("500 Failed")
    }
}

async fn serve(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    connection: usize,
    requests: mpsc::Sender<Request>,
) -> io::Result<()> {
    let mut stream = BufReader::new(stream);
    loop {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            if stream.read_line(&mut head).await? == 0 {
                return Ok(());
            }
        }
        let headers = head.lines().filter_map(|line| line.split_once(": "));
        let headers: BTreeMap<String, String> = headers
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect();
        let mut body = vec![0; headers["Content-Length"].parse().unwrap()];
        stream.read_exact(&mut body).await?;
        let (response, responded) = oneshot::channel();
        let request = Request {
            line: head.lines().next().unwrap().to_owned(),
            headers,
            body: String::from_utf8(body).unwrap(),
            connection,
            response,
        };
        requests.send(request).await.map_err(io::Error::other)?;
        let response = responded.await.map_err(io::Error::other)?;
        stream.write_all(response.as_bytes()).await?;
        stream.flush().await?;
    }
}
