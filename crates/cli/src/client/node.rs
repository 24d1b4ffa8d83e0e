//! A blocking HTTP client for one node at a time.
//!
//! Timeouts and size limits keep a node from hanging a command or exhausting its memory. A redirect
//! is reported as an error and never followed, because it may lead to a host that the user didn't
//! choose. Proxy settings in the environment are ignored, because nodes are expected to be on a
//! nearby network. The client understands the API's JSON, but doesn't interpret SQL.

use crate::client::blocking_http::{Body, Connections, TimeLimit};
use crate::client::rejection;
use hyper::header::{AUTHORIZATION, HeaderValue, USER_AGENT};
use hyper::http::request::Builder;
use hyper::{HeaderMap, Request, Response, StatusCode};
use serde::Deserialize;
use serde_json::Value;
use sqlrep_access::http::RequestError;
use sqlrep_access::{Connector as TlsConnector, Credentials};
use std::fmt;
use std::io::Read;
use std::str::FromStr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

const HTTPS: &str = "https://";

/// Timeout for a request. It is longer than the node's own default timeout of 30 s.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// Timeout for a request whose failure has a fallback.
const QUICK_TIMEOUT: Duration = Duration::from_secs(3);

/// Maximum size of a response that is read into memory.
const RESPONSE_BYTES_MAX: u64 = 256 << 20;

/// Maximum number of characters that are shown from an error response.
const ERROR_CHARS_MAX: usize = 500;

/// A Raft port closes the connection of an HTTP client without a response.
pub(crate) const WRONG_PORT: &str = "this may be a node's Raft port instead of its HTTP port";

/// The URL of a node's HTTP API: `http://host:port` or `https://host:port`, without a path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Target(String);

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl FromStr for Target {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (scheme, bare) = match text.strip_prefix(HTTPS) {
            Some(bare) => (HTTPS, bare),
            None => ("http://", text.strip_prefix("http://").unwrap_or(text)),
        };
        let address: crate::flags::address::Address = bare.trim_end_matches('/').parse()?;
        Ok(Self(format!("{scheme}{address}")))
    }
}

impl Target {
    pub(crate) fn is_encrypted(&self) -> bool {
        self.0.starts_with(HTTPS)
    }
}

/// The reason why a request failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ClientError {
    /// The request or its response was not delivered.
    #[error(
        "failed to reach {target}: {cause}; check --addr{} and that the node is running",
        if cause.contains("CertificateRequired") { ", --client-cert, --client-key" }
        else if target.is_encrypted() { ", --ca-cert" } else { "" }
    )]
    Unreachable { target: Target, cause: String },
    /// The write may or may not have been applied.
    #[error(
        "the outcome of the request is unknown: {0}; check whether it was applied before you \
         retry"
    )]
    Unknown(String),
    /// The node rejected the request.
    #[error("the node rejected the request: {0}")]
    Rejected(String),
    /// The node responded with a redirect.
    #[error("the node redirects to {0}; pass that address as --addr if you trust it")]
    Redirected(String),
    /// The response doesn't conform to the API.
    #[error("invalid response from the node: {0}")]
    Malformed(String),
}

/// The result of one statement.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub(crate) struct Outcome {
    /// The column names, if the statement returns rows.
    pub(crate) columns: Option<Vec<String>>,
    /// The result rows.
    pub(crate) values: Vec<Vec<Value>>,
    pub(crate) rows_affected: Option<u64>,
    /// SQLite's error message, if the statement failed.
    pub(crate) error: Option<String>,
}

#[derive(Deserialize)]
struct ResponseBody {
    #[serde(default)]
    results: Vec<Outcome>,
    error: Option<String>,
}

/// An HTTP response whose body has been read.
pub(crate) struct RawResponse {
    pub(crate) status: StatusCode,
    pub(crate) text: String,
    /// Whether the response has the `x-sqlrep-outcome` header, in which case an error in its body
    /// means that the outcome is unknown.
    pub(crate) unknown: bool,
}

