//! Sends requests through the shared HTTP client, for commands that aren't asynchronous.

use futures_util::stream;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::{Bytes, Frame, Incoming};
use hyper::{Request, Response};
use sqlrep_access::Connector;
use sqlrep_access::http::{Client, Dialer, LinkLocal, RequestError, with_causes};
use std::io::{self, ErrorKind, Read};
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};

/// Timeout for establishing a connection, including its TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

const CHUNK_BYTES: usize = 256 << 10;

/// Number of chunks of an upload that may wait for the network.
const CHUNKS_MAX: usize = 2;

/// The worker thread notices when a node closes an idle connection. Otherwise the next request
/// would be written to that connection, and its outcome would be unknown.
static RUNTIME: LazyLock<io::Result<Runtime>> = LazyLock::new(|| {
    let mut builder = Builder::new_multi_thread();
    builder.worker_threads(1).enable_all().build()
});

type Payload = UnsyncBoxBody<Bytes, io::Error>;

/// How long a request may take.
#[derive(Clone, Copy)]
pub(crate) enum TimeLimit {
    None,
    /// A limit for the request and its whole response.
    Total(Duration),
    /// A limit for each wait for the server.
    Silence(Duration),
}

/// A pool of connections. It uses no proxy, and follows no redirect.
#[derive(Clone)]
pub(crate) struct Connections(Arc<Client<Payload>>);

impl Connections {
    pub(crate) fn new(tls: Option<Arc<Connector>>) -> Self {
        let mut dialer = Dialer::default();
        (dialer.tls, dialer.timeout) = (tls, CONNECT_TIMEOUT);
        // The user chose the address, and no response can change it.
        dialer.link_local = LinkLocal::Allowed;
        Self(Arc::new(Client::new(dialer)))
    }

    pub(crate) fn send(
        &self,
        request: Request<String>,
        limit: TimeLimit,
    ) -> Result<Response<Body>, RequestError> {
        let whole = |text| Full::from(text).map_err(|never| match never {});
        let request = request.map(|text| whole(text).boxed_unsync());
        let timer = Timer::start(limit)?;
        let response = timer.wait(self.0.send(request)).map_err(interrupted)??;
        Ok(response.map(|frames| Body::new(frames, timer)))
    }

    /// Sends a request without a time limit, and streams its body from a reader. If the reader
    /// fails, the request is aborted, so that the server can't take a part for the whole.
    pub(crate) fn upload(
        &self,
        request: Request<&mut dyn Read>,
    ) -> Result<Response<Body>, RequestError> {
        let timer = Timer::start(TimeLimit::None)?;
        let (head, reader) = request.into_parts();
        let (sender, receiver) = mpsc::channel(CHUNKS_MAX);
        let (client, request) = (self.0.clone(), Request::from_parts(head, chunks(receiver)));
        let sending = (timer.runtime).spawn(async move { client.send(request).await });
        let mut buffer = vec![0; CHUNK_BYTES];
        // The server may respond before the end, for example to reject the credentials.
        while !sending.is_finished() {
            // Each read is sent at once, because the server gives up on a silent client.
            let count = match reader.read(&mut buffer) {
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                read => read.map_err(interrupted)?,
            };
            let chunk = Bytes::copy_from_slice(&buffer[..count]);
            if sender.blocking_send(chunk).is_err() || count == 0 {
                break;
            }
        }
        let response = timer.runtime.block_on(sending).map_err(interrupted)??;
        Ok(response.map(|frames| Body {
            _upload: Some(sender),
            ..Body::new(frames, timer)
        }))
    }
}

/// Returns a body that ends with the first empty chunk, and fails if the sender is dropped earlier.
fn chunks(mut receiver: mpsc::Receiver<Bytes>) -> Payload {
    let frames = stream::poll_fn(move |context| {
        receiver.poll_recv(context).map(|chunk| match chunk {
            Some(chunk) if chunk.is_empty() => None,
            Some(chunk) => Some(Ok(Frame::data(chunk))),
            None => Some(Err(io::Error::other("the upload was aborted"))),
        })
    });
    StreamBody::new(frames).boxed_unsync()
}

fn interrupted(cause: impl ToString) -> RequestError {
    RequestError::Interrupted(cause.to_string())
}

/// Runs the steps of one request within its time limit.
struct Timer {
    runtime: &'static Runtime,
    started: Instant,
    limit: TimeLimit,
}

impl Timer {
    fn start(limit: TimeLimit) -> Result<Self, RequestError> {
        let unsent = |error| RequestError::Connect(format!("failed to start a runtime: {error}"));
        Ok(Self {
            runtime: RUNTIME.as_ref().map_err(unsent)?,
            started: Instant::now(),
            limit,
        })
    }

    fn wait<T>(&self, step: impl Future<Output = T>) -> io::Result<T> {
        let (since, limit) = match self.limit {
            TimeLimit::None => return Ok(self.runtime.block_on(step)),
            TimeLimit::Total(limit) => (self.started, limit),
            TimeLimit::Silence(limit) => (Instant::now(), limit),
        };
        let limited = async { timeout_at(since + limit, step).await };
        self.runtime
            .block_on(limited)
            .map_err(|_| io::Error::new(ErrorKind::TimedOut, format!("timed out after {limit:?}")))
    }
}

