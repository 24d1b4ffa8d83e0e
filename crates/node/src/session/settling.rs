//! What became of a COMMIT whose answer is lost, or whose node is.
//!
//! The entry that commits carries an idempotency key, so the log has the answer: a request without
//! effect is written under the same key. If it succeeds, the transaction was not committed and never
//! will be, because its key is taken. Otherwise the COMMIT is in the log, and its stored reply shows
//! whether it succeeded or had a conflict.

use crate::WRITE_WAIT_MAX;
use crate::machine::Member;
use sqlrep_core::{IdempotencyKey, LogIndex, ReadError, Retry, Route, WriteError};
use sqlrep_service::{CommitName, Committed, End, FoundCommit, SessionError, SessionId};
use sqlrep_sql::{Request, Statement};

/// What the log has under the key of a COMMIT.
enum Recorded {
    Nothing,
    Committed(LogIndex),
    Failed,
}

async fn recorded(member: &Member, key: &IdempotencyKey) -> Result<Recorded, ReadError> {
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
        match recorded(member, &key_of(name)).await? {
            Recorded::Nothing => return Ok(FoundCommit::Absent(name)),
            Recorded::Committed(at) => return Ok(FoundCommit::Committed(at)),
            Recorded::Failed => name.attempt += 1,
        }
    }
}

/// The idempotency key of a named COMMIT.
pub(super) fn key_of(CommitName { name, attempt }: CommitName) -> IdempotencyKey {
    let name = format!("commit {name:032x}.{attempt}");
    IdempotencyKey::new(&name).expect("it has at most 50 printable characters")
}

/// What a session's COMMIT is known by in the log.
pub(super) fn name_of(session: SessionId) -> IdempotencyKey {
    let name = format!("commit {}", session.token());
    IdempotencyKey::new(&name).expect("a token has at most 53 printable characters")
}

/// Whether a COMMIT that came to this may have been done, by this call or an earlier one.
pub(super) const fn is_unsettled(error: &SessionError) -> bool {
    matches!(error, SessionError::NotFound | SessionError::Unreachable(_))
        || is_key_taken(error)
        || matches!(error.retry(), Retry::Ambiguous)
}

const fn is_key_taken(error: &SessionError) -> bool {
    matches!(
        error,
        SessionError::Write(WriteError::KeyReused)
            | SessionError::Ended(End::Refused(WriteError::KeyReused))
    )
}

/// Finds out; `lost` is what is told of a transaction that isn't committed.
pub(super) async fn settle(
    member: &Member,
    session: SessionId,
    key: IdempotencyKey,
    lost: SessionError,
) -> Result<Committed, SessionError> {
    let nothing = Request {
        statements: vec![Statement::text("SELECT 1")],
        ..Request::default()
    };
    let asked = member.write_keyed(nothing, Some(key.clone()), Route::Forward, WRITE_WAIT_MAX);
    let end = match Box::pin(asked).await {
        Err(WriteError::KeyReused) => match recorded(member, &key).await {
            Ok(Recorded::Committed(at)) => End::Committed(Some(at)),
            Ok(Recorded::Failed) => End::Refused(WriteError::Conflict),
            Ok(Recorded::Nothing) => End::Unknown("its record has expired".to_owned()),
            Err(error) => End::Unknown(error.to_string()),
        },
        Err(error) => End::Unknown(error.to_string()),
        Ok(_) if is_key_taken(&lost) || matches!(lost.retry(), Retry::Ambiguous) => {
            End::Failed("its COMMIT was lost on its way".to_owned())
        }
        Ok(_) => return Err(lost),
    };
    tracing::info!(%session, %end, "a COMMIT without an answer");
    Err(SessionError::Ended(end))
}

#[cfg(test)]
mod tests {
    use super::*;
    use sqlrep_core::NodeId;

    #[test]
    fn the_longest_name_is_a_key() {
        let longest = SessionId::new(NodeId::MAX, u128::MAX);
        assert!(name_of(longest) != name_of(SessionId::new(NodeId::MAX, 0)));
    }

    #[test]
    fn only_what_may_have_been_done_is_asked_for() {
        let cause = String::new();
        for (error, unsettled) in [
            (SessionError::NotFound, true),
            (SessionError::Unreachable(String::new()), true),
            (WriteError::Unknown { cause }.into(), true),
            (SessionError::Ended(End::Unknown(String::new())), true),
            (SessionError::Ended(End::Committed(None)), false),
            (SessionError::Ended(End::Idle), false),
            (WriteError::Conflict.into(), false),
        ] {
            assert_eq!(is_unsettled(&error), unsettled, "{error}");
        }
    }
}