/// The TLS configuration and credentials of a client.
#[derive(Clone, Default)]
pub(crate) struct ClientAuth {
    /// The TLS configuration. `None` for a node that is reached over plain HTTP.
    pub(crate) certificates: Option<Arc<TlsConnector>>,
    pub(crate) credentials: Option<Credentials>,
}

#[derive(Clone)]
pub(crate) struct Client {
    connections: Connections,
    /// The nodes to use, of which there is at least one.
    targets: Arc<[Target]>,
    /// The index of the node that is in use. All copies of a client change their node together.
    current: Arc<AtomicUsize>,
    credentials: Option<Credentials>,
    cancel_key: Option<String>,
    /// The start of every path, which selects a database.
    prefix: String,
    limit: TimeLimit,
}

impl Client {
    pub(crate) fn with_auth(target: Target, auth: ClientAuth) -> Self {
        Self {
            connections: Connections::new(auth.certificates),
            targets: [target].into(),
            current: Arc::default(),
            credentials: auth.credentials,
            cancel_key: None,
            prefix: String::new(),
            limit: TimeLimit::Total(REQUEST_TIMEOUT),
        }
    }

    /// Adds more nodes, and selects the first node that is ready, or else the first that responds.
    /// A request whose node can't be reached is sent to the next node.
    pub(crate) fn with_alternatives(mut self, others: &[Target]) -> Self {
        if others.is_empty() {
            return self;
        }
        self.targets = self.targets.iter().chain(others).cloned().collect();
        let mut responding = None;
        for (index, target) in self.targets.iter().enumerate() {
            let probe = self.streaming(target.clone(), QUICK_TIMEOUT);
            match probe.get("/readyz?timeout=1s") {
                Ok((StatusCode::SERVICE_UNAVAILABLE, _)) => responding = responding.or(Some(index)),
                // A user may lack the permission for this request.
                Ok(_) => {
                    responding = Some(index);
                    break;
                }
                Err(_) => {}
            }
        }
        self.current = Arc::new(responding.unwrap_or(0).into());
        self
    }

    /// Selects a database for all requests.
    pub(crate) fn with_database(mut self, name: &str) -> Self {
        self.prefix = format!("/dbs/{}", path_segment(name));
        self
    }

    /// Returns whether the client selects the database `name`. An empty name means the default one.
    pub(crate) fn selects(&self, name: &str) -> bool {
        match self.prefix.strip_prefix("/dbs/") {
            None | Some(sqlrep_service::catalog::DEFAULT_DATABASE) => name.is_empty(),
            Some(selected) => selected == path_segment(name),
        }
    }

    /// Returns whether the user has named a database, which may be the default one.
    pub(crate) fn has_selection(&self) -> bool {
        !self.prefix.is_empty()
    }

    /// Makes the client's statements cancelable with `key`.
    pub(crate) fn with_cancel_key(mut self, key: String) -> Self {
        self.cancel_key = Some(key);
        self
    }

    /// Returns a client for the same node with a short timeout.
    pub(crate) fn quick(&self) -> Self {
        self.with_limit(TimeLimit::Total(QUICK_TIMEOUT))
    }

    /// Returns a client for the same node without a request timeout, for SQL and file transfers.
    pub(crate) fn unlimited(&self) -> Self {
        self.with_limit(TimeLimit::None)
    }

    /// Returns a client for the same node with the default request timeout.
    pub(crate) fn limited(&self) -> Self {
        self.with_limit(TimeLimit::Total(REQUEST_TIMEOUT))
    }

    /// Returns a client for `target` with the same credentials, whose requests fail only if the
    /// node sends nothing for `silence_max`.
    pub(crate) fn streaming(&self, target: Target, silence_max: Duration) -> Self {
        Self {
            targets: [target].into(),
            current: Arc::default(),
            ..self.with_limit(TimeLimit::Silence(silence_max))
        }
    }

