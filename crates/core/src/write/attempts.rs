//! The state of a write across retries.
//!
//! Invariant 1 (safety rule 30: internal retries): all attempts of a write use the same key. An
//! attempt without a key is never retried if its outcome is unknown.
//!
//! Invariant 2: once an attempt has an unknown outcome, the rejection of a later attempt is never
//! reported as the outcome of the write.

use crate::state::{Key, Keyed, LocalState};
use crate::{Binding, Cancellation, EntryId, IdempotencyKey, NodeId, StateMachine, WriteError};
use bytes::Bytes;

/// The result of a successful write.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Written<R> {
    /// The state machine's reply.
    pub reply: R,
    /// The entry that contains the request. If the request needed no entry, this is the applied
    /// position at the time.
    pub at: EntryId,
    /// The leader that proposed the request, or that returned the stored reply.
    pub by: NodeId,
    /// Whether an earlier request with the same key executed the write. `at` is then the entry of
    /// that request.
    pub replayed: bool,
}

/// A write whose final outcome is not yet known.
pub(crate) struct Attempts<M: StateMachine> {
    /// The request, or `None` once it has been queued on this node and not returned.
    pub(crate) request: Option<M::Request>,
    encoded: Option<Bytes>,
    /// The client's key, or a gateway key generated when the write is first forwarded. Every
    /// attempt uses the same key.
    key: Option<Key>,
    /// Whether the caller supplied `key`.
    caller_has_key: bool,
    /// The error of an earlier attempt whose outcome is unknown.
    unknown: Option<WriteError>,
    pub(crate) cancellation: Cancellation,
    pub(crate) binding: Binding,
}

impl<M: StateMachine> Attempts<M> {
    pub(crate) fn new(
        state: &LocalState<M>,
        (binding, request): (Binding, M::Request),
        key: Option<IdempotencyKey>,
        cancellation: Cancellation,
    ) -> Self {
        let mut attempts = Self {
            request: Some(request),
            encoded: None,
            key: None,
            caller_has_key: key.is_some(),
            unknown: None,
            cancellation,
            binding,
        };
        if let Some(key) = key {
            let encoded = attempts.encoded(state);
            let key = key.of_request(&encoded, state.applied_index());
            attempts.cancellation.rename(key.short_name(binding.id));
            attempts.key = Some(key);
        }
        attempts
    }

    fn encoded(&mut self, state: &LocalState<M>) -> Bytes {
        let request = self.request.as_ref();
        let encode = || {
            let request = request.expect("a keyed request is encoded before it is queued");
            state.machine.encode_request(request)
        };
        self.encoded.get_or_insert_with(encode).clone()
    }

    pub(crate) fn forwarded(
        &mut self,
        state: &LocalState<M>,
        gateway_key: impl FnOnce(&Bytes) -> Key,
    ) -> (Bytes, Key) {
        let encoded = self.encoded(state);
        let key = self.key.get_or_insert_with(|| gateway_key(&encoded));
        self.cancellation.rename(key.short_name(self.binding.id));
        (encoded, key.clone())
    }

    /// Returns the request for proposing on this node.
    pub(crate) fn proposed(
        &mut self,
        state: &LocalState<M>,
    ) -> Result<Keyed<M::Request>, WriteError> {
        let key = self.key.clone().map(|key| key.within(self.binding.id));
        let request = match (self.request.take(), &self.encoded) {
            (Some(request), _) => Ok(request),
            (None, Some(encoded)) => state.machine.decode_request(encoded),
            (None, None) => {
                unreachable!("a write is retried only if its request is still available")
            }
        };
        let unreadable = |error: crate::MachineError| WriteError::Unsupported {
            what: format!("failed to decode the request for a retry: {error}"),
        };
        let request = request.map_err(unreadable)?;
        Ok(Keyed {
            request,
            key,
            follows: false,
            cancellation: self.cancellation.clone(),
            binding: self.binding,
        })
    }

    /// Records a failed attempt and returns whether to retry. Retrying with the same key resolves
    /// an unknown outcome.
    pub(crate) fn may_retry(&mut self, error: &WriteError) -> bool {
        let is_unknown = matches!(error, WriteError::Unknown { .. });
        if is_unknown {
            self.unknown = Some(error.clone());
        }
        let is_available = self.request.is_some() || self.encoded.is_some();
        is_available && (is_not_proposed(error) || (is_unknown && self.key.is_some()))
    }

    /// Returns the error to report after the last attempt has failed with `error`.
    pub(crate) fn outcome(self, error: WriteError) -> WriteError {
        let of_gateway = self.key.is_some() && !self.caller_has_key;
        outcome(error, self.unknown, of_gateway)
    }

    /// Returns the result to report for a successful write. The `replayed` flag is cleared if the
    /// caller supplied no key.
    pub(crate) fn written(&self, written: Written<M::Reply>) -> Written<M::Reply> {
        let replayed = written.replayed && self.caller_has_key;
        Written {
            replayed,
            ..written
        }
    }
}

/// Returns whether the write can be retried even without a key (safety rule 30: internal retries).
pub(crate) fn is_not_proposed(error: &WriteError) -> bool {
    matches!(error, WriteError::NotLeader { .. } | WriteError::NotDone)
}

/// Combines the error of the last attempt with the `unknown` outcome of an earlier one (invariant
/// 2).
fn outcome(last: WriteError, unknown: Option<WriteError>, of_gateway: bool) -> WriteError {
    match (last, unknown) {
        // These errors apply to all attempts, because they share a key.
        (last @ (WriteError::KeyReused | WriteError::ReplyNotKept { .. }), _) => last,
        (_, Some(unknown)) => unknown,
        // This node generated the key and knows that no earlier attempt can have executed.
        (WriteError::KeyExpired, None) if of_gateway => WriteError::NotDone,
        (last, None) => last,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Retry;

    /// Rule 30: after an attempt that may have executed, a later rejection is not the outcome of
    /// the write.
    #[test]
    fn unknown_outcome_is_not_masked_by_a_later_rejection() {
        let cause = "the link ended".to_owned();
        let unknown = || WriteError::Unknown {
            cause: cause.clone(),
        };
        for last in [
            WriteError::NotLeader { leader: None },
            WriteError::NotDone,
            WriteError::Overloaded,
            WriteError::DiskFull,
            WriteError::Stopped,
            WriteError::KeyExpired,
        ] {
            for of_gateway in [false, true] {
                assert_eq!(
                    outcome(last.clone(), Some(unknown()), of_gateway),
                    unknown()
                );
            }
        }
        let reused = outcome(WriteError::KeyReused, Some(unknown()), false);
        assert_eq!(reused, WriteError::KeyReused);
    }

    /// Rule 28: an expired client key has an unknown outcome. An expired gateway key that was sent
    /// only once was definitely not executed.
    #[test]
    fn expired_key_is_ambiguous_only_for_client_keys() {
        let of_client = outcome(WriteError::KeyExpired, None, false);
        assert_eq!(of_client.retry(), Retry::Ambiguous);
        let of_gateway = outcome(WriteError::KeyExpired, None, true);
        assert_eq!(of_gateway.retry(), Retry::Safe);
    }
}
