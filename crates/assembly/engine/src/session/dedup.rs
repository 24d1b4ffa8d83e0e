//! Deduplicates a session's numbered calls, so that a client can retry after a lost response.
//!
//! Invariant: a numbered call runs at most once. If its result was not kept, a retry fails instead
//! of running it again.

use sqlrep_service::{CALLS_BYTES_MAX, CallNumber, SessionError};
use sqlrep_sql::{Outcome, Reply, Value};

type CallResult = Result<Reply, SessionError>;

/// The results of the calls in the client's most recent request (its *turn*).
#[derive(Default)]
pub(super) struct CallDedup {
    last: Option<CallNumber>,
    results: Vec<(u32, CallResult)>,
    bytes: usize,
}

/// Returns the memory size of a result in bytes.
fn size_bytes(result: &CallResult) -> usize {
    let Ok(reply) = result else {
        return size_of::<CallResult>();
    };
    let value = |value: &Value| size_of::<Value>() + value.heap_bytes();
    let outcomes = reply.outcomes.iter().map(|outcome| match outcome {
        Outcome::Rows(rows) => {
            let names = rows
                .columns
                .iter()
                .map(|name| 64 + name.len())
                .sum::<usize>();
            names + rows.values.iter().flatten().map(value).sum::<usize>()
        }
        Outcome::Written(_) => 0,
        Outcome::Failed(error) => error.message.len(),
    });
    size_of::<CallResult>()
        + outcomes
            .map(|bytes| size_of::<Outcome>() + bytes)
            .sum::<usize>()
}

impl CallDedup {
    /// Returns the result of call `number` if it was made before.
    pub(super) fn known(&self, number: CallNumber) -> Option<CallResult> {
        let last = self.last.filter(|last| number <= *last)?;
        let same =
            |(call, _): &&(u32, CallResult)| number.turn == last.turn && *call == number.call;
        let kept = self
            .results
            .iter()
            .find(same)
            .map(|(_, result)| result.clone());
        Some(kept.unwrap_or(Err(SessionError::ReplyNotKept)))
    }

    pub(super) fn keep(&mut self, number: CallNumber, result: &CallResult) {
        if self.last.is_none_or(|last| last.turn != number.turn) {
            *self = Self::default();
        }
        self.last = Some(number);
        let bytes = size_bytes(result);
        if self.bytes + bytes <= CALLS_BYTES_MAX {
            self.bytes += bytes;
            self.results.push((number.call, result.clone()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sqlrep_sql::SqlError;

    fn result(bytes: usize) -> CallResult {
        let message = "x".repeat(bytes);
        let outcomes = vec![Outcome::Failed(SqlError { code: 1, message })];
        Ok(Reply { outcomes })
    }

    #[test]
    fn result_is_kept_until_the_next_turn() {
        let mut dedup = CallDedup::default();
        let number = |turn, call| CallNumber { turn, call };
        assert_eq!(dedup.known(number(0, 0)), None);
        dedup.keep(number(3, 0), &result(1));
        dedup.keep(number(3, 1), &result(2));
        assert_eq!(dedup.known(number(3, 0)), Some(result(1)));
        assert_eq!(dedup.known(number(3, 1)), Some(result(2)));
        assert_eq!(
            (dedup.known(number(3, 2)), dedup.known(number(4, 0))),
            (None, None)
        );
        dedup.keep(number(4, 0), &result(CALLS_BYTES_MAX));
        for gone in [number(2, 9), number(3, 1), number(4, 0)] {
            assert_eq!(
                dedup.known(gone),
                Some(Err(SessionError::ReplyNotKept)),
                "{gone:?}"
            );
        }
        assert_eq!(dedup.known(number(4, 1)), None);
    }
}