/// The body of a response. Reading fails if the transfer is interrupted.
pub(crate) struct Body {
    frames: Incoming,
    unread: Bytes,
    timer: Timer,
    /// Aborting an unfinished upload closes its connection, so it must wait for the response.
    _upload: Option<mpsc::Sender<Bytes>>,
}

impl Body {
    fn new(frames: Incoming, timer: Timer) -> Self {
        Self {
            frames,
            unread: Bytes::new(),
            timer,
            _upload: None,
        }
    }
}

impl Read for Body {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while self.unread.is_empty() {
            let Some(frame) = self.timer.wait(self.frames.frame())? else {
                return Ok(0);
            };
            let frame = frame.map_err(|error| io::Error::other(with_causes(&error)))?;
            // Trailers have no data.
            self.unread = frame.into_data().unwrap_or_default();
        }
        let part = self.unread.split_to(into.len().min(self.unread.len()));
        into[..part.len()].copy_from_slice(&part);
        Ok(part.len())
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods, reason = "the client uses real sockets")]
mod tests {
    use super::*;
    use std::io::{BufRead, BufReader, Write};
    use std::net::{TcpListener, TcpStream};
    use std::thread::JoinHandle;

    /// Returns the URL of a server that reads the head of one request, and then calls `respond`.
    fn serve<T: Send + 'static>(
        respond: impl FnOnce(BufReader<TcpStream>) -> T + Send + 'static,
    ) -> (String, JoinHandle<T>) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}/", listener.local_addr().unwrap());
        let server = std::thread::spawn(move || {
            let mut stream = BufReader::new(listener.accept().unwrap().0);
            let mut lines = stream.by_ref().lines();
            lines.find(|line| line.as_ref().unwrap().is_empty());
            respond(stream)
        });
        (url, server)
    }

    fn get(url: &str, limit: TimeLimit) -> Result<Response<Body>, RequestError> {
        Connections::new(None).send(Request::get(url).body(String::new()).unwrap(), limit)
    }

    fn upload(url: &str, reader: &mut dyn Read) -> Result<Response<Body>, RequestError> {
        Connections::new(None).upload(Request::post(url).body(reader).unwrap())
    }

    #[test]
    fn a_truncated_response_is_an_error() {
        for rest in [
            "content-length: 9\r\n\r\npart",
            "transfer-encoding: chunked\r\n\r\n4\r\npart\r\n",
        ] {
            let (url, server) = serve(move |mut stream| {
                write!(stream.get_mut(), "HTTP/1.1 200 OK\r\n{rest}").unwrap();
            });
            let body = get(&url, TimeLimit::None).unwrap().into_body();
            io::read_to_string(body).unwrap_err();
            server.join().unwrap();
        }
    }

    #[test]
    fn a_silent_server_exceeds_either_limit() {
        let limit = Duration::from_millis(50);
        for limit in [TimeLimit::Total(limit), TimeLimit::Silence(limit)] {
            // The system accepts the connection, but nothing reads from it.
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            let url = format!("http://{}/", listener.local_addr().unwrap());
            let error = get(&url, limit).err().unwrap();
            assert!(matches!(error, RequestError::Interrupted(_)), "{error:?}");
            assert_eq!(error.to_string(), "timed out after 50ms");
        }
    }

    #[test]
    fn an_upload_whose_reader_fails_is_left_incomplete() {
        struct Broken;
        impl Read for Broken {
            fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
                Err(io::Error::other("bad sector"))
            }
        }
        let (url, server) = serve(|stream| io::read_to_string(stream).unwrap());
        let part = io::repeat(b'x').take(8 * CHUNK_BYTES as u64);
        let error = upload(&url, &mut part.chain(Broken)).err().unwrap();
        assert_eq!(error.to_string(), "bad sector");
        assert!(!server.join().unwrap().ends_with("\r\n0\r\n\r\n"));
    }

    #[test]
    fn an_upload_does_not_wait_for_a_full_chunk() {
        let (mut pipe, mut producer) = io::pipe().unwrap();
        producer.write_all(b"first\n").unwrap();
        let (url, server) = serve(move |mut stream| {
            let limit = Some(Duration::from_secs(30));
            stream.get_ref().set_read_timeout(limit).unwrap();
            let mut lines = stream.by_ref().lines().map(Result::unwrap);
            assert!(lines.any(|line| line == "first"));
            drop(producer);
            assert!(lines.any(|line| line == "0"));
            lines.next();
            write!(stream.get_mut(), "HTTP/1.1 204 No Content\r\n\r\n").unwrap();
        });
        assert_eq!(upload(&url, &mut pipe).unwrap().status(), 204);
        server.join().unwrap();
    }

    #[test]
    fn a_response_ends_an_upload() {
        let (url, server) = serve(|mut stream| {
            let response = "HTTP/1.1 401 Unauthorized\r\ncontent-length: 2\r\n\r\nno";
            stream.get_mut().write_all(response.as_bytes()).unwrap();
            io::copy(&mut stream, &mut io::sink()).unwrap();
        });
        let response = upload(&url, &mut io::repeat(0)).unwrap();
        assert_eq!(response.status(), 401);
        assert_eq!(io::read_to_string(response.into_body()).unwrap(), "no");
        server.join().unwrap();
    }
}