    fn with_limit(&self, limit: TimeLimit) -> Self {
        Self {
            limit,
            ..self.clone()
        }
    }

    pub(crate) fn target(&self) -> &Target {
        &self.targets[self.current.load(Ordering::Relaxed) % self.targets.len()]
    }

    /// Returns all nodes, beginning with the one that is in use.
    pub(crate) fn targets(&self) -> impl Iterator<Item = &Target> {
        let count = self.targets.len();
        let first = self.current.load(Ordering::Relaxed) % count;
        self.targets.iter().cycle().skip(first).take(count)
    }

    fn unreachable(&self, cause: impl ToString) -> ClientError {
        let (target, cause) = (self.target().clone(), explain(cause.to_string()));
        ClientError::Unreachable { target, cause }
    }

    /// Converts the error of a request that may change something.
    fn failed_write(&self, error: RequestError) -> ClientError {
        match error {
            RequestError::Interrupted(cause) => ClientError::Unknown(cause),
            RequestError::Connect(_) | RequestError::Proxy(_) => self.unreachable(error),
        }
    }

    fn prepare<B>(&self, head: Builder, path: &str, body: B) -> Result<Request<B>, ClientError> {
        let mut head = head
            .uri(format!("{}{}{path}", self.target(), self.prefix))
            .header(USER_AGENT, concat!("sqlrep/", env!("CARGO_PKG_VERSION")));
        if let Some(credentials) = &self.credentials {
            let header = HeaderValue::try_from(credentials.header());
            let mut header = header.map_err(|error| self.unreachable(error))?;
            header.set_sensitive(true);
            head = head.header(AUTHORIZATION, header);
        }
        if let Some(key) = &self.cancel_key {
            head = head.header("x-sqlrep-cancel-key", key);
        }
        head.body(body).map_err(|error| self.unreachable(error))
    }

    /// Sends a request to the first node that accepts a connection. `failed` converts the error.
    fn send_to_any(
        &self,
        request: impl Fn() -> Result<Request<String>, ClientError>,
        failed: fn(&Self, RequestError) -> ClientError,
    ) -> Result<Response<Body>, ClientError> {
        let mut untried = self.targets.len();
        loop {
            untried -= 1;
            match self.connections.send(request()?, self.limit) {
                Err(RequestError::Connect(_)) if untried > 0 => {
                    self.current.fetch_add(1, Ordering::Relaxed);
                }
                sent => return sent.map_err(|error| failed(self, error)),
            }
        }
    }

    fn start_get(&self, path: &str) -> Result<Response<Body>, ClientError> {
        let request = || self.prepare(Request::builder(), path, String::new());
        self.send_to_any(request, Self::unreachable)
    }

    /// Runs statements at a read consistency level. Each statement is a SQL string, or an array of
    /// SQL and parameters.
    pub(crate) fn request(
        &self,
        statements: &Value,
        level: &str,
    ) -> Result<Vec<Outcome>, ClientError> {
        let path = format!("/db/request?level={level}");
        let response = self.post(&path, statements)?;
        check_status(response.status, &response.text)?;
        outcomes(&response.text, response.unknown)
    }

    fn post(&self, path: &str, body: &Value) -> Result<RawResponse, ClientError> {
        self.send("POST", path, body)
    }

    pub(crate) fn send(
        &self,
        method: &str,
        path: &str,
        body: &Value,
    ) -> Result<RawResponse, ClientError> {
        let body = match body {
            Value::Null => String::new(),
            body => body.to_string(),
        };
        self.send_text(method, path, None, &body)
    }

