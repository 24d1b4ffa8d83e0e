//! A write across its attempts: what one leaves for the next.
//!
//! Invariant 1 (safety rule 30: internal retries): all attempts of a write have the same key, and after one without a
//! key whose outcome isn't known there is none.
//! Invariant 2: once an attempt is unknown, no refusal of a later one is told as the outcome.

use crate::state::{Key, Keyed, LocalState};
use crate::{EntryId, IdempotencyKey, NodeId, StateMachine, WriteError};
use bytes::Bytes;

/// Outcome of a write.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Written<R> {
    /// The state's answer.
    pub reply: R,
    /// Where the request stands in the log; where the log stood, for one that needed no entry.
    pub at: EntryId,
    /// Who led it there; for one that was done before, who says so.
    pub by: NodeId,
    /// Whether an earlier request under the same key did it; `at` is where that stands.
    pub replayed: bool,
}

/// A write until it has its outcome.
pub(crate) struct Attempts<M: StateMachine> {
    /// `None` once it was proposed here, unless it came back.
    pub(crate) request: Option<M::Request>,
    encoded: Option<Bytes>,
    /// The client's, or this node's own from the first time on that it is forwarded; every attempt has the same.
    key: Option<Key>,
    /// Whether the caller supplied `key`.
    caller_has_key: bool,
    /// Of an attempt that may have done it, or may still.
    unknown: Option<WriteError>,
}

impl<M: StateMachine> Attempts<M> {
    pub(crate) fn new(
        state: &LocalState<M>,
        request: M::Request,
        key: Option<IdempotencyKey>,
    ) -> Self {
        let mut attempts = Self {
            request: Some(request),
            encoded: None,
            key: None,
            caller_has_key: key.is_some(),
            unknown: None,
        };
        if let Some(key) = key {
            let encoded = attempts.encoded(state);
            attempts.key = Some(key.of_request(&encoded, state.applied_index()));
        }
        attempts
    }

    fn encoded(&mut self, state: &LocalState<M>) -> Bytes {
        let request = self.request.as_ref();
        let encode = || {
            let request = request.expect("it is encoded before it is given away with a key");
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
        (encoded, key.clone())
    }

    /// The request as it is proposed here.
    pub(crate) fn proposed(
        &mut self,
        state: &LocalState<M>,
    ) -> Result<Keyed<M::Request>, WriteError> {
        let key = self.key.clone();
        let request = match (self.request.take(), &self.encoded) {
            (Some(request), _) => Ok(request),
            (None, Some(encoded)) => state.machine.decode_request(encoded),
            (None, None) => unreachable!("it isn't tried again when it isn't at hand"),
        };
        let unreadable = |error: crate::MachineError| WriteError::Unsupported {
            what: format!("the request can't be read back: {error}"),
        };
        let request = request.map_err(unreadable)?;
        Ok(Keyed {
            request,
            key,
            follows: false,
        })
    }

    /// Notes why an attempt failed; whether there may be another. An unknown outcome is found out by another attempt
    /// under the same key.
    pub(crate) fn may_retry(&mut self, error: &WriteError) -> bool {
        let is_unknown = matches!(error, WriteError::Unknown { .. });
        if is_unknown {
            self.unknown = Some(error.clone());
        }
        let is_at_hand = self.request.is_some() || self.encoded.is_some();
        is_at_hand && (is_not_proposed(error) || (is_unknown && self.key.is_some()))
    }

    /// The outcome after the last attempt failed with `error`.
    pub(crate) fn outcome(self, error: WriteError) -> WriteError {
        let of_gateway = self.key.is_some() && !self.caller_has_key;
        outcome(error, self.unknown, of_gateway)
    }

    /// The outcome of one that was done; a client that gave no key doesn't know of any.
    pub(crate) fn written(&self, written: Written<M::Reply>) -> Written<M::Reply> {
        let replayed = written.replayed && self.caller_has_key;
        Written {
            replayed,
            ..written
        }
    }
}

/// Whether another attempt may be made, without a key too (safety rule 30: internal retries).
pub(crate) fn is_not_proposed(error: &WriteError) -> bool {
    matches!(error, WriteError::NotLeader { .. } | WriteError::NotDone)
}

/// What a failure of the last attempt means where an earlier one is `unknown` (invariant 2).
fn outcome(last: WriteError, unknown: Option<WriteError>, of_gateway: bool) -> WriteError {
    match (last, unknown) {
        // Facts about all attempts, since they have one key.
        (last @ (WriteError::KeyReused | WriteError::ReplyNotKept { .. }), _) => last,
        (_, Some(unknown)) => unknown,
        // This node drew the key, and knows of no attempt that could have done it.
        (WriteError::KeyExpired, None) if of_gateway => WriteError::NotDone,
        (last, None) => last,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Retry;

    /// Rule 30: after an attempt that may have done it, the refusal of another one isn't the outcome.
    #[test]
    fn an_unknown_attempt_stays_unknown_whatever_is_refused_later() {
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

    /// Rule 28: an expired key of a client is unknown; that of a gateway, which has sent it once, certainly did nothing.
    #[test]
    fn whether_an_expired_key_is_unknown_depends_on_who_may_have_sent_it() {
        let of_client = outcome(WriteError::KeyExpired, None, false);
        assert_eq!(of_client.retry(), Retry::Ambiguous);
        let of_gateway = outcome(WriteError::KeyExpired, None, true);
        assert_eq!(of_gateway.retry(), Retry::Safe);
    }
}
