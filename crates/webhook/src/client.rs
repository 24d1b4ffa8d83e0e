//! The HTTP client, which posts one body at a time and keeps its connection open in between.

use crate::body::{Body, Upload};
use crate::endpoint::HttpEndpoint;
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1::{Builder, SendRequest};
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HOST, LOCATION, USER_AGENT};
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use sqlrep_access::Connector;
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;
use url::{Origin, Position, Url};

/// Maximum number of redirects in one attempt.
const REDIRECTS_MAX: usize = 10;

/// Limits on a response's body. The body means nothing, and is read only so that the connection can
/// be reused. If it exceeds a limit, the connection is closed instead.
const DISCARD_BYTES_MAX: usize = 64 << 10;
const DISCARD_TIMEOUT: Duration = Duration::from_millis(100);

pub(crate) struct Client {
    endpoint: HttpEndpoint,
    tls: Arc<Connector>,
    timeout: Duration,
    idle: Option<Connection>,
}

struct Connection {
    origin: Origin,
    sender: SendRequest<Upload>,
    /// The task that does the I/O. Dropping it closes the connection.
    _task: JoinSet<hyper::Result<()>>,
}

impl Client {
    pub(crate) fn new(endpoint: HttpEndpoint, tls: Arc<Connector>, timeout: Duration) -> Self {
        Self {
            endpoint,
            tls,
            timeout,
            idle: None,
        }
    }

    /// Makes one attempt to deliver `body`. The error describes the failure for the operator.
    pub(crate) async fn post(&mut self, body: &Body) -> Result<(), String> {
        let limit = self.timeout;
        // The time that this node needs for a large body doesn't count against the endpoint.
        let extended = limit.saturating_add(body.render_time());
        let responded = timeout(extended, self.follow_redirects(body)).await;
        let (response, connection) =
            responded.map_err(|_| format!("the endpoint did not respond within {limit:?}"))??;
        let status = response.status();
        self.release(response, connection).await;
        match status.as_u16() {
            200..=299 => Ok(()),
            301..=303 => Err(format!(
                "the endpoint responded with {status}, which would turn the POST into a GET; \
                 configure the new URL, or redirect with 307 or 308"
            )),
            _ => Err(format!("the endpoint responded with {status}")),
        }
    }

    async fn follow_redirects(
        &mut self,
        body: &Body,
    ) -> Result<(Response<Incoming>, Connection), String> {
        let mut url = self.endpoint.url().clone();
        for _ in 0..=REDIRECTS_MAX {
            let (response, connection) = self.exchange(&url, body).await?;
            if !matches!(response.status().as_u16(), 307 | 308) {
                return Ok((response, connection));
            }
            let location = response.headers().get(LOCATION);
            url = redirect_target(&url, location.and_then(|value| value.to_str().ok()))?;
            self.release(response, connection).await;
        }
        Err(format!(
            "the endpoint redirected more than {REDIRECTS_MAX} times"
        ))
    }

    async fn exchange(
        &mut self,
        url: &Url,
        body: &Body,
    ) -> Result<(Response<Incoming>, Connection), String> {
        let mut request = self.request(url, body)?;
        // The server may have closed the idle connection. That is a failure only if it happens
        // after the request has been written.
        if let Some(mut idle) = self.idle.take().filter(|idle| idle.origin == url.origin())
            && idle.sender.ready().await.is_ok()
        {
            match idle.sender.try_send_request(request).await {
                Ok(response) => return Ok((response, idle)),
                Err(mut error) => {
                    let unsent = error.take_message();
                    request = unsent.ok_or_else(|| describe(&error.into_error()))?;
                }
            }
        }
        let mut connection = self.connect(url).await?;
        let response = connection.sender.send_request(request).await;
        Ok((response.map_err(|error| describe(&error))?, connection))
    }

    fn request(&self, url: &Url, body: &Body) -> Result<Request<Upload>, String> {
        let mut request = Request::post(&url[Position::BeforePath..Position::AfterQuery])
            .header(HOST, authority(url))
            .header(USER_AGENT, concat!("sqlrep/", env!("CARGO_PKG_VERSION")))
            .header(CONTENT_TYPE, "application/json");
        if let Some(authorization) = self.endpoint.authorization(url) {
            request = request.header(AUTHORIZATION, authorization);
        }
        let request = request.body(body.upload());
        request.map_err(|error| describe(&error))
    }

    async fn connect(&self, url: &Url) -> Result<Connection, String> {
        let failed = |error| format!("failed to connect to {}: {error}", authority(url));
        let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
        let port = url.port_or_known_default().unwrap_or_default();
        let stream = TcpStream::connect((host, port)).await.map_err(failed)?;
        stream.set_nodelay(true).map_err(failed)?;
        match url.scheme() {
            "https" => handshake(url, self.tls.connect(host, stream).await.map_err(failed)?).await,
            _ => handshake(url, stream).await,
        }
    }

    /// Discards the response's body, and keeps the connection for the next request if possible.
    async fn release(&mut self, response: Response<Incoming>, connection: Connection) {
        let body = Limited::new(response.into_body(), DISCARD_BYTES_MAX);
        if let Ok(Ok(_)) = timeout(DISCARD_TIMEOUT, body.collect()).await {
            self.idle = Some(connection);
        }
    }
}

async fn handshake<S>(url: &Url, stream: S) -> Result<Connection, String>
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    // Go writes header names in title case, and a simple receiver may depend on that.
    let mut builder = Builder::new();
    let started = builder
        .title_case_headers(true)
        .handshake(TokioIo::new(stream));
    let (sender, driver) = started.await.map_err(|error| describe(&error))?;
    let mut task = JoinSet::new();
    task.spawn(driver);
    Ok(Connection {
        origin: url.origin(),
        sender,
        _task: task,
    })
}

fn authority(url: &Url) -> &str {
    &url[Position::BeforeHost..Position::AfterPort]
}

fn redirect_target(from: &Url, location: Option<&str>) -> Result<Url, &'static str> {
    let target = location.and_then(|location| from.join(location).ok());
    match target {
        Some(target) if target.scheme() == "http" && from.scheme() == "https" => {
            Err("the endpoint redirected from https to http, which would expose the events")
        }
        Some(target) if matches!(target.scheme(), "http" | "https") => Ok(target),
        _ => Err("the endpoint redirected without a valid Location header"),
    }
}

/// Describes an error with its innermost cause, which hyper's own message omits.
fn describe(error: &(dyn Error + 'static)) -> String {
    let causes = std::iter::successors(Some(error), |&error| error.source());
    format!("the request failed: {}", causes.last().unwrap_or(error))
}
