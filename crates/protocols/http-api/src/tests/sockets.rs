//! Tests of a real server on a loopback socket, with hand-written HTTP requests.

use super::fixture::build_api;
use crate::{Options, Server};
use sqlrep_service::mock::{Mock, rows, text, written};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// Timeout that no passing test comes close to.
const DEADLINE: Duration = Duration::from_secs(20);

const INSERTED: &str = r#"{"results":[{"last_insert_id":1,"rows_affected":1}]}"#;

async fn start(mock: Mock) -> (Arc<Mock>, Server) {
    start_with(mock, Options::default()).await
}

async fn start_with(mock: Mock, options: Options) -> (Arc<Mock>, Server) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (mock, api) = build_api(mock, options);
    (mock, Server::start(listener, api))
}

struct Client(TcpStream, Vec<u8>);

impl Client {
    async fn to(server: &Server) -> Self {
        Self(
            TcpStream::connect(server.local_addr()).await.unwrap(),
            Vec::new(),
        )
    }

    async fn send(&mut self, text: &str) {
        self.0.write_all(text.as_bytes()).await.unwrap();
    }

    async fn execute(&mut self, body: &str) {
        let length = body.len();
        self.send(&format!(
            "POST /db/execute HTTP/1.1\r\nHost: a\r\nContent-Length: {length}\r\n\r\n{body}"
        ))
        .await;
    }

    /// Reads the next response and returns its status line and body.
    async fn receive(&mut self) -> (String, String) {
        let found = timeout(DEADLINE, async {
            loop {
                let text = String::from_utf8_lossy(&self.1).into_owned();
                if let Some(found) = parse_response(&text) {
                    self.1.drain(..found.2);
                    return (found.0, found.1);
                }
                let read = self.0.read_buf(&mut self.1).await.unwrap();
                assert!(read > 0, "connection closed after {text:?}");
            }
        });
        found.await.expect("timed out waiting for a response")
    }

    /// Waits for the server to close the connection. Returns whether it sent no more data.
    async fn closed(&mut self) -> bool {
        let mut rest = Vec::new();
        match timeout(DEADLINE, self.0.read_to_end(&mut rest))
            .await
            .expect("timed out waiting for the connection to close")
        {
            Ok(read) => read == 0,
            Err(error) => error.kind() == std::io::ErrorKind::ConnectionReset,
        }
    }
}

fn parse_response(text: &str) -> Option<(String, String, usize)> {
    let (head, _) = text.split_once("\r\n\r\n")?;
    let length = head.lines().find_map(|line| {
        line.to_ascii_lowercase()
            .strip_prefix("content-length: ")?
            .parse()
            .ok()
    });
    let from = head.len() + 4;
    let body = text.get(from..from + length.unwrap_or(0))?;
    Some((
        head.lines().next()?.to_owned(),
        body.to_owned(),
        from + body.len(),
    ))
}

#[tokio::test]
async fn a_connection_serves_many_requests() {
    let (_, server) = start(Mock::new()).await;
    let mut client = Client::to(&server).await;
    for _ in 0..3 {
        client.execute("[\"x\"]").await;
        assert_eq!(
            client.receive().await,
            ("HTTP/1.1 200 OK".to_owned(), INSERTED.to_owned())
        );
    }
    client.execute("[\"x\"]").await;
    client.execute("[]").await;
    assert_eq!(client.receive().await.1, INSERTED);
    assert_eq!(client.receive().await.1, "no statements\n");
    server.stop(Duration::ZERO).await;
    assert!(client.closed().await);
}

#[tokio::test]
async fn chunked_body_is_accepted() {
    let (mock, server) = start(Mock::new()).await;
    let mut client = Client::to(&server).await;
    client.send("POST /db/execute HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n3\r\n[\"a\r\n").await;
    client.send("4\r\nbc\"]\r\n0\r\n\r\n").await;
    assert_eq!(client.receive().await.1, INSERTED);
    let calls = format!("{:?}", mock.calls.lock().unwrap());
    assert!(calls.contains("\"abc\""), "{calls}");
}

#[tokio::test]
async fn slow_and_large_requests_are_aborted() {
    let mock = Mock::new();
    let options = Options {
        body_bytes_max: 100,
        header_timeout: Duration::from_millis(200),
        body_timeout: Duration::from_millis(100),
        ..Options::default()
    };
    let (mock, server) = start_with(mock, options).await;
    let mut head = Client::to(&server).await;
    head.send("POST /db/exec").await;
    let mut body = Client::to(&server).await;
    body.send("POST /db/execute HTTP/1.1\r\nHost: a\r\nContent-Length: 50\r\n\r\n[")
        .await;
    let mut large = Client::to(&server).await;
    large
        .send("POST /db/execute HTTP/1.1\r\nHost: a\r\nContent-Length: 101\r\n\r\n[")
        .await;
    let mut chunks = Client::to(&server).await;
    let chunk = "x".repeat(101);
    chunks.send(&format!("POST /db/execute HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n65\r\n{chunk}\r\n")).await;
    let mut idle = Client::to(&server).await;
    assert_eq!(body.receive().await.0, "HTTP/1.1 408 Request Timeout");
    assert_eq!(large.receive().await.0, "HTTP/1.1 413 Payload Too Large");
    assert_eq!(chunks.receive().await.0, "HTTP/1.1 413 Payload Too Large");
    head.closed().await;
    assert!(idle.closed().await);
    assert!(mock.calls.lock().unwrap().is_empty());
}

