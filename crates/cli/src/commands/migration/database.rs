//! Sends a migration's requests to one database, and repeats them while the cluster is unavailable.

use crate::client::{Client, ClientError, check_status};
use crate::output::terminal;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use sqlrep_env::{Clock, Lock, Moment, SystemClock};
use std::time::Duration;

/// The time without any success after which requests aren't repeated. It outlasts an election.
const RETRY_MAX: Duration = Duration::from_secs(30);

const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// The database that is being migrated. Results have the format of the HTTP API.
pub(super) trait Database {
    /// Runs a transaction, possibly more than once, and returns the results up to the first error.
    fn write(&self, statements: &[&str]) -> Result<Vec<Value>, String>;

    /// Returns the result of a linearizable query.
    fn read(&self, sql: &str) -> Result<Value, String>;

    fn warn(&self, text: &str);
}

pub(super) fn rows<T: DeserializeOwned>(result: &Value) -> Result<Vec<T>, String> {
    if let Some(error) = result["error"].as_str() {
        return Err(error.to_owned());
    }
    serde_json::from_value::<Option<Vec<T>>>(result["values"].clone())
        .map(Option::unwrap_or_default)
        .map_err(|error| ClientError::Malformed(error.to_string()).to_string())
}

pub(super) fn row<T: DeserializeOwned>(result: &Value) -> Result<T, String> {
    let missing = || ClientError::Malformed("expected a row".to_owned()).to_string();
    rows(result)?.pop().ok_or_else(missing)
}

/// Why an attempt has failed.
enum Failure {
    Final(String),
    Transient(String),
}

pub(super) struct Retries {
    clock: SystemClock,
    /// The first transient failure since any database had a result. All databases share it, so
    /// that they don't each wait for a cluster that is down.
    failing_since: Lock<Option<Moment>>,
}

impl Retries {
    pub(super) fn new() -> Self {
        Self {
            clock: SystemClock::start(),
            failing_since: Lock::default(),
        }
    }

    #[allow(
        clippy::disallowed_methods,
        reason = "the command never runs in a simulation"
    )]
    fn send(&self, client: &Client, path: &str, body: &Value) -> Result<Vec<Value>, String> {
        loop {
            let result = match send(client, path, body) {
                Ok(results) => Ok(results),
                Err(Failure::Final(why)) => Err(why),
                Err(Failure::Transient(why)) => {
                    let now = self.clock.now();
                    if now.since(*self.failing_since.lock().get_or_insert(now)) >= RETRY_MAX {
                        return Err(format!("{why}; it is safe to run this command again"));
                    }
                    std::thread::sleep(RETRY_INTERVAL);
                    continue;
                }
            };
            *self.failing_since.lock() = None;
            return result;
        }
    }
}

pub(super) struct Remote<'a> {
    pub(super) client: &'a Client,
    pub(super) retries: &'a Retries,
    /// The database's name, if the command has several.
    pub(super) name: Option<&'a str>,
}

impl Database for Remote<'_> {
    fn write(&self, statements: &[&str]) -> Result<Vec<Value>, String> {
        let path = "/db/request?transaction&timeout=10m";
        self.retries.send(self.client, path, &json!(statements))
    }

    fn read(&self, sql: &str) -> Result<Value, String> {
        // A scan for violations must reach the node's limit on queries, whose error isn't retried.
        let path = "/db/query?level=linearizable&timeout=2m";
        Ok(self
            .retries
            .send(self.client, path, &json!([sql]))?
            .swap_remove(0))
    }

    fn warn(&self, text: &str) {
        let name = self.name.map(|name| format!("{name}: "));
        terminal::note(&format!("warning: {}{text}\n", name.unwrap_or_default()));
    }
}

/// Returns the result of each statement that has run.
fn send(client: &Client, path: &str, statements: &Value) -> Result<Vec<Value>, Failure> {
    let response = client
        .send("POST", path, statements)
        .map_err(|error| match error {
            ClientError::Unknown(why) => Failure::Transient(why),
            ClientError::Unreachable { .. } => Failure::Transient(error.to_string()),
            _ => Failure::Final(error.to_string()),
        })?;
    check_status(response.status, &response.text).map_err(|error| {
        match response.status.as_u16() {
            429 | 502..=504 => Failure::Transient(error.to_string()),
            _ => Failure::Final(error.to_string()),
        }
    })?;
    let body: Value = serde_json::from_str(&response.text).unwrap_or_default();
    match (body["error"].as_str(), body["results"].as_array()) {
        (Some(unknown), _) => Err(Failure::Transient(unknown.to_owned())),
        (None, Some(results)) if !results.is_empty() => Ok(results.clone()),
        _ => Err(Failure::Final(
            ClientError::Malformed("expected results".to_owned()).to_string(),
        )),
    }
}
