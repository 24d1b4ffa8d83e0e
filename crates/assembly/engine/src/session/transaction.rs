//! The interface between a session's task and the type of transaction that runs its statements.

use async_trait::async_trait;
use sqlrep_core::{IdempotencyKey, Retry, WriteError};
use sqlrep_service::{Committed, End, SessionError, SessionId};
use sqlrep_sql::{Reply, Request};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

/// The result of running a request in a transaction.
pub(super) struct RunResult {
    pub(super) reply: Reply,
    /// The reason why the transaction ended with this reply, or `None` if it is still open.
    pub(super) over: Option<End>,
}

/// A transaction, owned by one task. Dropping the future of a call interrupts its statement, and
/// the transaction is then dropped too.
///
/// Dropping a transaction rolls it back, at the latest when its running statement has stopped.
#[async_trait]
pub(super) trait Transaction: Send {
    /// Runs statements. Only [`SessionError::Ended`] ends the transaction.
    async fn run(&mut self, request: Request) -> Result<RunResult, SessionError>;

    /// Commits the transaction, recording `key` as its idempotency key. Only [`SessionError::Open`]
    /// leaves the transaction open.
    async fn commit(&mut self, key: Option<IdempotencyKey>) -> Result<Committed, SessionError>;

    /// Receives the ID of the transaction's session, before the first call.
    fn set_id(&mut self, _id: SessionId) {}

    /// Returns a flag that is set once the transaction holds the cluster's writer.
    fn holds_writer(&self) -> Arc<AtomicBool> {
        Arc::default()
    }

    /// Waits until an external event, such as a leader change, ends the transaction, and returns
    /// the reason. By default this never happens.
    async fn lost(&mut self) -> End {
        std::future::pending().await
    }
}

/// Returns how the result of a COMMIT ends its transaction, or `None` if the transaction is still
/// open.
pub(super) fn end_of(committed: &Result<Committed, SessionError>) -> Option<End> {
    Some(match committed {
        Ok(done) => End::Committed(done.wrote.then_some(done.at)),
        Err(SessionError::Open(_)) => return None,
        Err(SessionError::Ended(end)) => end.clone(),
        Err(SessionError::Write(WriteError::ReplyNotKept { at })) => End::Committed(Some(at.index)),
        Err(SessionError::Write(error)) => match error.retry() {
            Retry::Ambiguous => End::Unknown(error.to_string()),
            Retry::Safe | Retry::Useless => End::Rejected(error.clone()),
        },
        Err(other) => End::Failed(other.to_string()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use sqlrep_core::{LogIndex, ReadError};

    /// A COMMIT that may have taken effect is never recorded as rejected.
    #[test]
    fn commit_result_maps_to_the_correct_end() {
        let at = LogIndex(3);
        let committed = |wrote| end_of(&Ok(Committed { at, wrote }));
        assert_eq!(committed(true), Some(End::Committed(Some(at))));
        assert_eq!(committed(false), Some(End::Committed(None)));
        let of = |error: SessionError| end_of(&Err(error));
        let cause = String::new();
        let unknown = of(WriteError::Unknown { cause }.into()).unwrap();
        assert_eq!(unknown.word(), "unknown");
        let conflict = of(WriteError::Conflict.into()).unwrap();
        assert_eq!(conflict, End::Rejected(WriteError::Conflict));
        assert_eq!(of(SessionError::Ended(End::Total)), Some(End::Total));
        let failed = of(ReadError::Quarantined.into()).unwrap();
        assert_eq!(failed.word(), "failed");
    }
}
