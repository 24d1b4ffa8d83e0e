//! Requests to token and metadata services, and the fields of their JSON responses.

use super::time_until;
use crate::https::read_small_body;
use crate::secret::Secret;
use hyper::header::CONTENT_TYPE;
use hyper::http::request::Builder;
use hyper::{Method, Request, StatusCode};
use jiff::Timestamp;
use object_store::aws::AwsAuthorizer;
use object_store::client::{HttpClient, HttpRequest};
use serde_json::Value;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use url::form_urlencoded::Serializer;

/// Timeout for one attempt, unless the request sets another.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);

/// Delays before the second and third attempt.
const RETRY_DELAYS: [Duration; 2] = [Duration::from_millis(100), Duration::from_millis(500)];

/// Maximum number of characters of a response that an error quotes.
const QUOTED_CHARS_MAX: usize = 400;

/// A request for credentials.
pub(super) struct TokenRequest<'a> {
    url: String,
    builder: Builder,
    body: String,
    secrets: Vec<Secret>,
    authorizer: Option<AwsAuthorizer<'a>>,
    timeout: Duration,
}

impl<'a> TokenRequest<'a> {
    pub(super) fn new(method: Method, url: &str) -> Self {
        Self {
            url: url.split('?').next().unwrap_or_default().to_owned(),
            builder: Request::builder().method(method).uri(url),
            body: String::new(),
            secrets: Vec::new(),
            authorizer: None,
            timeout: DEFAULT_TIMEOUT,
        }
    }

    /// Creates a POST request with a form as its body.
    pub(super) fn form(url: &str, fields: &[(&str, &str)]) -> Self {
        let body = encode_form(fields);
        Self::new(Method::POST, url).body("application/x-www-form-urlencoded", body)
    }

    pub(super) fn body(self, content_type: &str, body: String) -> Self {
        Self { body, ..self }.header(CONTENT_TYPE.as_str(), content_type)
    }

    pub(super) fn header(mut self, name: &str, value: &str) -> Self {
        self.builder = self.builder.header(name, value);
        self
    }

    /// Keeps `secret` out of errors, even if the server quotes it.
    pub(super) fn hide(mut self, secret: &str) -> Self {
        self.secrets.push(Secret::new(secret.to_owned()));
        self
    }

    pub(super) fn sign(mut self, authorizer: AwsAuthorizer<'a>) -> Self {
        self.authorizer = Some(authorizer);
        self
    }

    pub(super) fn timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Sends the request, and returns the body of a successful response.
    pub(super) async fn send(self, client: &HttpClient) -> Result<String, String> {
        let (url, secrets) = (self.url, self.secrets);
        let failed = |cause: &str| {
            let cause = Secret::scrub(&secrets, cause.into()).to_string();
            let cause = cause.split_whitespace().collect::<Vec<_>>().join(" ");
            format!("{url}: {cause:.QUOTED_CHARS_MAX$}")
        };
        let builder = self.builder.header("content-length", self.body.len());
        let request = builder.body(self.body.into());
        let mut request = request.map_err(|error| failed(&error.to_string()))?;
        if let Some(authorizer) = self.authorizer {
            let signed = authorizer.try_authorize(&mut request, None);
            signed.map_err(|error| failed(&error.to_string()))?;
        }
        let mut delays = RETRY_DELAYS.into_iter();
        loop {
            // A timeout isn't retried: outside a cloud, nothing responds at a metadata address.
            let response = timeout(self.timeout, exchange(client, request.clone())).await;
            let (cause, is_temporary) = match response.map_err(|_| failed("no response"))? {
                Ok((status, body)) if status.is_success() => return Ok(body),
                Ok((status, body)) => (
                    format!("{status}: {body}"),
                    status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS,
                ),
                Err(cause) => (cause, true),
            };
            match delays.next() {
                Some(delay) if is_temporary => sleep(delay).await,
                _ => return Err(failed(&cause)),
            }
        }
    }
}

async fn exchange(
    client: &HttpClient,
    request: HttpRequest,
) -> Result<(StatusCode, String), String> {
    let response = client.execute(request).await;
    let (parts, body) = response.map_err(|error| error.to_string())?.into_parts();
    let body = read_small_body(body).await;
    Ok((parts.status, body.map_err(|error| error.to_string())?))
}

pub(super) fn encode_form(fields: &[(&str, &str)]) -> String {
    Serializer::new(String::new()).extend_pairs(fields).finish()
}

/// A JSON document that contains secrets. Errors never quote it.
pub(super) struct Document(pub(super) Value);

impl Document {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let value = serde_json::from_str(text);
        value
            .map(Self)
            .map_err(|error| format!("invalid JSON: {error}"))
    }

    pub(super) fn optional(&self, name: &str) -> Option<&str> {
        self.0[name].as_str().filter(|text| !text.is_empty())
    }

    pub(super) fn required(&self, name: &str) -> Result<&str, String> {
        let text = self.optional(name);
        text.ok_or_else(|| format!("the JSON field {name} is missing"))
    }

    /// Returns a field that is sent in a header.
    pub(super) fn token(&self, name: &str) -> Result<String, String> {
        header_text(name, self.required(name)?)
    }

    /// Returns the access token and the lifetime from an OAuth response. Azure's services give
    /// numbers as strings, and some of them give only the time of expiry.
    pub(super) fn access_token(&self) -> Result<(String, Duration), String> {
        let number = |name: &str| {
            self.0[name]
                .as_u64()
                .or_else(|| self.optional(name)?.parse().ok())
        };
        let until_expiry = || {
            let seconds = i64::try_from(number("expires_on")?).ok()?;
            Timestamp::from_second(seconds).ok().map(time_until)
        };
        let token = self.token("access_token")?;
        let lifetime = until_expiry().or(number("expires_in").map(Duration::from_secs));
        Ok((
            token,
            lifetime.ok_or("the JSON field expires_in is missing")?,
        ))
    }
}

/// Returns the time until an expiry in RFC 3339 format.
pub(super) fn lifetime_until(expiry: &str) -> Result<Duration, String> {
    let time = expiry.trim().parse().map(time_until);
    time.map_err(|error| format!("invalid expiry time: {error}"))
}

/// Trims a credential, and checks that it is valid in a header. `object_store` panics otherwise.
pub(super) fn header_text(name: &str, text: &str) -> Result<String, String> {
    let text = text.trim();
    if text.contains(char::is_control) {
        return Err(format!("invalid {name}: it contains a control character"));
    }
    Ok(text.to_owned())
}