#[tokio::test]
async fn connections_above_the_limit_are_rejected() {
    let mock = Mock::new();
    let options = Options {
        connections_max: 1,
        ..Options::default()
    };
    let (_, server) = start_with(mock, options).await;
    let mut first = Client::to(&server).await;
    first.execute("[\"x\"]").await;
    assert_eq!(first.receive().await.1, INSERTED);
    let mut second = Client::to(&server).await;
    assert_eq!(
        second.receive().await,
        (
            "HTTP/1.1 503 Service Unavailable".to_owned(),
            "too many connections\n".to_owned()
        )
    );
    assert!(second.closed().await);
    first.execute("[\"x\"]").await;
    assert_eq!(first.receive().await.1, INSERTED);
}

#[tokio::test]
async fn malformed_requests_do_not_affect_other_clients() {
    let (_, server) = start(Mock::new()).await;
    for garbage in ["\u{1}\u{2} \r\n\r\n", "GET / HTTP/9.9\r\n\r\n", "\r\n\u{0}"] {
        let mut client = Client::to(&server).await;
        client.send(garbage).await;
        client.closed().await;
    }
    let mut client = Client::to(&server).await;
    client.send("GET /a\u{1}b HTTP/1.1\r\n\r\n").await;
    assert_eq!(client.receive().await.0, "HTTP/1.1 400 Bad Request");
    let mut other = Client::to(&server).await;
    other.execute("[\"x\"]").await;
    assert_eq!(other.receive().await.1, INSERTED);
}

/// Returns whether a new connection is served. A connection above the limit may be reset before it
/// reads its 503.
async fn is_served(server: &Server) -> bool {
    let mut stream = TcpStream::connect(server.local_addr()).await.unwrap();
    let sent = stream
        .write_all(b"GET /readyz HTTP/1.1\r\nHost: a\r\n\r\n")
        .await;
    let mut status = [0; 15];
    sent.is_ok() && stream.read_exact(&mut status).await.is_ok() && &status == b"HTTP/1.1 200 OK"
}

#[tokio::test]
async fn client_that_does_not_read_is_disconnected() {
    let large = rows(&["a:text"], vec![vec![text(&"x".repeat(32 << 20))]]);
    let mock = Mock::reading(vec![large]);
    let options = Options {
        connections_max: 1,
        write_timeout: Duration::from_millis(100),
        ..Options::default()
    };
    let (mock, server) = start_with(mock, options).await;
    let mut stalled = Client::to(&server).await;
    stalled
        .send("GET /db/query?q=x HTTP/1.1\r\nHost: a\r\n\r\n")
        .await;
    wait_for_call(&mock).await;
    let free = async { while !is_served(&server).await {} };
    timeout(DEADLINE, free)
        .await
        .expect("timed out waiting for the connection slot to be freed");
}

/// A disconnect drops the database call, which cancels a request that is still waiting.
#[tokio::test]
async fn disconnect_cancels_the_request() {
    let mut mock = Mock::new();
    mock.gate = Some(Arc::new(Semaphore::new(0)));
    let (mock, server) = start(mock).await;
    let mut stays = Client::to(&server).await;
    stays.execute("[\"x\"]").await;
    wait_for_in_flight(&mock, 1).await;
    let mut gone = Client::to(&server).await;
    gone.execute("[\"x\"]").await;
    wait_for_in_flight(&mock, 2).await;
    drop(gone);
    wait_for_in_flight(&mock, 1).await;
    mock.gate.as_ref().unwrap().add_permits(1);
    assert_eq!(stays.receive().await.1, INSERTED);
}

async fn wait_for_in_flight(mock: &Mock, calls: usize) {
    let inside = async {
        while mock.in_flight.load(Ordering::Acquire) != calls {
            tokio::task::yield_now().await;
        }
    };
    timeout(DEADLINE, inside)
        .await
        .expect("timed out waiting for the expected number of calls in flight");
}

