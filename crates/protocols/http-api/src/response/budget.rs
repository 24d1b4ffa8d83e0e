//! Memory accounting for large responses. A response counts against a budget shared by all clients
//! until it has been sent.

use crate::Options;
use crate::response::ApiError;
use bytes::Bytes;
use sqlrep_env::MemoryBudget;
use std::sync::Arc;

/// Responses up to this size aren't charged. The connection limit bounds their total size.
pub(crate) const SMALL_BYTES_MAX: usize = 64 << 10;

/// Reserves memory for a response body until the last reference to the returned bytes is dropped.
pub(crate) fn reserve(budget: &Arc<MemoryBudget>, body: Vec<u8>) -> Result<Bytes, ApiError> {
    let bytes = body.len();
    if bytes <= SMALL_BYTES_MAX {
        return Ok(body.into());
    }
    let mut reservation = budget.reservation();
    match reservation.grow(bytes) {
        true => Ok(ReservedBody::bytes(body, reservation)),
        false => Err(ApiError::ResponseMemoryFull { bytes }),
    }
}

/// Replaces the advice to retry if the response wouldn't fit on an idle node either. The body of
/// the request, which has `request_bytes`, is in memory at the same time.
pub(crate) fn name_limit(error: ApiError, options: &Options, request_bytes: usize) -> ApiError {
    let left = options.traffic_bytes_max.saturating_sub(request_bytes);
    let limit = options.responses_bytes_max.min(left);
    match error {
        ApiError::ResponseMemoryFull { bytes } if bytes > limit => {
            ApiError::ResponseTooLarge { bytes, limit }
        }
        error => error,
    }
}

/// A body together with the reservation of its memory.
pub(crate) struct ReservedBody<R> {
    body: Vec<u8>,
    /// Released when the body is dropped.
    #[expect(dead_code, reason = "held only to be released on drop")]
    reservation: R,
}

impl<R: Send + 'static> ReservedBody<R> {
    /// Returns `body` as bytes that hold `reservation` until their last reference is dropped.
    pub(crate) fn bytes(body: Vec<u8>, reservation: R) -> Bytes {
        Bytes::from_owner(Self { body, reservation })
    }
}

impl<R> AsRef<[u8]> for ReservedBody<R> {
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
        assert!(reserve(&budget, vec![7; large]).is_err());
        assert!(reserve(&budget, vec![7; SMALL_BYTES_MAX]).is_ok());
        let rest = first.slice(1..);
        drop(first);
        assert!(reserve(&budget, vec![7; large]).is_err());
        assert_eq!(rest.len(), SMALL_BYTES_MAX);
        drop(rest);
        assert!(reserve(&budget, vec![7; large]).is_ok());
    }
}
