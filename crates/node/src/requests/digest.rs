//! Chooses the digest by which an idempotency key recognizes a retry of its request.
//!
//! A retry may have another time limit, so the digest omits the limit. Releases before
//! [`Rules::V8`] include it, and reject a retry whose digest differs. A node therefore records
//! their digest while such a release is a member, and always accepts both digests.

use crate::peer::Peers;
use futures_util::future::join_all;
use sqlrep_core::{IdempotencyKey, LogIndex, Route, WriteError, Written};
use sqlrep_sql::{Reply, Request, Rules};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

/// Maximum time for which a write waits to learn whether a member has been upgraded.
const CONTACT_MAX: Duration = Duration::from_millis(250);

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
            true => sqlrep_replica::codec::encode(&request.clone().without_timeout()),
            false => sqlrep_replica::codec::encode(&*request),
        };
        request.statements.extend(counters);
        key.for_content(&content)
    }

    const fn other(self) -> Self {
        match self {
            Self::WithTimeout => Self::WithoutTimeout,
            Self::WithoutTimeout => Self::WithTimeout,
        }
    }
}

/// What this node knows about the digests that the cluster has recorded.
pub(super) struct DigestHistory {
    peers: Peers,
    /// Whether this node has tried to learn the releases of all members.
    has_contacted: AtomicBool,
    /// The last log index at which a digest may include a time limit, or `u64::MAX` if unknown.
    timed_through: AtomicU64,
}

impl DigestHistory {
    pub(super) fn new(peers: Peers, is_restart: bool) -> Self {
        Self {
            peers,
            has_contacted: AtomicBool::new(false),
            timed_through: AtomicU64::new(if is_restart { u64::MAX } else { 0 }),
        }
    }

    /// Returns the digest to record for a request that has a time limit.
    pub(super) async fn choose(&self) -> Digest {
        let timed_through = &self.timed_through;
        if self.has_earlier_release().await {
            timed_through.store(u64::MAX, Ordering::Relaxed);
            return Digest::WithTimeout;
        }
        if timed_through.load(Ordering::Relaxed) == u64::MAX
            && let Some(last) = self.peers.member.status().last
        {
            timed_through.store(last.index.0, Ordering::Relaxed);
        }
        Digest::WithoutTimeout
    }

    /// A member that has never been reachable is assumed to run this release.
    async fn has_earlier_release(&self) -> bool {
        let (Some(tcp), true) = (&self.peers.tcp, self.peers.rules_max >= Rules::V8) else {
            return self.peers.rules_max < Rules::V8;
        };
        let has_contacted = self.has_contacted.load(Ordering::Relaxed);
        let cluster = self.peers.member.membership().borrow().clone();
        let doubtful = cluster.members.keys().filter(|node| {
            !self.peers.supports(**node, Rules::V8)
                && (!has_contacted || tcp.capabilities_of(**node).is_some())
        });
        let contacts: Vec<_> = doubtful
            .map(|node| self.peers.rules_of_member(*node, CONTACT_MAX))
            .collect();
        let found = join_all(contacts).await;
        self.has_contacted.store(true, Ordering::Relaxed);
        found.into_iter().flatten().any(|rules| rules < Rules::V8)
    }

    /// Submits a request with a time limit again, after its key didn't match the digest `tried`.
    /// Returns `None` if the key may belong to the same request with another limit.
    pub(super) async fn write_with_other(
        &self,
        mut request: Request,
        key: IdempotencyKey,
        tried: Digest,
        wait_max: Duration,
    ) -> Option<Result<Written<Reply>, WriteError>> {
        let attempt = Some(tried.other().apply(key.clone(), &mut request));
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
