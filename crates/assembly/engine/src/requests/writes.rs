//! The node's part of the write path. It checks limits before a write is proposed. It also retries
//! a request with an idempotency key that was not started because its log entry had run out of
//! capacity.

use super::digest::{self, Digest, DigestHistory};
use crate::WRITE_WAIT_MAX;
use crate::peer::Peers;
use crate::settings::SharedSettings;
use sqlrep_core::{Cancellation, IdempotencyKey, WriteError, Written};
use sqlrep_env::{Clock, Latency};
use sqlrep_service::{BatchedWrite, Response, WriteOptions};
use sqlrep_sql::{Reply, Request};
use std::sync::Arc;
use std::time::Duration;

/// Encodes a write's time limit in its request, which is the form that log entries and the other
/// nodes know.
fn with_time_limit(request: Request, run_max: Option<Duration>) -> Request {
    match run_max {
        Some(limit) => request.with_timeout(limit),
        None => request,
    }
}

/// The write path of the database, for requests that the gate has admitted.
pub struct Writes {
    peers: Peers,
    settings: SharedSettings,
    clock: Arc<dyn Clock>,
    digests: DigestHistory,
    /// Latency of acknowledged writes, including forwarded writes.
    pub latency: Arc<Latency>,
}

impl Writes {
    /// `is_restart` is whether the node has run before, possibly with an earlier release.
    pub fn new(
        peers: Peers,
        settings: SharedSettings,
        clock: Arc<dyn Clock>,
        is_restart: bool,
        latency: Arc<Latency>,
    ) -> Self {
        Self {
            digests: DigestHistory::new(peers.clone(), is_restart),
            peers,
            settings,
            clock,
            latency,
        }
    }

    pub fn check_size(&self, request: &Request) -> Result<(), WriteError> {
        let bytes = u64::try_from(request.size_bytes()).unwrap_or(u64::MAX);
        let limit_bytes = self.settings.get().request_bytes_max;
        if bytes > limit_bytes {
            return Err(WriteError::TooLarge { bytes, limit_bytes });
        }
        Ok(())
    }

    pub fn check_statement_count(&self, request: &Request) -> Result<(), WriteError> {
        let (count, max) = (
            request.statements.len(),
            self.settings.get().sql.statements_max,
        );
        if count as u64 <= u64::from(max) {
            return Ok(());
        }
        let what = format!(
            "the request has {count} statements, more than {max} (statements_max); split it"
        );
        Err(WriteError::Unsupported { what })
    }

    /// Submits a request to the leader's writer.
    pub async fn write(
        &self,
        request: Request,
        options: WriteOptions,
        cancellation: Cancellation,
    ) -> Result<Response, WriteError> {
        let is_transaction = request.is_transaction();
        let request = with_time_limit(request, options.run_max);
        self.check_size(&request)?;
        let wait_max = options.wait_max.unwrap_or(WRITE_WAIT_MAX);
        let since = self.clock.now();
        let written = match options.key {
            Some(key) => (self.write_until_started(&request, key, wait_max, cancellation)).await?,
            None => {
                let member = &self.peers.member;
                (member.write_cancelable(request, None, wait_max, cancellation)).await?
            }
        };
        self.latency.observe(self.clock.now().since(since));
        Ok(self.to_response(written, is_transaction))
    }

    /// Retries a keyed write until it has started. The cluster records "not started" under the key
    /// like any other reply, so only an attempt with another key can succeed. A client's retry
    /// follows the same chain of keys and ends at the attempt that ran.
    async fn write_until_started(
        &self,
        request: &Request,
        mut key: IdempotencyKey,
        wait_max: Duration,
        cancellation: Cancellation,
    ) -> Result<Written<Reply>, WriteError> {
        let since = self.clock.now();
        let mut left = wait_max;
        let has_timeout = request.timeout().is_some();
        if has_timeout {
            self.digests.note_end_of_timed_keys();
        }
        loop {
            let mut copy = request.clone();
            let attempt = Some(Digest::WithoutTimeout.apply(key.clone(), &mut copy));
            let member = &self.peers.member;
            let written = member.write_cancelable(copy, attempt, left, cancellation.clone());
            let written = match written.await {
                Err(WriteError::KeyReused) if has_timeout => {
                    let again =
                        self.digests
                            .write_with_timed_digest(request.clone(), key.clone(), left);
                    Box::pin(again).await.ok_or_else(digest::undecidable)??
                }
                written => written?,
            };
            if !written.reply.is_not_started(request) {
                return Ok(written);
            }
            let waited = self.clock.now().since(since);
            left = wait_max.saturating_sub(waited);
            // After a replayed reply, continue despite the timeout: the next key may belong to an
            // attempt that ran.
            if left.is_zero() && !written.replayed {
                return Ok(written);
            }
            key = key.successor();
        }
    }

    /// Submits writes in order. The caller has checked their sizes.
    pub async fn write_batch(
        &self,
        writes: Vec<BatchedWrite>,
    ) -> Vec<Result<Response, WriteError>> {
        let transactions = Vec::from_iter(writes.iter().map(|it| it.request.is_transaction()));
        let keyed =
            |write: BatchedWrite| (with_time_limit(write.request, write.run_max), write.key);
        let writes = writes.into_iter().map(keyed).collect();

        let since = self.clock.now();
        let results = self.submit_batch(writes).await;
        let latency = self.clock.now().since(since);
        let executed = |(result, transaction): (Result<_, WriteError>, bool)| {
            let response = self.to_response(result?, transaction);
            self.latency.observe(latency);
            Ok(response)
        };
        results
            .into_iter()
            .zip(transactions)
            .map(executed)
            .collect()
    }

    async fn submit_batch(
        &self,
        mut writes: Vec<(Request, IdempotencyKey)>,
    ) -> Vec<Result<Written<Reply>, WriteError>> {
        let mut timed = Vec::new();
        for (index, (request, key)) in writes.iter_mut().enumerate() {
            if request.timeout().is_none() {
                continue;
            }
            self.digests.note_end_of_timed_keys();
            timed.push((index, request.clone(), key.clone()));
            *key = Digest::WithoutTimeout.apply(key.clone(), request);
        }
        let mut results = self.peers.member.write_batch(writes, WRITE_WAIT_MAX).await;
        for (index, request, key) in timed {
            if let Some(result @ Err(WriteError::KeyReused)) = results.get_mut(index) {
                let again = self
                    .digests
                    .write_with_timed_digest(request, key, WRITE_WAIT_MAX);
                // This is the only unknown outcome that the write queue doesn't retry.
                *result = Box::pin(again).await.unwrap_or(Err(WriteError::KeyExpired));
            }
        }
        results
    }

    fn to_response(&self, mut written: Written<Reply>, is_transaction: bool) -> Response {
        Response {
            failed: written.reply.take_failure(is_transaction),
            reply: written.reply,
            entry: Some(written.at),
            served_by: self.peers.address(written.by),
            replayed: written.replayed,
        }
    }
}
