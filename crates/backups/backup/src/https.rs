//! Adapts the HTTP client to object stores and token services. A request is cut off only if the
//! transfer stands still, however long the whole transfer takes.

use crate::environment::Variables;
use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use futures_util::TryStreamExt;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use hyper::header::{HeaderValue, USER_AGENT};
use hyper::{Method, Request};
use object_store::client::{
    HttpClient, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody, HttpResponse,
    HttpResponseBody, HttpService,
};
use sqlrep_access::http::{Client, Dialer, LinkLocal, Proxies, RequestError};
use sqlrep_access::{AccessError, Connector};
use sqlrep_env::Lock;
use std::future::Future;
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, Sleep, sleep};

/// The longest timeout between two frames of a request body, and between the last frame and the
/// response headers. It includes the time that the socket's buffer takes to drain.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);

/// That timeout for a request without a body. Each KiB of a body adds a second.
const EMPTY_REQUEST_TIMEOUT: Duration = Duration::from_secs(20);

/// Timeout between two chunks of a response body.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum size of a frame of a request body, which is the unit in which progress is observed.
const FRAME_BYTES: usize = 64 << 10;

/// Maximum size of a response that [`read_small_body`] accepts.
const SMALL_BODY_BYTES_MAX: usize = 4 << 20;

/// Creates HTTP clients that trust the system's root certificates.
#[derive(Clone, Debug)]
pub(crate) struct Https(Dialer);

impl Https {
    /// Uses the proxies that `variables` name, and never connects to a metadata service.
    pub(crate) fn new(variables: Variables<'_>) -> Self {
        Self::with(Proxies::read(variables), LinkLocal::Blocked)
    }

    /// Uses no proxy, and may connect to a metadata service.
    pub(crate) fn for_metadata() -> Self {
        Self::with(Proxies::default(), LinkLocal::Allowed)
    }

    /// Also trusts the certificates in `file`.
    pub(crate) fn trusting(mut self, file: PathBuf) -> Result<Self, AccessError> {
        self.0.tls = Some(Arc::new(Connector::with_more_roots(file)?));
        Ok(self)
    }

    fn with(proxies: Proxies, link_local: LinkLocal) -> Self {
        let mut dialer = Dialer::default();
        (dialer.proxies, dialer.link_local) = (Arc::new(proxies), link_local);
        if cfg!(test) {
            dialer.before_lookup = |host| assert_eq!(host, "127.0.0.1", "not a test's own mock");
        }
        Self(dialer)
    }

    /// Creates a client with a connection pool of its own.
    pub(crate) fn client(&self) -> HttpClient {
        HttpClient::new(Service(Arc::new(Pool {
            dialer: self.0.clone(),
            client: Lock::default(),
        })))
    }
}

#[derive(Debug)]
struct Pool {
    dialer: Dialer,
    client: Lock<Option<Arc<Client<MeteredBody>>>>,
}

impl Pool {
    fn client(&self) -> Arc<Client<MeteredBody>> {
        let mut client = self.client.lock();
        let create = || Arc::new(Client::new(self.dialer.clone()));
        client.get_or_insert_with(create).clone()
    }

    /// Makes later requests use new connections. Whatever has silenced one connection, such as the
    /// failover of a NAT gateway, has probably silenced the idle ones too.
    fn discard(&self) {
        *self.client.lock() = None;
    }
}

#[derive(Debug)]
struct Service(Arc<Pool>);

#[async_trait]
impl HttpService for Service {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let agent = HeaderValue::from_static(concat!("sqlrep/", env!("CARGO_PKG_VERSION")));
        request.headers_mut().entry(USER_AGENT).or_insert(agent);
        let client = self.0.client();
        let response = send_while_moving(request, |request| client.send(request)).await;
        let response = response.inspect_err(|_| self.0.discard())?;
        Ok(response.map_err(to_http_error)?.map(|body| {
            HttpResponseBody::new(TimedBody {
                body,
                pool: self.0.clone(),
                is_waiting: false,
                stall: Box::pin(sleep(STALL_TIMEOUT)),
            })
        }))
    }
}

