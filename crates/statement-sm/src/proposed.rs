//! The leader's newest batch of many statements, kept from its seal until it is applied: to free them, and to decode them again, takes a
//! quarter of the time that running them does.
//!
//! Invariant: what is handed out is what the body in the log decodes to. It is known by the hash of all its bytes, never by its place.

use crate::StatementError;
use crate::batch::Batch;
use std::sync::{Mutex, MutexGuard, PoisonError};
use xxhash_rust::xxh3::xxh3_128;

/// At most one batch, with the hash of its body.
#[derive(Default)]
pub(crate) struct Proposed(Mutex<Option<(u128, Batch)>>);

impl Proposed {
    fn kept(&self) -> MutexGuard<'_, Option<(u128, Batch)>> {
        // One value, set at once.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// `batch` was sealed as `body`.
    pub(crate) fn keep(&self, batch: Batch, body: &[u8]) {
        *self.kept() = Some((xxh3_128(body), batch));
    }

    /// The batch of a committed body, whoever sealed it.
    pub(crate) fn batch_of(&self, body: &[u8]) -> Result<Batch, StatementError> {
        let kept = self.kept().take_if(|(hash, _)| *hash == xxh3_128(body));
        kept.map_or_else(|| Batch::decode(body), |(_, batch)| Ok(batch))
    }

    /// Its leadership is over: it may never be committed.
    pub(crate) fn forget(&self) {
        *self.kept() = None;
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
            proof: None,
            requests: vec![Request::execute(sql)],
        }
    }

    #[test]
    fn a_batch_is_handed_out_for_its_own_body_alone() {
        let [own, other] = ["SELECT 1", "SELECT 2"].map(batch);
        let proposed = Proposed::default();
        proposed.keep(own.clone(), &own.encode());
        assert_eq!(proposed.batch_of(&other.encode()).unwrap(), other);
        assert!(proposed.kept().is_some());
        // An entry may be prepared twice.
        for _ in 0..2 {
            assert_eq!(proposed.batch_of(&own.encode()).unwrap(), own);
            assert!(proposed.kept().is_none());
        }
    }
}
