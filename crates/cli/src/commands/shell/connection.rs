//! The shell's SQL connection, which is a Hrana stream over HTTP.
//!
//! The node emulates the SQLite connection, and a baton carries its state from one request to the
//! next. A request that is sent again with the same baton writes nothing twice. The shell uses that
//! to recover a lost response, and to wait for a write that outlasts the node's timeout.
//!
//! Invariant: a baton is used for only one request. The node would treat a second request as a
//! retry of the first.
//!
//! Invariant: once an attempt has an unknown outcome, the rejection of a later attempt is never
//! reported as the outcome of the statement.

use super::error::{BatchError, ShellError};
use super::format::Rows;
use super::hrana::{self, Failure, FailureKind, Reply};
use super::import::Database;
use super::level::Level;
use super::link::Link;
use super::stateless;
use crate::client::{Client, ClientError, Outcome, RawResponse, WRONG_PORT, check_status};
use crate::output::terminal;
use hyper::StatusCode;
use sqlrep_env::{Env, Moment};
use sqlrep_lexer::{StatementKind, classify};
use std::time::Duration;

/// Idle timeout of a transaction, long enough for a person to type the next statement.
const IDLE_MS: u64 = 60_000;

/// Maximum total duration of a transaction, which is the most that a node allows.
const TOTAL_MS: u64 = 3_600_000;

/// The time for which a node waits for a write before it responds that the outcome is unknown.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(30);

/// The time for which the shell retries after the last response that showed its write to be still
/// running. It is long enough for an election or a restart.
const RETRY_TIMEOUT: Duration = Duration::from_secs(15);

const RETRY_INTERVAL: Duration = Duration::from_millis(250);

impl Link for Client {
    fn post(&self, path: &str, key: Option<&str>, body: &str) -> Result<RawResponse, ClientError> {
        self.send_text("POST", path, key, body)
    }

    fn request(&self, body: &serde_json::Value, level: Level) -> Result<Vec<Outcome>, ClientError> {
        Self::request(self, body, level.name())
    }

    #[allow(
        clippy::disallowed_methods,
        reason = "the shell never runs in a simulation"
    )]
    fn sleep(&self, duration: Duration) {
        std::thread::sleep(duration);
    }

    fn warn(&self, text: &str) {
        terminal::note(&format!("warning: {text}\n"));
    }
}

enum Stream {
    /// The node hasn't responded to any request yet.
    New,
    /// The next request uses this baton.
    Ready(String),
    /// A request with this baton failed without a new baton, but may have been executed.
    Used(String),
    /// The node doesn't support Hrana.
    Unsupported,
}

impl Stream {
    fn baton(&self) -> Option<&str> {
        match self {
            Self::Ready(baton) | Self::Used(baton) => Some(baton),
            Self::New | Self::Unsupported => None,
        }
    }
}

impl From<Failure> for ShellError {
    fn from(failure: Failure) -> Self {
        Self::Sql(failure.message)
    }
}

pub(super) struct Connection<L> {
    link: L,
    env: Env,
    stream: Stream,
    in_transaction: bool,
}

impl<L: Link> Connection<L> {
    pub(super) const fn new(link: L, env: Env) -> Self {
        Self {
            link,
            env,
            stream: Stream::New,
            in_transaction: false,
        }
    }

    pub(super) const fn link(&self) -> &L {
        &self.link
    }

    /// Returns whether the user has begun a transaction and not yet ended it. The cluster may have
    /// rolled that transaction back in the meantime.
    pub(super) const fn in_transaction(&self) -> bool {
        self.in_transaction
    }

    /// Runs one statement with text parameters.
    pub(super) fn execute(
        &mut self,
        sql: &str,
        parameters: &[&str],
        level: Level,
    ) -> Result<Rows, ShellError> {
        let sql = match classify(sql) {
            (StatementKind::Empty, _) => return Ok(Rows::default()),
            (StatementKind::Begin, words) if is_read(words.clone()) => "BEGIN READONLY",
            _ => sql,
        };
        self.renew_baton(level)??;
        if matches!(self.stream, Stream::Unsupported) {
            return stateless::execute(&self.link, sql, parameters, level);
        }
        let body = |stream: &Stream| hrana::execute(stream.baton(), sql, parameters);
        let mut result = self.exchange(&body(&self.stream), level);
        if matches!(&result, Ok(Err(failure)) if failure.kind == FailureKind::BatonExpired) {
            result = self.exchange(&body(&self.stream), level);
        }
        if matches!(self.stream, Stream::Unsupported) {
            self.link.warn(stateless::WARNING);
            return stateless::execute(&self.link, sql, parameters, level);
        }
        result?.map_err(|failure| self.report(failure))
    }

    /// Runs writes in the open transaction, with one request, until one of them fails.
    pub(super) fn execute_batch(
        &mut self,
        statements: &[String],
        level: Level,
    ) -> Result<(), BatchError> {
        let result = match self.renew_baton(level)? {
            Ok(()) => {
                let body = hrana::execute_batch(self.stream.baton(), statements);
                self.exchange(&body, level)?.map(drop)
            }
            failed => failed,
        };
        result.map_err(|failure| BatchError {
            step: failure.step,
            error: self.report(failure),
        })
    }

    /// Replaces a baton whose request may have been executed.
    fn renew_baton(&mut self, level: Level) -> Result<Result<(), Failure>, ClientError> {
        match &self.stream {
            Stream::Used(baton) => Ok(self.exchange(&hrana::renew(baton), level)?.map(drop)),
            _ => Ok(Ok(())),
        }
    }