fn timeout_of(request: &HttpRequest) -> Duration {
    let bytes = request.body().size_hint().lower();
    // This request completes a multipart upload, and a store may first join the parts.
    if request.method() == Method::POST && bytes > 0 {
        return REQUEST_TIMEOUT;
    }
    REQUEST_TIMEOUT.min(EMPTY_REQUEST_TIMEOUT + Duration::from_secs(bytes >> 10))
}

/// Runs `send`, and fails if it neither takes a frame of the body nor completes in time.
async fn send_while_moving<F: Future>(
    request: HttpRequest,
    send: impl FnOnce(Request<MeteredBody>) -> F,
) -> Result<F::Output, HttpError> {
    let (progress, timeout) = (Arc::new(Notify::new()), timeout_of(&request));
    let mut response = pin!(send(request.map(|body| MeteredBody {
        body,
        rest: Bytes::new(),
        progress: progress.clone(),
    })));
    loop {
        tokio::select! {
            response = &mut response => return Ok(response),
            () = progress.notified() => {}
            () = sleep(timeout) => {
                let why = format!("the request made no progress for {timeout:?}");
                return Err(HttpError::new_boxed(HttpErrorKind::Timeout, why.into()));
            }
        }
    }
}

/// A request body that reports each frame that the connection takes.
#[derive(Debug)]
struct MeteredBody {
    body: HttpRequestBody,
    /// The unsent part of the frame that was last taken from `body`.
    rest: Bytes,
    progress: Arc<Notify>,
}

impl Body for MeteredBody {
    type Data = Bytes;
    type Error = HttpError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, HttpError>>> {
        while self.rest.is_empty() {
            let Some(frame) = ready!(Pin::new(&mut self.body).poll_frame(context)) else {
                return Poll::Ready(None);
            };
            self.rest = frame?.into_data().unwrap_or_default();
        }
        self.progress.notify_one();
        let length = self.rest.len().min(FRAME_BYTES);
        Poll::Ready(Some(Ok(Frame::data(self.rest.split_to(length)))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.body.size_hint().lower() + self.rest.len() as u64)
    }
}

/// A response body that fails if the server stops sending.
struct TimedBody {
    body: Incoming,
    pool: Arc<Pool>,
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
        ready!(self.stall.as_mut().poll(context));
        self.pool.discard();
        let elapsed = io::Error::new(ErrorKind::TimedOut, "timed out while reading the response");
        Poll::Ready(Some(Err(HttpError::new(HttpErrorKind::Timeout, elapsed))))
    }
}

fn to_http_error(error: RequestError) -> HttpError {
    let kind = match error {
        RequestError::Proxy(_) => HttpErrorKind::Unknown,
        RequestError::Connect(_) => HttpErrorKind::Connect,
        RequestError::Interrupted(_) => HttpErrorKind::Interrupted,
    };
    HttpError::new(kind, error)
}

