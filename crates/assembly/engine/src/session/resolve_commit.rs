//! Determines the outcome of a COMMIT after its response was lost or the session's node failed.
//!
//! The COMMIT's log entry carries an idempotency key, so the outcome can be determined from the log
//! by writing a no-op request under the same key. If that write succeeds, the transaction was not
//! committed and never will be, because its key is taken. Otherwise the COMMIT is in the log, and
//! its stored reply shows whether it succeeded or had a conflict.

use crate::WRITE_WAIT_MAX;
use crate::machine::Member;
use sqlrep_core::{IdempotencyKey, LogIndex, ReadError, Retry, Route, WriteError};
use sqlrep_service::{CommitName, Committed, End, FoundCommit, SessionError, SessionId};
use sqlrep_sql::{Request, Statement};
use std::time::Duration;

/// The outcome recorded under the idempotency key of a COMMIT.
pub enum Recorded {
    Nothing,
    Committed(LogIndex),
    Failed,
}

async fn look_up(member: &Member, key: &IdempotencyKey) -> Result<Recorded, ReadError> {
    // A successful COMMIT stores an empty reply, or none if its session held the writer.
    Ok(match member.find_key(key).await? {
        None => Recorded::Nothing,
        Some((_, Some(reply))) if !reply.outcomes.is_empty() => Recorded::Failed,
        Some((at, _)) => Recorded::Committed(at.index),
    })
}

/// See [`Sessions::find_commit`](sqlrep_service::Sessions::find_commit).
pub(super) async fn find_commit(member: &Member, name: u128) -> Result<FoundCommit, ReadError> {
    let mut name = CommitName { name, attempt: 0 };
    loop {
        match look_up(member, &named_key(name)).await? {
            Recorded::Nothing => return Ok(FoundCommit::Absent(name)),
            Recorded::Committed(at) => return Ok(FoundCommit::Committed(at)),
            Recorded::Failed => name.attempt += 1,
        }
    }
}

/// Returns the idempotency key of a named COMMIT. Keys are replicated, so their format must not
/// change.
pub(super) fn named_key(CommitName { name, attempt }: CommitName) -> IdempotencyKey {
    let name = format!("commit {name:032x}.{attempt}");
    IdempotencyKey::new(&name).expect("the key has at most 50 printable characters")
}

/// Returns the idempotency key of a session's unnamed COMMIT. Keys are replicated, so their format
/// must not change.
pub(super) fn session_key(session: SessionId) -> IdempotencyKey {
    let name = format!("commit {}", session.token());
    IdempotencyKey::new(&name).expect("a token has at most 53 printable characters")
}

/// Returns whether a COMMIT that failed with `error` may have taken effect, in this call or an
/// earlier one.
pub(super) const fn is_uncertain(error: &SessionError) -> bool {
    matches!(error, SessionError::NotFound | SessionError::Unreachable(_))
        || is_key_taken(error)
        || matches!(error.retry(), Retry::Ambiguous)
}

const fn is_key_taken(error: &SessionError) -> bool {
    matches!(
        error,
        SessionError::Write(WriteError::KeyReused)
            | SessionError::Ended(End::Rejected(WriteError::KeyReused))
    )
}

/// Ensures that the COMMIT with `key` can't take effect later. Returns `None` if the key was free,
/// and otherwise what is recorded under it. After an error, the outcome is still unknown.
pub async fn settle(
    member: &Member,
    key: &IdempotencyKey,
    wait_max: Duration,
) -> Result<Option<Recorded>, WriteError> {
    let nothing = Request {
        statements: vec![Statement::text("SELECT 1")],
        ..Request::default()
    };
    let pending = member.write_keyed(nothing, Some(key.clone()), Route::Forward, wait_max);
    match Box::pin(pending).await {
        Ok(_) => Ok(None),
        Err(WriteError::KeyReused) => match look_up(member, key).await {
            Ok(recorded) => Ok(Some(recorded)),
            Err(error) => Err(WriteError::Unknown {
                cause: error.to_string(),
            }),
        },
        Err(error) => Err(error),
    }
}

/// Determines the outcome of the COMMIT with `key`. `lost` is the original error. It is returned
/// unchanged if it was unambiguous and the transaction did not commit.
pub(super) async fn resolve(
    member: &Member,
    session: SessionId,
    key: IdempotencyKey,
    lost: SessionError,
) -> Result<Committed, SessionError> {
    let end = match settle(member, &key, WRITE_WAIT_MAX).await {
        Ok(Some(Recorded::Committed(at))) => End::Committed(Some(at)),
        Ok(Some(Recorded::Failed)) => End::Rejected(WriteError::Conflict),
        Ok(Some(Recorded::Nothing)) => {
            End::Unknown("the record of the COMMIT has expired".to_owned())
        }
        Err(WriteError::Unknown { cause }) => End::Unknown(cause),
        Err(error) => End::Unknown(error.to_string()),
        Ok(None) if is_key_taken(&lost) || matches!(lost.retry(), Retry::Ambiguous) => {
            End::Failed("the COMMIT was lost in transit".to_owned())
        }
        Ok(None) => return Err(lost),
    };
    tracing::info!(%session, %end, "looked up the outcome of a COMMIT whose response was lost");
    Err(SessionError::Ended(end))
}

#[cfg(test)]
mod tests {
    use super::*;
    use sqlrep_core::NodeId;

    #[test]
    fn longest_session_id_fits_in_a_key() {
        let longest = SessionId::new(NodeId::MAX, u128::MAX);
        assert!(session_key(longest) != session_key(SessionId::new(NodeId::MAX, 0)));
    }

    #[test]
    fn only_uncertain_outcomes_are_resolved() {
        let cause = String::new();
        for (error, uncertain) in [
            (SessionError::NotFound, true),
            (SessionError::Unreachable(String::new()), true),
            (WriteError::Unknown { cause }.into(), true),
            (SessionError::Ended(End::Unknown(String::new())), true),
            (SessionError::Ended(End::Committed(None)), false),
            (SessionError::Ended(End::Idle), false),
            (WriteError::Conflict.into(), false),
        ] {
            assert_eq!(is_uncertain(&error), uncertain, "{error}");
        }
    }
}
