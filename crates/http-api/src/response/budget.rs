//! Memory accounting for large responses. A response counts against a budget shared by all clients
//! until it has been sent.

use bytes::Bytes;
use sqlrep_env::{MemoryBudget, Reservation};
use std::sync::Arc;

/// Responses up to this size aren't charged. The connection limit bounds their total size.
const SMALL_BYTES_MAX: usize = 64 << 10;

/// Reserves memory for a response body until the last reference to the returned bytes is dropped.
/// Returns `None` if the budget is exhausted.
pub(crate) fn reserve(budget: &Arc<MemoryBudget>, body: Vec<u8>) -> Option<Bytes> {
    if body.len() <= SMALL_BYTES_MAX {
        return Some(body.into());
    }
    let mut reservation = budget.reservation();
    reservation
        .grow(body.len())
        .then(|| Bytes::from_owner(ReservedBody { body, reservation }))
}

struct ReservedBody {
    body: Vec<u8>,
    /// Released when the body is dropped.
    #[expect(dead_code, reason = "held only to be released on drop")]
    reservation: Reservation,
}

impl AsRef<[u8]> for ReservedBody {
    fn as_ref(&self) -> &[u8] {
        &self.body
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_large_responses_are_charged_and_only_until_dropped() {
        let large = SMALL_BYTES_MAX + 1;
        let budget = MemoryBudget::new(large);
        let first = reserve(&budget, vec![7; large]).unwrap();
        assert!(reserve(&budget, vec![7; large]).is_none());
        assert!(reserve(&budget, vec![7; SMALL_BYTES_MAX]).is_some());
        let rest = first.slice(1..);
        drop(first);
        assert!(reserve(&budget, vec![7; large]).is_none());
        assert_eq!(rest.len(), SMALL_BYTES_MAX);
        drop(rest);
        assert!(reserve(&budget, vec![7; large]).is_some());
    }
}
