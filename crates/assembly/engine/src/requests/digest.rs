//! Chooses the digest by which an idempotency key recognizes a retry of its request.
//!
//! A retry may have another time limit, so the digest omits the limit. Keys that were stored under
//! rules before version 8 include it, and a digest can't be recomputed. If a key doesn't match, its
//! request is therefore tried again with that earlier digest.

use crate::peer::Peers;
use sqlrep_core::{IdempotencyKey, LogIndex, Route, WriteError, Written};
use sqlrep_sql::{Reply, Request};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The content of a key's digest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Digest {
    WithTimeout,
    WithoutTimeout,
}

impl Digest {
    /// Gives `key` this digest of `request`. Neither digest includes the connection's counters,
    /// which differ if the retry didn't get the result of an earlier statement.
    pub(super) fn apply(self, key: IdempotencyKey, request: &mut Request) -> IdempotencyKey {
        let omits_timeout = self == Self::WithoutTimeout && request.timeout().is_some();
        if request.counters().is_none() && !omits_timeout {
            return key;
        }
        let counters = request.counters().and_then(|_| request.statements.pop());
        let content = match omits_timeout {
            true => sqlrep_state_machine::codec::encode(&request.clone().without_timeout()),
            false => sqlrep_state_machine::codec::encode(&*request),
        };
        request.statements.extend(counters);
        key.for_content(&content)
    }
}

/// What this node knows about the digests that the cluster has recorded.
pub(super) struct DigestHistory {
    peers: Peers,
    /// The last log index at which a digest may include a time limit, or `u64::MAX` if unknown.
    timed_through: AtomicU64,
}

impl DigestHistory {
    pub(super) fn new(peers: Peers, is_restart: bool) -> Self {
        Self {
            peers,
            timed_through: AtomicU64::new(if is_restart { u64::MAX } else { 0 }),
        }
    }

    /// Records that later entries have no digest with a time limit. A node calls this before it
    /// submits a keyed request that has a limit.
    pub(super) fn note_end_of_timed_keys(&self) {
        if self.timed_through.load(Ordering::Relaxed) == u64::MAX
            && let Some(last) = self.peers.member.status().last
        {
            self.timed_through.store(last.index.0, Ordering::Relaxed);
        }
    }

    /// Submits a request with a time limit again, after its key didn't match the usual digest.
    /// Returns `None` if the key may belong to the same request with another limit.
    pub(super) async fn write_with_timed_digest(
        &self,
        mut request: Request,
        key: IdempotencyKey,
        wait_max: Duration,
    ) -> Option<Result<Written<Reply>, WriteError>> {
        let attempt = Some(Digest::WithTimeout.apply(key.clone(), &mut request));
        match self
            .peers
            .member
            .write_keyed(request, attempt, Route::Forward, wait_max)
            .await
        {
            Err(WriteError::KeyReused) => {}
            result => return Some(result),
        }
        let timed_through = LogIndex(self.timed_through.load(Ordering::Relaxed));
        match self.peers.member.find_key(&key).await {
            Ok(Some((at, _))) if at.index > timed_through => Some(Err(WriteError::KeyReused)),
            Ok(_) => None,
            Err(error) => Some(Err(WriteError::Unknown {
                cause: format!("failed to look up the idempotency key: {error}"),
            })),
        }
    }
}

/// Returns the error for a key that may or may not belong to the request.
pub(super) fn undecidable() -> WriteError {
    let cause = "a request with this idempotency key was executed before this node's last start or \
                 upgrade, and had another db_timeout or other statements; retry with the original \
                 db_timeout";
    WriteError::Unknown {
        cause: cause.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sqlrep_sql::ConnectionCounters;

    #[test]
    fn key_of_a_retry_does_not_depend_on_the_counters() {
        let key = |sql: &str, counters| {
            let mut request = Request::execute(sql).with_counters(counters);
            let key = Digest::WithoutTimeout.apply(IdempotencyKey::new("k").unwrap(), &mut request);
            assert_eq!(request.counters(), Some(counters));
            key
        };
        let first = key("DELETE FROM t", ConnectionCounters::default());
        assert_eq!(first, key("DELETE FROM t", ConnectionCounters::UNKNOWN));
        assert_ne!(first, key("DELETE FROM u", ConnectionCounters::default()));
    }
}
