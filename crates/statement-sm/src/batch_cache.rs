//! Caches the leader's latest large batch between sealing and applying it. Freeing the statements
//! and decoding them again would add about 25% to their execution time.
//!
//! Invariant: the returned batch equals the decoded body in the log. The cache is keyed by a hash
//! of the whole body, never by a log position.

use crate::StatementError;
use crate::batch::Batch;
use sqlrep_env::Lock;
use std::sync::MutexGuard;
use xxhash_rust::xxh3::xxh3_128;

/// At most one batch, with the hash of its body.
#[derive(Default)]
pub(crate) struct BatchCache(Lock<Option<(u128, Batch)>>);

impl BatchCache {
    fn cached(&self) -> MutexGuard<'_, Option<(u128, Batch)>> {
        self.0.lock()
    }

    /// Caches `batch`, which was sealed as `body`.
    pub(crate) fn insert(&self, batch: Batch, body: &[u8]) {
        *self.cached() = Some((xxh3_128(body), batch));
    }

    /// Returns the batch for a committed body, from the cache or by decoding the body.
    pub(crate) fn take_or_decode(&self, body: &[u8]) -> Result<Batch, StatementError> {
        let cached = self.cached().take_if(|(hash, _)| *hash == xxh3_128(body));
        cached.map_or_else(|| Batch::decode(body), |(_, batch)| Ok(batch))
    }

    /// Clears the cache when leadership ends, because the batch may never be committed.
    pub(crate) fn clear(&self) {
        *self.cached() = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sqlrep_sql::{Request, Rules};

    fn batch(sql: &str) -> Batch {
        Batch {
            rules: Rules::default(),
            memory_bytes_max: Some(3),
            stamp_unix_ms: 1,
            seed: 2,
            reset: false,
            leader_checksum: None,
            requests: vec![Request::execute(sql)],
        }
    }

    #[test]
    fn cached_batch_is_returned_only_for_its_own_body() {
        let [own, other] = ["SELECT 1", "SELECT 2"].map(batch);
        let batch_cache = BatchCache::default();
        batch_cache.insert(own.clone(), &own.encode());
        assert_eq!(batch_cache.take_or_decode(&other.encode()).unwrap(), other);
        assert!(batch_cache.cached().is_some());
        // An entry may be prepared twice.
        for _ in 0..2 {
            assert_eq!(batch_cache.take_or_decode(&own.encode()).unwrap(), own);
            assert!(batch_cache.cached().is_none());
        }
    }
}