    /// Sends a JSON text, with an `Idempotency-Key` header if there is a key.
    pub(crate) fn send_text(
        &self,
        method: &str,
        path: &str,
        key: Option<&str>,
        body: &str,
    ) -> Result<RawResponse, ClientError> {
        let request = || {
            let mut head = Request::builder()
                .method(method)
                .header("content-type", "application/json");
            if let Some(key) = key {
                head = head.header("idempotency-key", key);
            }
            self.prepare(head, path, body.to_owned())
        };
        let response = self.send_to_any(request, Self::failed_write)?;
        let unknown = response.headers().contains_key("x-sqlrep-outcome");
        let (status, text) = read(response).map_err(ClientError::Unknown)?;
        Ok(RawResponse {
            status,
            text,
            unknown,
        })
    }

    /// Starts a download of unlimited size. Returns its headers, and a reader that fails if the
    /// transfer is interrupted.
    pub(crate) fn download(
        &self,
        path: &str,
    ) -> Result<(HeaderMap, impl Read + use<>), ClientError> {
        let response = self.start_get(path)?;
        if !response.status().is_success() {
            let (status, text) = read(response).map_err(ClientError::Malformed)?;
            let rejected = check_status(status, &text).err();
            return Err(rejected.unwrap_or(ClientError::Malformed(text)));
        }
        let (head, body) = response.into_parts();
        Ok((head.headers, body))
    }

    /// Starts a GET request whose response may never end. Returns a reader of the body, or the
    /// status and text with which the node rejected the request.
    pub(crate) fn open_stream(
        &self,
        path: &str,
        query: Vec<(&str, &String)>,
    ) -> Result<Result<impl Read + use<>, (StatusCode, String)>, ClientError> {
        let mut encoded = url::form_urlencoded::Serializer::new(String::new());
        let query = encoded.extend_pairs(query).finish();
        let response = self.start_get(&format!("{path}?{query}"))?;
        Ok(match response.status().is_success() {
            true => Ok(response.into_body()),
            false => Err(read(response).map_err(ClientError::Malformed)?),
        })
    }

    /// Uploads a file of unlimited size for the node to load. Returns whether the file has replaced
    /// the database, which SQL text doesn't, and the node's warnings.
    pub(crate) fn upload(
        &self,
        path: &str,
        file: &mut dyn Read,
    ) -> Result<(bool, Vec<String>), ClientError> {
        let request = self.prepare(Request::builder().method("POST"), path, file)?;
        let sent = self.connections.upload(request);
        let response = sent.map_err(|error| self.failed_write(error))?;
        let unknown = response.headers().get("x-sqlrep-outcome");
        let unknown = unknown.is_some_and(|outcome| outcome == "unknown");
        let (status, text) = read(response).map_err(ClientError::Unknown)?;
        check_status(status, &text)?;
        let outcomes = outcomes(&text, unknown)?;
        let has_replaced = outcomes.is_empty();
        if let Some(error) = outcomes.into_iter().find_map(|outcome| outcome.error) {
            return Err(ClientError::Rejected(error));
        }
        let body: Value = serde_json::from_str(&text).unwrap_or_default();
        let warnings = body["warnings"].as_array().into_iter().flatten();
        let warnings = warnings.filter_map(Value::as_str).map(str::to_owned);
        Ok((has_replaced, warnings.collect()))
    }

    pub(crate) fn json(&self, path: &str) -> Result<Value, ClientError> {
        let (status, text) = self.get(path)?;
        parse_json(status, &text)
    }

    /// Like [`json`](Self::json), but returns null if the node's release lacks the route.
    pub(crate) fn json_if_known(&self, path: &str) -> Result<Value, ClientError> {
        let (status, text) = self.get(path)?;
        if status == StatusCode::NOT_FOUND {
            return Ok(Value::Null);
        }
        parse_json(status, &text)
    }

    /// Sends a request whose response only indicates success or failure.
    pub(crate) fn send_command(
        &self,
        method: &str,
        path: &str,
        body: &Value,
    ) -> Result<(), ClientError> {
        let sent = self.send(method, path, body)?;
        check_status(sent.status, &sent.text)
    }