/// Reads a response that is expected to be short, such as an error or a token.
pub(crate) async fn read_small_body(body: HttpResponseBody) -> Result<String, HttpError> {
    let (mut chunks, mut bytes) = (body.bytes_stream(), BytesMut::new());
    while let Some(chunk) = chunks.try_next().await? {
        bytes.extend_from_slice(&chunk);
        if bytes.len() > SMALL_BODY_BYTES_MAX {
            let why = "the response is unexpectedly large";
            return Err(HttpError::new_boxed(HttpErrorKind::Decode, why.into()));
        }
    }
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fake_cloud::lookup;
    use http_body_util::BodyExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    #[tokio::test(start_paused = true)]
    async fn only_an_upload_that_stands_still_times_out() {
        let upload = |pause: Duration| {
            let request = Request::new(vec![7; 4 << 20].into());
            send_while_moving(request, move |request| async move {
                let (mut body, mut received) = (request.into_body(), 0);
                while let Some(frame) = body.frame().await {
                    let length = frame.unwrap().into_data().unwrap().len();
                    received += length;
                    assert_eq!(body.size_hint().exact(), Some((4 << 20) - received as u64));
                    sleep(pause * u32::try_from(length >> 10).unwrap()).await;
                }
                received
            })
        };
        // At 1 KiB per second, the upload takes more than an hour.
        assert_eq!(upload(Duration::from_secs(1)).await.unwrap(), 4 << 20);
        let stalled = upload(REQUEST_TIMEOUT).await.unwrap_err();
        assert_eq!(stalled.kind(), HttpErrorKind::Timeout);
    }

    #[tokio::test(start_paused = true)]
    async fn a_small_request_times_out_early_unless_it_completes_an_upload() {
        for (method, bytes, seconds) in [
            ("GET", 0, 20),
            ("POST", 0, 20),
            ("PUT", 10 << 10, 30),
            ("POST", 100, 120),
        ] {
            let request = Request::builder()
                .method(method)
                .body(vec![7; bytes].into());
            let began = Instant::now();
            let sent = send_while_moving(request.unwrap(), |_| std::future::pending::<()>());
            assert!(sent.await.is_err());
            assert_eq!(began.elapsed().as_secs(), seconds, "{method} {bytes}");
        }
    }

    #[tokio::test]
    async fn a_timeout_discards_the_idle_connections() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/", listener.local_addr().unwrap());
        let client = Https::new(&lookup(&[])).client();
        let get = || client.execute(Request::get(&url).body(HttpRequestBody::empty()).unwrap());
        // Each connection gets one response, and then stays silent.
        let serve = async |count| {
            let mut streams = Vec::new();
            for _ in 0..count {
                let mut stream = listener.accept().await.unwrap().0;
                stream.read_u8().await.unwrap();
                streams.push(stream);
            }
            for stream in &mut streams {
                stream
                    .write_all(b"HTTP/1.1 204 No Content\r\n\r\n")
                    .await
                    .unwrap();
            }
            Ok(streams)
        };
        let _silent = tokio::try_join!(serve(3), get(), get(), get()).unwrap();
        tokio::time::pause();
        assert_eq!(get().await.unwrap_err().kind(), HttpErrorKind::Timeout);
        tokio::time::resume();
        assert_eq!(tokio::try_join!(serve(1), get()).unwrap().1.status(), 204);
    }

    /// Requests `url` through a proxy that responds with `status`. Returns the header that the
    /// proxy received, and the result.
    async fn through_proxy(url: &str, status: &str) -> (String, Result<HttpResponse, HttpError>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let proxy = format!("http://ann:p%40ss@{}", listener.local_addr().unwrap());
        let variables = [("HTTPS_PROXY", &*proxy), ("http_proxy", &*proxy)];
        let client = Https::new(&lookup(&variables)).client();
        let serve = async {
            let (mut stream, mut header) = (listener.accept().await.unwrap().0, String::new());
            while !header.ends_with("\r\n\r\n") {
                header.push(stream.read_u8().await.unwrap().into());
            }
            let response = format!("HTTP/1.1 {status}\r\n\r\n");
            stream.write_all(response.as_bytes()).await.unwrap();
            if status == "200 OK" {
                // The tunnel is open, and carries a TLS handshake.
                assert_eq!(stream.read_u8().await.unwrap(), 0x16);
            }
            header.to_lowercase()
        };
        let request = Request::get(url).body(HttpRequestBody::empty()).unwrap();
        tokio::join!(serve, client.execute(request))
    }

    #[tokio::test]
    async fn requests_go_through_the_proxy_with_its_credentials() {
        let authorization = "proxy-authorization: basic yw5uonbac3m=";
        let (header, result) = through_proxy("http://store.test/a", "204 No Content").await;
        assert!(header.starts_with("get http://store.test/a "), "{header}");
        assert!(header.contains(authorization), "{header}");
        assert!(header.contains("user-agent: sqlrep/"), "{header}");
        assert_eq!(result.unwrap().status(), 204);

        let (header, _) = through_proxy("https://store.test/a", "200 OK").await;
        assert!(header.starts_with("connect store.test:443 "), "{header}");
        assert!(header.contains(authorization), "{header}");

        let (_, result) = through_proxy("https://store.test/a", "407 Denied").await;
        let error = result.unwrap_err().to_string();
        assert!(error.contains("proxy http://127.0.0.1"), "{error}");
        assert!(!error.contains("ann"), "{error}");
    }
}
