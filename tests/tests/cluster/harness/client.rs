//! A minimal HTTP and JSON client for the tests, written independently of the product's client.

use crate::harness::waiting::{LIMIT, until};
use serde_json::{Value, json};
use std::time::Duration;
use ureq::Agent;
use ureq::http::{self, HeaderMap};

/// Timeout for a request that polls the state of a node.
const POLL_TIMEOUT: Duration = Duration::from_secs(10);

/// The outcome of a write, as the client sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The write was acknowledged.
    Committed,
    /// The write definitely had no effect.
    Rejected(String),
    /// The write may or may not have been committed.
    Unknown(String),
}

impl Outcome {
    fn of(response: Result<(u16, Value), String>) -> Self {
        match response {
            Err(error) if error.contains("refused") => Self::Rejected(error),
            Err(error) => Self::Unknown(error),
            Ok((200, response)) if !response["error"].is_null() => {
                Self::Unknown(response["error"].to_string())
            }
            Ok((200, response)) if !response["results"][0]["error"].is_null() => {
                Self::Rejected(response["results"][0]["error"].to_string())
            }
            Ok((200, _)) => Self::Committed,
            Ok((_, response)) => Self::Rejected(response.to_string()),
        }
    }
}

/// An HTTP response.
#[derive(Debug)]
pub(crate) struct Response {
    pub(crate) status: u16,
    pub(crate) headers: HeaderMap,
    pub(crate) text: String,
}

impl Response {
    /// Parses the body as JSON. A body that isn't JSON is returned as a JSON string.
    pub(crate) fn json(&self) -> Value {
        serde_json::from_str(&self.text).unwrap_or_else(|_| Value::String(self.text.clone()))
    }

    /// Returns the value of a header, or an empty string if the header is absent.
    pub(crate) fn header(&self, name: &str) -> &str {
        let value = self.headers.get(name);
        value.map_or("", |value| value.to_str().unwrap())
    }
}

/// A client of one node.
#[derive(Clone, Debug)]
pub(crate) struct Client {
    /// The node's HTTP address, as `host:port`.
    pub(crate) http: String,
    /// Timeout for each request.
    limit: Duration,
    /// The start of every path, which selects the database.
    prefix: String,
}

impl Client {
    pub(crate) fn new(http: &str) -> Self {
        Self {
            http: http.to_owned(),
            limit: LIMIT,
            prefix: crate::harness::mode::database()
                .map_or_else(String::new, |name| format!("/dbs/{name}")),
        }
    }

    /// Returns a client of the same node with another request timeout.
    pub(crate) fn with_timeout(&self, limit: Duration) -> Self {
        Self {
            limit,
            ..self.clone()
        }
    }

    fn url(&self, path: &str) -> String {
        format!("http://{}{}{path}", self.http, self.prefix)
    }

    pub(crate) fn get(&self, path: &str) -> Option<(u16, String)> {
        let sent = agent(POLL_TIMEOUT).get(self.url(path)).call();
        let response = read_response(sent).ok()?;
        Some((response.status, response.text))
    }

    /// Posts `body` with a JSON content type. The body doesn't have to be valid JSON.
    pub(crate) fn send(&self, path: &str, body: &str) -> Result<Response, String> {
        let request = agent(self.limit).post(self.url(path));
        read_response(
            request
                .header("content-type", "application/json")
                .send(body),
        )
    }

    /// Posts statements to `/db/execute` with an idempotency key.
    pub(crate) fn send_with_key(&self, key: &str, body: &str) -> Result<Response, String> {
        let request = agent(self.limit).post(self.url("/db/execute"));
        let request = request.header("content-type", "application/json");
        read_response(request.header("idempotency-key", key).send(body))
    }

    pub(crate) fn post(&self, path: &str, body: &Value) -> Result<(u16, Value), String> {
        let response = self.send(path, &body.to_string())?;
        Ok((response.status, response.json()))
    }

    /// Sends a request with any method. An empty `body` is omitted, as `GET` requires.
    pub(crate) fn request(&self, method: &str, path: &str, body: &str) -> Result<Response, String> {
        self.request_with(method, path, &[("content-type", "application/json")], body)
    }

    /// Like [`request`](Self::request), but sends only the given headers.
    pub(crate) fn request_with(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &str,
    ) -> Result<Response, String> {
        let request = http::Request::builder();
        let mut request = request.method(method).uri(self.url(path));
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let agent = agent(self.limit);
        read_response(match body {
            "" => agent.run(request.body(()).unwrap()),
            body => agent.run(request.body(body.to_owned()).unwrap()),
        })
    }

    /// Uploads a file.
    pub(crate) fn upload(&self, path: &str, file: &[u8]) -> Result<Response, String> {
        read_response(agent(self.limit).post(self.url(path)).send(file))
    }