    /// Posts a change, and returns the resulting state.
    pub(crate) fn change(&self, path: &str, body: &Value) -> Result<Value, ClientError> {
        let response = self.post(path, body)?;
        parse_json(response.status, &response.text)
    }

    fn get(&self, path: &str) -> Result<(StatusCode, String), ClientError> {
        read(self.start_get(path)?).map_err(ClientError::Malformed)
    }
}

pub(crate) fn parse_json(status: StatusCode, text: &str) -> Result<Value, ClientError> {
    check_status(status, text)?;
    serde_json::from_str(text).map_err(|error| ClientError::Malformed(error.to_string()))
}

/// Escapes a name for use in a path.
pub(crate) fn path_segment(name: &str) -> String {
    let escaped: String = url::form_urlencoded::byte_serialize(name.as_bytes()).collect();
    // A plus sign in the name has been escaped, so this one stands for a space.
    escaped.replace('+', "%20")
}

/// Replaces the libraries' names for the usual mistakes.
fn explain(cause: String) -> String {
    if cause.contains("UnknownIssuer") || cause.contains("CaUsedAsEndEntity") {
        "the node's certificate isn't signed by a trusted CA (UnknownIssuer)".to_owned()
    } else if cause.contains("InvalidContentType") {
        "the node doesn't use TLS, so its address begins with http://".to_owned()
    } else if cause.contains("closed before message completed") || cause.contains("reset by peer") {
        format!("{cause}; {WRONG_PORT}")
    } else {
        cause
    }
}

/// Returns the status and the body. For a redirect, returns the target instead of the body.
fn read(response: Response<Body>) -> Result<(StatusCode, String), String> {
    let status = response.status();
    if status.is_redirection() {
        let location = response.headers().get("location");
        let location =
            location.map(|location| String::from_utf8_lossy(location.as_bytes()).into_owned());
        return Ok((status, location.unwrap_or_default()));
    }
    let mut bytes = Vec::new();
    let mut body = response.into_body().take(RESPONSE_BYTES_MAX + 1);
    // A server that rejects a request without reading it may then reset the connection.
    if let Err(error) = body.read_to_end(&mut bytes)
        && !status.is_client_error()
    {
        return Err(error.to_string());
    }
    if body.limit() == 0 {
        let mib = RESPONSE_BYTES_MAX >> 20;
        return Err(format!("the response is larger than {mib} MiB"));
    }
    Ok((status, String::from_utf8_lossy(&bytes).into_owned()))
}

pub(crate) fn check_status(status: StatusCode, text: &str) -> Result<(), ClientError> {
    let shown: String = text.trim().chars().take(ERROR_CHARS_MAX).collect();
    if status.is_success() {
        Ok(())
    } else if status.is_redirection() {
        Err(ClientError::Redirected(shown))
    } else {
        Err(ClientError::Rejected(rejection::explain(status, &shown)))
    }
}

