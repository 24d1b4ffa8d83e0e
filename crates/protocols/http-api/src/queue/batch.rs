//! The state of a batch of queued requests across attempts: which requests to send next, under
//! which idempotency keys, and which results are final.
//!
//! If a client sends no key, its request gets a generated key. Generated keys are short-lived,
//! because a long-lived key for every queued request would fill the cluster's key table. The
//! exception is the first generated key of each batch, which is long-lived. After a long outage,
//! that key shows whether an attempt with an unknown outcome was committed, even if the short-lived
//! keys have expired.
//!
//! Invariant: a request gets a new key only if it can never be executed under its previous key.

use super::counts::Counted;
use crate::body_memory::BodyMemory;
use sqlrep_core::{IdempotencyKey, LogIndex, Retry, WriteError};
use sqlrep_service::monitor::Listing;
use sqlrep_service::{BatchedWrite, Response};
use sqlrep_sql::{Outcome, Request};
use std::collections::VecDeque;
use std::time::Duration;
use tokio::sync::oneshot;

/// A request that the leader fails to execute this many times is dropped, so that it doesn't block
/// the requests of other clients forever.
const LEADER_FAILURES_MAX: u32 = 25;

/// A queued request.
pub(crate) struct Queued {
    /// The sequence number, which the queue assigns.
    pub(crate) number: u64,
    /// Set by the queue once it has accepted the request.
    pub(crate) counted: Option<Counted>,
    pub(crate) request: Request,
    /// The client's `Idempotency-Key`.
    pub(crate) key: Option<IdempotencyKey>,
    /// The parameter `db_timeout`.
    pub(crate) run_max: Option<Duration>,
    pub(crate) bytes: usize,
    /// Memory reserved for the request body, released on drop.
    pub(crate) _reservation: BodyMemory,
    pub(crate) listing: Option<Listing>,
    /// Channel for sending the result to the client, if the client is waiting for it.
    pub(crate) done: Option<oneshot::Sender<Result<Completion, WriteError>>>,
}

/// The result of a request that was executed.
#[derive(Default)]
pub(crate) struct Completion {
    /// The messages of the request's SQL errors.
    pub(crate) errors: Vec<String>,
    /// See [`Response::failed`].
    pub(crate) failed: bool,
}

impl From<Response> for Completion {
    fn from(response: Response) -> Self {
        let message = |outcome| match outcome {
            Outcome::Failed(error) => Some(error.client_message().into_owned()),
            _ => None,
        };
        let outcomes = response.reply.outcomes.into_iter();
        Self {
            errors: outcomes.filter_map(message).collect(),
            failed: response.failed,
        }
    }
}

struct Pending {
    queued: Queued,
    key: IdempotencyKey,
    /// Whether an attempt with an unknown outcome may have executed the request.
    in_doubt: bool,
    leader_failures: u32,
    result: Option<Result<Completion, WriteError>>,
}

/// The requests of a batch that have not been reported yet, in order.
pub(super) struct Batch(VecDeque<Pending>);

impl Batch {
    /// Creates a batch. `name` is a number unique to this process, used in generated keys. `known`
    /// is a log index that precedes the batch's first attempt.
    pub(super) fn new(requests: Vec<Queued>, name: u64, known: LogIndex) -> Self {
        let mut has_long_lived = false;
        let pending = |queued: Queued| {
            let is_empty = queued.request.statements.is_empty();
            let key = queued.key.clone().unwrap_or_else(|| {
                let key = IdempotencyKey::new(&format!("queue-{name:x}-{:x}", queued.number));
                let key = key
                    .expect("a generated key is short and printable")
                    .known_at(known);
                if has_long_lived {
                    return key.short_lived();
                }
                has_long_lived = !is_empty;
                key
            });
            Pending {
                queued,
                key,
                in_doubt: false,
                leader_failures: 0,
                result: is_empty.then(|| Ok(Completion::default())),
            }
        };
        Self(requests.into_iter().map(pending).collect())
    }

    /// Removes the first request if it has a result. Results are reported in order, so a waiting
    /// client knows that all earlier requests are finished too.
    pub(super) fn pop_finished(&mut self) -> Option<(Queued, Result<Completion, WriteError>)> {
        let result = self.0.front_mut()?.result.take()?;
        Some((self.0.pop_front()?.queued, result))
    }

    /// Returns the writes for the next attempt, which are none if all requests have a result.
    pub(super) fn next_attempt(&self) -> Vec<BatchedWrite> {
        let mut writes = Vec::new();
        for pending in self.0.iter().filter(|pending| pending.result.is_none()) {
            // If the leader fails on one request, the whole log entry fails, so a request that has
            // failed before is sent alone.
            let goes_alone = pending.leader_failures > 0;
            if writes.is_empty() || !goes_alone {
                writes.push(BatchedWrite {
                    request: pending.queued.request.clone(),
                    key: pending.key.clone(),
                    run_max: pending.queued.run_max,
                    listing: pending.queued.listing.clone(),
                });
            }
            if goes_alone {
                break;
            }
        }
        writes
    }

    /// Records the results of an attempt. `known` returns a log index for new keys.
    ///
    /// # Errors
    ///
    /// Fails if the attempt made no progress. The caller should back off before it retries.
    pub(super) fn record(
        &mut self,
        results: Vec<Result<Response, WriteError>>,
        known: impl Fn() -> LogIndex,
    ) -> Result<(), WriteError> {
        let mut results = results.into_iter();
        let (mut progress, mut first_error) = (false, None);
        let mut never_ran = false;
        for pending in self.0.iter_mut().filter(|pending| pending.result.is_none()) {
            pending.in_doubt &= !never_ran;
            let Some(result) = results.next() else {
                continue;
            };
            // Requests run in order. If this request ran for the first time, no earlier attempt can
            // have run any later request.
            never_ran |= result.as_ref().is_ok_and(|done| !done.replayed);
            match pending.record(result, &known) {
                Ok(()) => progress = true,
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }
        match progress {
            true => Ok(()),
            false => Err(first_error.unwrap_or(WriteError::NotDone)),
        }
    }
}

impl Pending {
    /// Records the result of one attempt. Returns an error if the request must be retried after a
    /// pause.
    fn record(
        &mut self,
        result: Result<Response, WriteError>,
        known: impl Fn() -> LogIndex,
    ) -> Result<(), WriteError> {
        let error = match result {
            Ok(done) if done.reply.is_not_started(&self.queued.request) => {
                (self.key, self.in_doubt) = (self.key.successor(), false);
                return Ok(());
            }
            Ok(done) => {
                self.result = Some(Ok(done.into()));
                return Ok(());
            }
            Err(error) => error,
        };
        self.leader_failures += u32::from(matches!(error, WriteError::Failed { .. }));
        let gives_up = self.leader_failures >= LEADER_FAILURES_MAX;
        self.result = Some(match error {
            WriteError::ReplyNotKept { .. } => Ok(Completion::default()),
            WriteError::KeyExpired if self.queued.key.is_none() && !self.in_doubt => {
                self.key = self.key.successor().known_at(known());
                return Err(error);
            }
            WriteError::KeyExpired | WriteError::KeyReused => Err(error),
            _ if error.retry() != Retry::Useless && !gives_up => {
                self.in_doubt |= !error.is_rejection();
                return Err(error);
            }
            _ if self.in_doubt => Err(WriteError::Unknown {
                cause: format!(
                    "an earlier attempt may have succeeded, and the last one failed: {error}"
                ),
            }),
            _ => Err(error),
        });
        Ok(())
    }
}