    /// Downloads a whole file. Fails unless the status is 200.
    pub(crate) fn download(&self, path: &str) -> Result<Vec<u8>, String> {
        let sent = agent(self.limit).get(self.url(path)).call();
        let mut response = sent.map_err(|error| error.to_string())?;
        let body = response.body_mut().with_config().limit(u64::MAX);
        let file = body.read_to_vec().map_err(|error| error.to_string())?;
        match response.status().as_u16() {
            200 => Ok(file),
            status => Err(format!("{status} {}", String::from_utf8_lossy(&file))),
        }
    }

    /// Starts a download, calls `meanwhile`, and reads the rest. If the download is truncated, the
    /// error is the number of bytes received.
    pub(crate) fn download_around(
        &self,
        path: &str,
        meanwhile: impl FnOnce(),
    ) -> Result<Vec<u8>, usize> {
        let response = agent(self.limit).get(self.url(path)).call().unwrap();
        let mut body = response
            .into_body()
            .into_with_config()
            .limit(u64::MAX)
            .reader();
        let mut received = vec![0; 1 << 16];
        let first = std::io::Read::read(&mut body, &mut received).unwrap();
        received.truncate(first);
        meanwhile();
        match std::io::Read::read_to_end(&mut body, &mut received) {
            Ok(_) => Ok(received),
            Err(_) => Err(received.len()),
        }
    }

    /// Starts a download and then disconnects.
    pub(crate) fn abandon_download(&self, path: &str) {
        let response = agent(self.limit).get(self.url(path)).call().unwrap();
        let mut first = [0; 512];
        std::io::Read::read_exact(&mut response.into_body().into_reader(), &mut first).unwrap();
    }

    pub(crate) fn delete(&self, path: &str, body: &Value) -> Result<Response, String> {
        let request = agent(self.limit).delete(self.url(path)).force_send_body();
        read_response(request.send(body.to_string()))
    }

    /// Returns whether the node is serving and has applied everything that the leader had
    /// committed.
    pub(crate) fn is_ready(&self) -> bool {
        matches!(self.get("/readyz?sync&timeout=2s"), Some((200, _)))
    }

    pub(crate) fn status(&self) -> Value {
        let (code, text) = self.get("/status").expect("failed to get /status");
        assert_eq!(code, 200);
        serde_json::from_str(&text).unwrap()
    }

    /// Returns the value of the metric `sqlrep_NAME`, which must be an integer.
    pub(crate) fn metric(&self, name: &str) -> u64 {
        let (_, text) = self.get("/metrics").unwrap();
        let prefix = format!("sqlrep_{name} ");
        let value = text.lines().find_map(|line| line.strip_prefix(&prefix));
        value.unwrap().parse().unwrap()
    }

    /// Executes one write and classifies the response.
    pub(crate) fn execute(&self, sql: &str) -> Outcome {
        self.write("/db/execute", &json!([sql]))
    }

    pub(crate) fn write(&self, path: &str, body: &Value) -> Outcome {
        Outcome::of(self.post(path, body))
    }

    /// Like [`write`](Self::write) to `/db/execute`, with an idempotency key.
    pub(crate) fn write_with_key(&self, key: &str, body: &Value) -> Outcome {
        let response = self.send_with_key(key, &body.to_string());
        Outcome::of(response.map(|response| (response.status, response.json())))
    }

    /// Executes a write that must succeed. Retries if the write was rejected because of a leader
    /// change, which is safe for any client.
    pub(crate) fn execute_ok(&self, sql: &str) {
        until(&format!("{sql} succeeds on {}", self.http), || {
            match self.execute(sql) {
                Outcome::Committed => Some(()),
                Outcome::Rejected(cause) if cause.contains("leadership changed") => None,
                outcome => panic!("{sql} failed on {}: {outcome:?}", self.http),
            }
        });
    }

    /// Runs a query at the given read level and returns its rows.
    pub(crate) fn rows(&self, sql: &str, level: &str) -> Result<Value, String> {
        let path = format!("/db/query?level={level}");
        let (status, response) = self.post(&path, &json!([sql]))?;
        let result = &response["results"][0];
        if status != 200 || !response["error"].is_null() || !result["error"].is_null() {
            return Err(format!("{status} {response}"));
        }
        Ok(result["values"].clone())
    }
}

fn agent(limit: Duration) -> Agent {
    let config = Agent::config_builder()
        .proxy(None)
        .max_redirects(0)
        .max_redirects_will_error(false)
        .http_status_as_error(false)
        .timeout_global(Some(limit));
    config.build().new_agent()
}

fn read_response(
    sent: Result<http::Response<ureq::Body>, ureq::Error>,
) -> Result<Response, String> {
    let mut response = sent.map_err(|error| error.to_string())?;
    let body = response.body_mut().with_config().limit(u64::MAX);
    let text = body.read_to_string();
    Ok(Response {
        status: response.status().as_u16(),
        headers: response.headers().clone(),
        text: text.map_err(|error| error.to_string())?,
    })
}
