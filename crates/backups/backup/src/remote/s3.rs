//! Completes and signs the requests that `object_store` makes to S3.
//!
//! Signing here, below the client's retries, gives each attempt a current signature, and makes it
//! possible to add checksums and to follow a bucket to its region.

use super::ABANDONED_AFTER;
use super::completion::add_condition;
use crate::credentials::{AmazonHosts, AmazonSource, Clients, Provider, is_region, time_until};
use crate::https::read_small_body;
use crate::secret::Secret;
use async_trait::async_trait;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use http_body_util::BodyExt;
use hyper::header::{HeaderValue, IF_NONE_MATCH};
use hyper::{HeaderMap, Method, Request, StatusCode};
use jiff::Timestamp;
use md5::{Digest, Md5};
use object_store::aws::AwsAuthorizer;
use object_store::client::{
    HttpClient, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody, HttpResponse, HttpService,
};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use ring::digest::{Context, SHA256};
use serde::Deserialize;
use sqlrep_env::Lock;
use std::error::Error;
use std::sync::Arc;

/// The characters that a signed query must encode.
const QUERY: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

const PATH: &AsciiSet = &QUERY.remove(b'/');

/// The endpoints of Tigris, whose responses may be outdated unless a header forbids that.
const TIGRIS: [&str; 2] = ["://fly.storage.tigris.dev", "://t3.storage.dev"];

/// The address of a bucket, and the form of the requests to it.
#[derive(Clone, Debug)]
pub(crate) struct S3Options {
    pub(crate) bucket: String,
    /// The region that is tried first.
    pub(crate) region: String,
    /// Endpoint of an S3-compatible service, or `None` for Amazon S3.
    pub(crate) endpoint: Option<String>,
    pub(crate) hosts: AmazonHosts,
    /// Whether the bucket's name is part of the path instead of the host name.
    pub(crate) is_path_style: bool,
    pub(crate) signs_payload: bool,
    /// Whether uploads have a `Content-MD5` header, which Object Lock requires.
    pub(crate) sends_md5: bool,
    /// The key for server-side encryption (SSE-C), in Base64.
    pub(crate) customer_key: Option<Secret>,
}

impl S3Options {
    /// Returns the URL of the bucket if it is in `region`, without a trailing slash.
    pub(crate) fn url(&self, region: &str) -> String {
        let amazon = || format!("https://{}", self.hosts.s3(region));
        let (server, bucket) = (self.endpoint.clone().unwrap_or_else(amazon), &self.bucket);
        if self.is_path_style {
            return format!("{server}/{bucket}");
        }
        server.replacen("://", &format!("://{bucket}."), 1)
    }
}

/// An HTTP client for one bucket.
#[derive(Clone, Debug)]
pub(crate) struct S3Client(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    options: S3Options,
    http: HttpClient,
    credentials: Provider<AmazonSource>,
    /// The region of the bucket, as far as it is known.
    region: Lock<String>,
}

/// Returns an error that the client doesn't retry.
fn permanent(error: impl Into<Box<dyn Error + Send + Sync>>) -> HttpError {
    HttpError::new_boxed(HttpErrorKind::Unknown, error.into())
}

#[async_trait]
impl HttpService for S3Client {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let digest = self.add_checksums(&mut request).await?;
        let is_completion = add_condition(&mut request);
        let (mut may_move, mut may_refresh) = (true, true);
        loop {
            let region = self.0.region.lock().clone();
            let (response, secrets) = self.send(request.clone(), &region, &digest).await?;
            if response.status().is_success() {
                return Ok(response);
            }
            let (parts, body) = response.into_parts();
            // A server may quote the request that it rejects.
            let body = Secret::scrub(&secrets, read_small_body(body).await?.into()).to_string();
            let actual = bucket_region(&parts.headers, &body).filter(|actual| *actual != region);
            let is_conditional = request.headers().contains_key(IF_NONE_MATCH);
            match (parts.status.as_u16(), actual) {
                (301 | 307 | 400, Some(actual)) if may_move => {
                    may_move = false;
                    let mut known = self.0.region.lock();
                    actual.clone_into(&mut known);
                }
                (400 | 403, _) if may_refresh && body.contains("<Code>ExpiredToken<") => {
                    may_refresh = false;
                    self.0.credentials.invalidate().await;
                }
                // The client would report that the object exists, but the other write may fail.
                (409, _) if is_conditional => {
                    let why = format!("{}: {body}", parts.status);
                    return Err(HttpError::new_boxed(HttpErrorKind::Request, why.into()));
                }
                // A store may have conditions only for uploads in one request, or none.
                (400 | 501, _) if is_conditional && is_completion => {
                    request.headers_mut().remove(IF_NONE_MATCH);
                }
                (501, _) => return Err(permanent(format!("{}: {body}", parts.status))),
                _ => return Ok(HttpResponse::from_parts(parts, body.into())),
            }
        }
    }
}

/// Returns the region of the bucket, if an error response names it.
fn bucket_region<'a>(headers: &'a HeaderMap, body: &'a str) -> Option<&'a str> {
    let in_body = || Some(body.split_once("<Region>")?.1.split_once('<')?.0);
    let header = headers.get("x-amz-bucket-region");
    let region = header
        .and_then(|value| value.to_str().ok())
        .or_else(in_body);
    region.filter(|region| is_region(region))
}

