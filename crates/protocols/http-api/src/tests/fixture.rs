//! Serves the HTTP API over the service mock.

use crate::response::Response;
use crate::router::Router;
use crate::{AccessOptions, Api, Options};
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::{HeaderMap, Request as HttpRequest};
use sqlrep_service::mock::{Call, Mock};
use std::sync::Arc;
use std::time::Duration;

pub(super) fn build_api(mock: Mock, options: Options) -> (Arc<Mock>, Api) {
    let mock = Arc::new(mock);
    let api = Api {
        database: mock.clone(),
        admin: mock.clone(),
        options,
    };
    (mock, api)
}

/// Shorthand for [`TestApi::new`] in a method chain.
pub(super) trait Serve {
    fn serve(self) -> TestApi;
}

impl Serve for Mock {
    fn serve(self) -> TestApi {
        TestApi::new(self)
    }
}

/// The HTTP API over a mock, called without a socket.
pub(super) struct TestApi {
    pub(super) mock: Arc<Mock>,
    pub(super) router: Router,
}

pub(super) struct TestResponse {
    pub(super) status: u16,
    pub(super) headers: HeaderMap,
    pub(super) body: String,
}

impl TestResponse {
    pub(super) fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).map(|value| value.to_str().unwrap())
    }
}

impl TestApi {
    pub(super) fn new(mock: Mock) -> Self {
        Self::with_options(mock, Options::default())
    }

    pub(super) fn with_options(mock: Mock, options: Options) -> Self {
        Self::with_access(mock, options, &AccessOptions::default())
    }

    pub(super) fn with_access(mock: Mock, options: Options, access: &AccessOptions) -> Self {
        let (mock, api) = build_api(mock, options);
        let router = Router::new(api, "127.0.0.1:4001".parse().unwrap(), access);
        Self { mock, router }
    }

    pub(super) async fn send(
        &self,
        method: &str,
        target: &str,
        kind: &str,
        body: &str,
    ) -> TestResponse {
        let headers = [("content-type", kind)];
        self.send_with(method, target, &headers, body).await
    }

    pub(super) async fn send_with(
        &self,
        method: &str,
        target: &str,
        headers: &[(&str, &str)],
        body: &str,
    ) -> TestResponse {
        let response = self.respond(method, target, headers, body).await;
        let (head, body) = response.into_parts();
        let body = body.collect().await.unwrap().to_bytes().to_vec();
        TestResponse {
            status: head.status.as_u16(),
            headers: head.headers,
            body: String::from_utf8(body).unwrap(),
        }
    }

    /// Returns the response without reading its body.
    pub(super) async fn respond(
        &self,
        method: &str,
        target: &str,
        headers: &[(&str, &str)],
        body: &str,
    ) -> Response {
        let mut builder = HttpRequest::builder().method(method).uri(target);
        for (name, value) in headers {
            builder = builder.header(*name, value.as_bytes());
        }
        let body = Full::new(Bytes::from(body.to_owned()));
        let request = builder.body(body).unwrap();
        let permit = self
            .router
            .limiter
            .admit(std::net::Ipv4Addr::LOCALHOST.into());
        self.router.handle(request, &permit.unwrap()).await
    }

    pub(super) async fn close(&self, wait_max: Duration) {
        self.router.queue.close(wait_max).await;
    }

    pub(super) async fn get(&self, target: &str) -> TestResponse {
        self.send("GET", target, "", "").await
    }

    pub(super) async fn post(&self, target: &str, body: &str) -> TestResponse {
        self.send("POST", target, "application/json", body).await
    }

    pub(super) fn calls(&self) -> Vec<Call> {
        self.mock.calls()
    }
}
