//! Makes the downloads of [`object_store`] outlast a store's bad moments. A restore would otherwise
//! lose all its work to them.
//!
//! Uploads keep the short retries of the client, because their callers must check their lease
//! between attempts.

use super::outage::Outage;
use crate::https::read_small_body;
use async_trait::async_trait;
use hyper::header::{CONTENT_LENGTH, CONTENT_RANGE, RANGE};
use hyper::{Method, StatusCode};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use std::sync::atomic::{AtomicBool, Ordering};

/// Maximum size of a response that is received as part of its attempt. It exceeds the ranges that a
/// restore requests. A whole file continues with [`resume`](super::resume) instead.
const BUFFERED_BYTES_MAX: u64 = 4 << 20;

/// Makes [`object_store`] use an existing client.
#[derive(Debug)]
pub(crate) struct SharedClient(pub(crate) HttpClient);

impl HttpConnector for SharedClient {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(Downloads {
            client: self.0.clone(),
            has_responded: AtomicBool::new(false),
        }))
    }
}

#[derive(Debug)]
struct Downloads {
    client: HttpClient,
    /// Until the store has responded, a failure suggests a wrong address, and is reported soon.
    has_responded: AtomicBool,
}

impl Downloads {
    /// Makes one attempt. A temporary status becomes an error.
    async fn attempt(&self, request: &HttpRequest) -> Result<HttpResponse, HttpError> {
        let (mut head, body) = self.client.execute(request.clone()).await?.into_parts();
        self.has_responded.store(true, Ordering::Relaxed);
        if matches!(head.status.as_u16(), 408 | 429 | 500 | 502..) {
            let why = format!("{}: {}", head.status, read_small_body(body).await?);
            return Err(HttpError::new_boxed(HttpErrorKind::Request, why.into()));
        }
        // `rclone serve s3` sends a range with the status 200. The client verifies the header.
        let is_range =
            request.headers().contains_key(RANGE) && head.headers.contains_key(CONTENT_RANGE);
        if is_range && head.status == StatusCode::OK {
            head.status = StatusCode::PARTIAL_CONTENT;
        }
        let bytes = head.headers.get(CONTENT_LENGTH);
        let bytes = bytes.and_then(|bytes| bytes.to_str().ok()?.parse::<u64>().ok());
        let body = match bytes.is_some_and(|bytes| bytes <= BUFFERED_BYTES_MAX) {
            true => body.bytes().await?.into(),
            false => body,
        };
        Ok(HttpResponse::from_parts(head, body))
    }
}

#[async_trait]
impl HttpService for Downloads {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        if !matches!(*request.method(), Method::GET | Method::HEAD) {
            return self.client.execute(request).await;
        }
        let mut outage = Outage::new();
        loop {
            let error = match self.attempt(&request).await {
                Ok(response) => return Ok(response),
                Err(error) => error,
            };
            let is_permanent =
                matches!(error.kind(), HttpErrorKind::Unknown | HttpErrorKind::Decode);
            if is_permanent || !self.has_responded.load(Ordering::Relaxed) {
                return Err(error);
            }
            if !outage.wait().await {
                // The client doesn't retry this kind.
                return Err(HttpError::new(HttpErrorKind::Unknown, error));
            }
        }
    }
}