    /// Returns the error of a statement, and starts a new stream if later ones would fail too.
    fn report(&mut self, failure: Failure) -> ShellError {
        if failure.ends_stream() && !self.in_transaction {
            self.stream = Stream::New;
            self.link.warn(
                "later statements run on a new connection, without the pragmas and TEMP tables of \
                 this one",
            );
        }
        failure.into()
    }

    /// Sends a request, and repeats it for as long as its outcome is unknown and can still become
    /// known.
    fn exchange(&mut self, body: &str, level: Level) -> Result<Result<Rows, Failure>, ClientError> {
        let mut key = None;
        match &mut self.stream {
            Stream::Ready(baton) => self.stream = Stream::Used(std::mem::take(baton)),
            Stream::New => {
                let entropy = &self.env.entropy;
                key = Some(format!("{:016x}{:016x}", entropy.next(), entropy.next()));
            }
            Stream::Used(_) | Stream::Unsupported => {}
        }
        let mut cause = match self.attempt(key.as_deref(), body, level) {
            Ok(Err(failure)) if failure.kind == FailureKind::Unknown => failure.message,
            Err(ClientError::Unknown(cause)) => cause,
            known => return known,
        };
        let mut since = self.env.clock.now();
        while self.env.clock.now().since(since) < RETRY_TIMEOUT {
            self.link.sleep(RETRY_INTERVAL);
            let sent = self.env.clock.now();
            match self.attempt(key.as_deref(), body, level) {
                Ok(Ok(rows)) => return Ok(Ok(rows)),
                Ok(Err(failure)) if failure.kind == FailureKind::Outcome => {
                    return Ok(Err(failure));
                }
                Ok(Err(failure)) if failure.is_inconclusive() => {
                    // If a retry times out although there is a leader, it was waiting for the first
                    // attempt, which is therefore still running.
                    let now = self.env.clock.now();
                    let timed_out = now.since(sent) >= ATTEMPT_TIMEOUT / 2;
                    if timed_out && !failure.lacks_leader {
                        since = now;
                    }
                }
                Ok(Err(failure)) => {
                    cause = format!("{cause}; a retry failed: {}", failure.message);
                    break;
                }
                // A proxy in front of a restarting node looks the same, so the retries continue.
                Err(ClientError::Unknown(_)) if key.is_some() && !cause.ends_with(WRONG_PORT) => {
                    cause = format!("{cause}; {WRONG_PORT}");
                    self.link
                        .warn(&format!("no response from --addr; {WRONG_PORT}; retrying"));
                }
                // The node may be restarting.
                Err(_) => {}
            }
        }
        let cause = cause.trim_start_matches("the outcome is unknown: ");
        Err(ClientError::Unknown(cause.to_owned()))
    }

    /// Sends a request once, and adopts the state of the stream from its response.
    fn attempt(
        &mut self,
        key: Option<&str>,
        body: &str,
        level: Level,
    ) -> Result<Result<Rows, Failure>, ClientError> {
        let path = format!(
            "/v3/pipeline?level={}&defaults=sqlite&timeout={}s&idle_ms={IDLE_MS}&total_ms={TOTAL_MS}",
            level.name(),
            ATTEMPT_TIMEOUT.as_secs(),
        );
        let response = self.link.post(&path, key, body)?;
        // A node with the protocol also responds with 404, if the database doesn't exist.
        if response.status == StatusCode::NOT_FOUND
            && serde_json::from_str::<Failure>(&response.text).is_err()
            && matches!(self.stream, Stream::New)
        {
            self.stream = Stream::Unsupported;
        }
        check(&response)?;
        let reply = Reply::parse(&response.text)?;
        self.stream = Stream::Ready(reply.baton);
        self.in_transaction = reply.in_transaction;
        Ok(reply.result)
    }
}

impl<L: Link> Database for Connection<L> {
    fn run(&mut self, sql: &str, parameters: &[&str]) -> Result<Rows, ShellError> {
        self.execute(sql, parameters, Level::Weak)
    }

    fn supports_transactions(&self) -> bool {
        !matches!(self.stream, Stream::Unsupported)
    }

    fn is_autocommit(&self) -> bool {
        !self.in_transaction
    }

    fn random(&self) -> u64 {
        self.env.entropy.next()
    }

    fn now(&self) -> Moment {
        self.env.clock.now()
    }

    fn warn(&self, text: &str) {
        self.link.warn(text);
    }
}

/// Returns whether the words after BEGIN are `READ`, the shell's name for Hrana's `READONLY`.
fn is_read<'a>(words: impl Iterator<Item = &'a str>) -> bool {
    let mut words = words.filter(|word| *word != ";" && !word.eq_ignore_ascii_case("TRANSACTION"));
    let first = words.next();
    first.is_some_and(|word| word.eq_ignore_ascii_case("READ")) && words.next().is_none()
}

/// Fails unless the request as a whole has succeeded.
fn check(response: &RawResponse) -> Result<(), ClientError> {
    let status = response.status;
    if status.is_success() {
        return Ok(());
    }
    // A proxy sends these if it gets no response from the node.
    if status == StatusCode::BAD_GATEWAY || status == StatusCode::GATEWAY_TIMEOUT {
        return Err(ClientError::Unknown(status.to_string()));
    }
    match serde_json::from_str::<Failure>(&response.text) {
        Ok(failure) => check_status(status, &failure.message),
        Err(_) => check_status(status, &response.text),
    }
}

#[cfg(test)]
mod tests;
