//! The request that tells a monitoring service that replication is healthy.

use crate::environment::Variables;
use crate::error::BackupError;
use crate::https::Https;
use crate::secret::Secret;
use base64::prelude::{BASE64_STANDARD, Engine};
use hyper::Request;
use hyper::header::{AUTHORIZATION, LOCATION, USER_AGENT};
use object_store::client::{HttpClient, HttpRequestBody};
use percent_encoding::percent_decode_str;
use std::error::Error;
use std::time::Duration;
use url::{Position, Url};

/// Timeout for a heartbeat, including its redirects.
const TIMEOUT: Duration = Duration::from_secs(30);

const REDIRECTS_MAX: usize = 10;

type Failure = Box<dyn Error + Send + Sync>;

/// A URL that is requested periodically.
#[derive(Clone, Debug)]
pub struct Heartbeat {
    /// Interval between two requests.
    pub interval: Duration,
    /// The path of a heartbeat URL is usually a token, so messages show only the server.
    url: Secret,
    server: String,
}

impl Heartbeat {
    /// Returns `None` unless `url` is an HTTP or HTTPS URL.
    pub(crate) fn parse(url: &str, interval: Duration) -> Option<Self> {
        let parsed = Url::parse(url).ok()?;
        matches!(parsed.scheme(), "http" | "https").then(|| Self {
            interval,
            url: Secret::new(url.to_owned()),
            server: parsed.origin().ascii_serialization(),
        })
    }

    /// Sends one GET request. `variables` looks up the proxy settings.
    ///
    /// # Errors
    ///
    /// Fails if the server is unreachable or its response has an error status.
    pub async fn send(&self, variables: Variables<'_>) -> Result<(), BackupError> {
        let client = Https::new(variables).client();
        let sent = tokio::time::timeout(TIMEOUT, get(&client, self.url.reveal())).await;
        sent.unwrap_or_else(|_| Err("the request timed out".into()))
            .map_err(|source| BackupError::Store {
                place: self.server.clone(),
                source,
            })
    }
}

async fn get(client: &HttpClient, url: &str) -> Result<(), Failure> {
    let mut url = Url::parse(url)?;
    for _ in 0..=REDIRECTS_MAX {
        let target = &url[Position::BeforeHost..Position::AfterQuery];
        let mut request =
            Request::get(format!("{}://{target}", url.scheme())).header(USER_AGENT, "sqlrep");
        if !url.username().is_empty() {
            let login = format!("{}:{}", url.username(), url.password().unwrap_or_default());
            let login = BASE64_STANDARD.encode(Vec::from_iter(percent_decode_str(&login)));
            request = request.header(AUTHORIZATION, format!("Basic {login}"));
        }
        let response = client
            .execute(request.body(HttpRequestBody::empty())?)
            .await?;
        let status = response.status();
        match response.headers().get(LOCATION) {
            _ if status.is_success() => return Ok(()),
            Some(next) if status.is_redirection() => url = url.join(next.to_str()?)?,
            _ => return Err(format!("the server responded with status {status}").into()),
        }
    }
    Err("too many redirects".into())
}