fn outcomes(text: &str, unknown: bool) -> Result<Vec<Outcome>, ClientError> {
    let parsed: ResponseBody =
        serde_json::from_str(text).map_err(|error| ClientError::Malformed(error.to_string()))?;
    match parsed.error {
        None => Ok(parsed.results),
        Some(error) if unknown => Err(ClientError::Unknown(error)),
        Some(error) => Err(ClientError::Rejected(error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn targets_are_urls_without_a_path() {
        let target = |text: &str| text.parse::<Target>().map(|target| target.to_string());
        assert_eq!(target("localhost:4001").unwrap(), "http://localhost:4001");
        assert_eq!(target("http://[::1]:4001/").unwrap(), "http://[::1]:4001");
        assert_eq!(target("https://a:1/").unwrap(), "https://a:1");
        assert!(target("http://a:1/db").unwrap_err().contains("1 to 65535"));
    }

    #[test]
    fn writes_queries_and_errors_are_parsed() {
        let text = r#"{"results":[{"last_insert_id":1,"rows_affected":2},{"columns":["a"],"types":["text"]},
            {"error":"no such table: t"},{}]}"#;
        let all = outcomes(text, false).unwrap();
        assert_eq!(all[0].rows_affected, Some(2));
        assert_eq!(all[1].columns, Some(vec!["a".to_owned()]));
        assert!(all[1].values.is_empty());
        assert_eq!(all[2].error.as_deref(), Some("no such table: t"));
        assert_eq!(all[3], Outcome::default());
    }

    #[test]
    fn an_unknown_outcome_is_reported_as_unknown() {
        let text = r#"{"results":[],"error":"leadership lost"}"#;
        assert!(matches!(outcomes(text, true), Err(ClientError::Unknown(_))));
        assert!(matches!(
            outcomes(text, false),
            Err(ClientError::Rejected(_))
        ));
        assert!(matches!(
            outcomes("<html>", false),
            Err(ClientError::Malformed(_))
        ));
    }

    #[test]
    fn a_redirect_is_reported_and_not_followed() {
        let error =
            check_status(StatusCode::MOVED_PERMANENTLY, "http://b:1/db/request").unwrap_err();
        assert!(error.to_string().contains("http://b:1/db/request"));
        let error =
            check_status(StatusCode::SERVICE_UNAVAILABLE, "leader not found\n").unwrap_err();
        assert_eq!(
            error.to_string(),
            "the node rejected the request: leader not found"
        );
    }

    #[test]
    fn a_rejected_connection_is_not_an_unknown_outcome() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let target: Target = listener.local_addr().unwrap().to_string().parse().unwrap();
        drop(listener);
        let error = Client::with_auth(target, ClientAuth::default())
            .request(&serde_json::json!(["SELECT 1"]), "weak");
        assert!(
            matches!(error, Err(ClientError::Unreachable { .. })),
            "{error:?}"
        );
    }

    #[test]
    #[allow(clippy::disallowed_methods, reason = "the client uses real sockets")]
    fn a_failed_handshake_is_not_an_unknown_outcome() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let target = format!("https://{}", listener.local_addr().unwrap());
        let server = std::thread::spawn(move || drop(listener.accept().unwrap()));
        let trust = sqlrep_access::Trust {
            any: true,
            ..Default::default()
        };
        let auth = ClientAuth {
            certificates: Some(Arc::new(TlsConnector::new(trust, None).unwrap())),
            credentials: None,
        };
        let client = Client::with_auth(target.parse().unwrap(), auth);
        let error = client.request(&serde_json::json!(["SELECT 1"]), "weak");
        let error = error.unwrap_err().to_string();
        assert!(error.starts_with("failed to reach https://"), "{error}");
        assert!(error.contains("--ca-cert"), "{error}");
        server.join().unwrap();
    }

    #[test]
    #[allow(clippy::disallowed_methods, reason = "the client uses real sockets")]
    fn a_rejection_is_reported_even_if_its_body_is_cut_off() {
        use std::io::{BufRead, BufReader, Write};
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let target = listener.local_addr().unwrap().to_string().parse().unwrap();
        let server = std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            let lines = BufReader::new(&stream).lines().map(Result::unwrap);
            let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
            let response = b"HTTP/1.0 400 Bad Request\r\ncontent-length: 99\r\n\r\nuse TLS";
            stream.write_all(response).unwrap();
            head.join("\n")
        });
        let error = Client::with_auth(target, ClientAuth::default()).json("/status");
        let error = error.unwrap_err().to_string();
        assert_eq!(error, "the node rejected the request: use TLS");
        assert!(server.join().unwrap().contains("user-agent: sqlrep/"));
    }

    proptest! {
        #[test]
        fn parsing_a_response_never_panics(text in "\\PC{0,80}", unknown: bool) {
            outcomes(&text, unknown).ok();
        }
    }

    #[test]
    fn a_closed_connection_suggests_the_wrong_port() {
        assert!(
            explain("connection closed before message completed".to_owned()).ends_with(WRONG_PORT)
        );
    }
}