/// A body that exceeds the shared budget is rejected immediately, and the budget is released when
/// other requests finish.
#[tokio::test]
async fn total_size_of_request_bodies_is_limited() {
    let gate = Arc::new(Semaphore::new(0));
    let mut mock = Mock::new();
    let options = Options {
        bodies_bytes_max: 100,
        ..Options::default()
    };
    mock.gate = Some(gate.clone());
    let (mock, server) = start_with(mock, options).await;
    let large = format!("[\"{}\"]", "x".repeat(60));
    let mut first = Client::to(&server).await;
    first.execute(&large).await;
    wait_for_in_flight(&mock, 1).await;
    let mut slow = Client::to(&server).await;
    slow.send("POST /db/execute HTTP/1.1\r\nHost: a\r\nContent-Length: 90\r\n\r\n[")
        .await;
    let mut rejected = Client::to(&server).await;
    rejected.execute(&large).await;
    let (status, body) = rejected.receive().await;
    assert_eq!(status, "HTTP/1.1 429 Too Many Requests");
    assert!(body.contains("too many bytes of requests"), "{body}");
    let mut small = Client::to(&server).await;
    small.execute("[\"x\"]").await;
    gate.add_permits(100);
    assert_eq!(small.receive().await.1, INSERTED);
    assert_eq!(first.receive().await.1, INSERTED);
    let mut again = Client::to(&server).await;
    again.execute(&large).await;
    assert_eq!(again.receive().await.1, INSERTED);
}

/// When unread responses exhaust the budget, a query is rejected and a write is reported as having
/// an unknown outcome.
#[tokio::test]
async fn total_size_of_large_responses_is_limited() {
    let large = || rows(&["a:text"], vec![vec![text(&"x".repeat(32 << 20))]]);
    let mut mock = Mock::reading(vec![large()]);
    mock.write = Ok(sqlrep_service::mock::response_with(vec![large()]));
    let options = Options {
        responses_bytes_max: 40 << 20,
        ..Options::default()
    };
    let (mock, server) = start_with(mock, options).await;
    let mut stalled = Client::to(&server).await;
    stalled
        .send("GET /db/query?q=x HTTP/1.1\r\nHost: a\r\n\r\n")
        .await;
    wait_for_call(&mock).await;
    let mut other = Client::to(&server).await;
    let (status, body) = loop {
        // Retry until the first client's response has been rendered and holds the budget.
        let query = "GET /db/query?q=x HTTP/1.1\r\nHost: a\r\n\r\n";
        other.send(query).await;
        let (status, body) = other.receive().await;
        if !status.contains("200") {
            break (status, body);
        }
    };
    assert_eq!(status, "HTTP/1.1 429 Too Many Requests");
    assert!(body.contains("response memory limit reached"), "{body}");
    other.execute("[\"x\"]").await;
    let (status, body) = other.receive().await;
    assert_eq!(status, "HTTP/1.1 200 OK");
    assert!(body.contains("the request was executed, but"), "{body}");
    drop(stalled);
    let api = async {
        loop {
            other
                .send("GET /db/query?q=x HTTP/1.1\r\nHost: a\r\n\r\n")
                .await;
            if other.receive().await.0.contains("200") {
                return;
            }
        }
    };
    timeout(DEADLINE, api)
        .await
        .expect("timed out waiting for the response budget to be released");
}

#[tokio::test]
async fn oversized_headers_are_rejected() {
    let (_, server) = start(Mock::new()).await;
    let filler = "a".repeat(66 << 10);
    for end in ["", "\r\n\r\n"] {
        let mut client = Client::to(&server).await;
        let request = format!("GET /status HTTP/1.1\r\nX-Filler: {filler}{end}");
        client.send(&request).await;
        let (status, _) = client.receive().await;
        assert_eq!(status, "HTTP/1.1 431 Request Header Fields Too Large");
    }
}

async fn wait_for_call(mock: &Mock) {
    let calls = async {
        while mock.calls.lock().unwrap().is_empty() {
            tokio::task::yield_now().await;
        }
    };
    timeout(DEADLINE, calls)
        .await
        .expect("timed out waiting for a database call");
}

#[tokio::test]
async fn shutdown_lets_requests_finish() {
    let gate = Arc::new(Semaphore::new(0));
    let mut mock = Mock::writing(vec![written(1, 1)]);
    mock.gate = Some(gate.clone());
    let (mock, server) = start(mock).await;
    let mut client = Client::to(&server).await;
    client.execute("[\"x\"]").await;
    wait_for_call(&mock).await;
    let address = server.local_addr();
    let stopping = tokio::spawn(server.stop(DEADLINE));
    let rejected = async { while TcpStream::connect(address).await.is_ok() {} };
    timeout(DEADLINE, rejected)
        .await
        .expect("timed out waiting for the listener to close");
    gate.add_permits(1);
    assert_eq!(client.receive().await.1, INSERTED);
    assert!(client.closed().await);
    timeout(DEADLINE, stopping).await.unwrap().unwrap();
}

#[tokio::test]
async fn shutdown_aborts_requests_after_the_drain_timeout() {
    let mut mock = Mock::new();
    mock.gate = Some(Arc::new(Semaphore::new(0)));
    let (mock, server) = start(mock).await;
    let mut client = Client::to(&server).await;
    client.execute("[\"x\"]").await;
    wait_for_call(&mock).await;
    timeout(DEADLINE, server.stop(Duration::from_millis(10)))
        .await
        .unwrap();
    assert!(client.closed().await);
    assert_eq!(
        Arc::strong_count(&mock),
        1,
        "the server should have released the database"
    );
}