#[derive(Deserialize)]
struct UploadList {
    #[serde(rename = "Upload", default)]
    uploads: Vec<ListedUpload>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ListedUpload {
    key: String,
    upload_id: String,
    initiated: String,
}

impl S3Client {
    pub(crate) fn new(options: S3Options, source: AmazonSource, clients: &Clients) -> Self {
        Self(Arc::new(Shared {
            region: Lock::new(options.region.clone()),
            options,
            http: clients.remote.clone(),
            credentials: Provider::new(source, clients),
        }))
    }

    /// Adds the `Content-MD5` header to an upload, and returns the SHA-256 digest of the body.
    async fn add_checksums(&self, request: &mut HttpRequest) -> Result<Vec<u8>, HttpError> {
        let options = &self.0.options;
        let mut md5 = (options.sends_md5 && request.method() == Method::PUT).then(Md5::new);
        let (mut sha256, mut body) = (Context::new(&SHA256), request.body().clone());
        while let Some(frame) = body.frame().await {
            let bytes = frame?.into_data().unwrap_or_default();
            if let Some(md5) = &mut md5 {
                md5.update(&bytes);
            }
            if options.signs_payload {
                sha256.update(&bytes);
            }
            // Hashing a whole part would keep other tasks waiting.
            tokio::task::yield_now().await;
        }
        if let Some(md5) = md5 {
            let value = HeaderValue::try_from(BASE64_STANDARD.encode(md5.finalize()));
            request
                .headers_mut()
                .insert("content-md5", value.map_err(permanent)?);
        }
        Ok(sha256.finish().as_ref().to_vec())
    }

    /// Signs and sends a request. Also returns the secrets that the request contained.
    async fn send(
        &self,
        mut request: HttpRequest,
        region: &str,
        digest: &[u8],
    ) -> Result<(HttpResponse, Vec<Secret>), HttpError> {
        let options = &self.0.options;
        let url = request.uri().to_string();
        if let Some(rest) = url.strip_prefix(&options.url(&options.region)) {
            // The client encodes a space in a query as `+`, but signs it as `%20`, and some stores
            // verify the query as it was sent. A literal `+` is always percent-encoded.
            let rest = rest.replace('+', "%20");
            let moved = format!("{}{rest}", options.url(region));
            *request.uri_mut() = moved.parse().map_err(permanent)?;
        }
        let endpoint = options.endpoint.as_deref().unwrap_or_default();
        if TIGRIS.iter().any(|host| endpoint.ends_with(host)) {
            let headers = request.headers_mut();
            headers.insert("x-tigris-consistent", HeaderValue::from_static("true"));
        }
        let credential = self.0.credentials.get().await.map_err(permanent)?;
        AwsAuthorizer::new(&credential, "s3", region)
            .with_sign_payload(options.signs_payload)
            .try_authorize(&mut request, Some(digest))
            .map_err(permanent)?;
        let token = credential.token.clone().map(Secret::new);
        let secrets = token.into_iter().chain(options.customer_key.clone());
        Ok((self.0.http.execute(request).await?, secrets.collect()))
    }

    /// Aborts the old multipart uploads whose keys begin with `prefix` and satisfy `is_own`. A
    /// process that was killed leaves such uploads, and S3 charges for their parts indefinitely.
    pub(super) async fn abort_abandoned(
        &self,
        prefix: &str,
        is_own: impl Fn(&str) -> bool,
    ) -> Result<(), HttpError> {
        let query = format!("?uploads=&prefix={}", utf8_percent_encode(prefix, QUERY));
        let listed = self.request(Method::GET, &query).await?;
        let listed: UploadList = quick_xml::de::from_str(&listed).map_err(permanent)?;
        for upload in listed.uploads {
            let initiated = upload.initiated.parse::<Timestamp>().map_err(permanent)?;
            let abandoned_at = initiated.checked_add(ABANDONED_AFTER).map_err(permanent)?;
            if time_until(abandoned_at).is_zero() && is_own(&upload.key) {
                let key = utf8_percent_encode(&upload.key, PATH);
                let id = utf8_percent_encode(&upload.upload_id, QUERY);
                self.request(Method::DELETE, &format!("/{key}?uploadId={id}"))
                    .await?;
                tracing::info!(key = %upload.key, "aborted an abandoned multipart upload");
            }
        }
        Ok(())
    }

    /// Sends a request for the URL that consists of the bucket's and `suffix`.
    async fn request(&self, method: Method, suffix: &str) -> Result<String, HttpError> {
        let options = &self.0.options;
        let url = format!("{}{suffix}", options.url(&options.region));
        let request = Request::builder().method(method).uri(url);
        let request = request.body(HttpRequestBody::empty()).map_err(permanent)?;
        let (parts, body) = self.call(request).await?.into_parts();
        let body = read_small_body(body).await?;
        match parts.status {
            StatusCode::OK | StatusCode::NO_CONTENT => Ok(body),
            status => Err(permanent(format!("{status}: {body}"))),
        }
    }
}

#[cfg(test)]
mod tests;
