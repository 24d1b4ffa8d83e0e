//! Posts one body at a time, follows redirects, and keeps the connection open in between.

use crate::body::{Body, Upload};
use crate::endpoint::HttpEndpoint;
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HOST, LOCATION, USER_AGENT};
use hyper::{Request, Response};
use sqlrep_access::http::{self, Dialer, RequestError};
use std::time::Duration;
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
    dialer: Dialer,
    timeout: Duration,
    idle: Option<Connection>,
}

struct Connection {
    origin: Origin,
    /// Dropping the client closes the connection.
    client: http::Client<Upload>,
}

impl Client {
    pub(crate) fn new(endpoint: HttpEndpoint, dialer: Dialer, timeout: Duration) -> Self {
        Self {
            endpoint,
            dialer,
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
        let idle = self.idle.take().filter(|idle| idle.origin == url.origin());
        let connection = idle.unwrap_or_else(|| {
            let mut dialer = self.dialer.clone();
            // The attempt as a whole has a timeout.
            (dialer.link_local, dialer.timeout) = (self.endpoint.link_local(url), Duration::MAX);
            Connection {
                origin: url.origin(),
                client: http::Client::scoped(dialer),
            }
        });
        let request = self.request(url, body)?;
        match connection.client.send(request).await {
            Ok(response) => Ok((response, connection)),
            Err(RequestError::Interrupted(cause)) => Err(format!("the request failed: {cause}")),
            Err(error) => Err(format!("failed to connect to {}: {error}", authority(url))),
        }
    }

    fn request(&self, url: &Url, body: &Body) -> Result<Request<Upload>, String> {
        let target = &url[Position::BeforeHost..Position::AfterQuery];
        let mut request = Request::post(format!("{}://{target}", url.scheme()))
            .header(HOST, authority(url))
            .header(USER_AGENT, concat!("sqlrep/", env!("CARGO_PKG_VERSION")))
            .header(CONTENT_TYPE, "application/json");
        if let Some(authorization) = self.endpoint.authorization(url) {
            request = request.header(AUTHORIZATION, authorization);
        }
        let request = request.body(body.upload());
        request.map_err(|error| format!("the request failed: {error}"))
    }

    /// Discards the response's body, and keeps the connection for the next request if possible.
    async fn release(&mut self, response: Response<Incoming>, connection: Connection) {
        let body = Limited::new(response.into_body(), DISCARD_BYTES_MAX);
        if let Ok(Ok(_)) = timeout(DISCARD_TIMEOUT, body.collect()).await {
            self.idle = Some(connection);
        }
    }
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Webhook;
    use crate::endpoint::Endpoint;
    use serde_json::json;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    #[tokio::test]
    async fn a_proxy_is_used_only_on_request() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let proxy = format!("http://ann:p%40ss@{}", listener.local_addr().unwrap());
        let read = |enabled: bool| {
            let endpoint = "http://u:p@receiver.test/hook";
            let config = json!({"endpoint": endpoint, "proxy_from_environment": enabled});
            Webhook::from_json(&config.to_string()).unwrap()
        };
        read(false).dialer(&|name| panic!("{name} was read"));

        let webhook = read(true);
        let mut dialer = webhook.dialer(&|name| (name == "HTTP_PROXY").then(|| proxy.clone()));
        dialer.before_lookup = |host| assert_eq!(host, "127.0.0.1");
        let Endpoint::Http(endpoint) = webhook.endpoint else {
            unreachable!("the endpoint is a URL");
        };
        let server = tokio::spawn(async move {
            let (mut stream, mut header) = (listener.accept().await.unwrap().0, String::new());
            while !header.ends_with("\r\n\r\n") {
                header.push(stream.read_u8().await.unwrap().into());
            }
            stream
                .write_all(b"HTTP/1.1 204 None\r\n\r\n")
                .await
                .unwrap();
            header
        });
        let mut client = Client::new(endpoint, dialer, Duration::from_secs(60));
        client.post(&Body::new(Vec::new(), 0)).await.unwrap();
        let header = server.await.unwrap();
        for line in [
            "POST http://receiver.test/hook HTTP/1.1",
            "Authorization: Basic dTpw",
            "Proxy-Authorization: Basic YW5uOnBAc3M=",
        ] {
            assert!(header.lines().any(|sent| sent == line), "{header}");
        }
    }
}
