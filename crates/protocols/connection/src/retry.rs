//! Deduplication of retried requests. A client that loses a response may send the same request
//! again, with the same saved state, to any node. The retry must write nothing twice.
//!
//! Every statement is identified by its connection, the request number (`turn`) and its position in
//! the request. Skipped statements have positions too, so a retry that takes another path through
//! the request still uses the same identifiers.
//!
//! | statement | deduplicated by |
//! | --- | --- |
//! | a write outside a transaction | an idempotency key |
//! | in a session from an earlier request | a call number in the session |
//! | in a session opened by this request | a named COMMIT, because the retry opens a new session |

use crate::state::State;
use crate::{Connection, ConnectionError};
use sqlrep_core::{ClusterId, IdempotencyKey, LogIndex};
use sqlrep_service::{CallNumber, CommitName, FoundCommit};
use xxhash_rust::xxh3::xxh3_128;

/// The position that identifies a deferred transaction from an earlier request.
const BEFORE_REQUEST: u32 = u32::MAX;

/// A request that is a retry or may be retried later.
#[derive(Clone, Copy, Debug)]
pub struct Retryable<'a> {
    body: &'a [u8],
    may_commit: bool,
}

impl<'a> Retryable<'a> {
    /// Describes a request. `body` must be the same in every attempt, and `may_commit` must be true
    /// if [`may_commit`](crate::may_commit) is true for any SQL text that the request can run. A
    /// false value saves a lookup when a request only begins a transaction.
    #[must_use]
    pub const fn new(body: &'a [u8], may_commit: bool) -> Self {
        Self { body, may_commit }
    }
}

/// The progress of a [`Retryable`] request.
pub(crate) struct Deduplication<'a> {
    request: Retryable<'a>,
    /// A log index that is the same for all attempts, because it comes from the saved state.
    known: Option<LogIndex>,
    /// The hash of the request's body, once it was needed.
    digest: Option<u128>,
    /// The position of the current statement.
    position: u32,
    /// Number of auxiliary calls so far, which shift the call numbers of later statements.
    auxiliary_calls: u32,
    commit: Commit,
}

/// How the COMMIT of the most recent transaction is identified for deduplication.
#[derive(Clone, Copy)]
pub(crate) enum Commit {
    /// The session identifies the COMMIT, because an earlier request opened the session.
    BySession,
    /// The transaction began at this position, and has not written yet.
    Unnamed(u32),
    Named(FoundCommit),
}

impl<'a> Deduplication<'a> {
    pub(crate) fn new(request: Retryable<'a>, state: &State, cluster: ClusterId) -> Self {
        let indexes = [state.seen, state.saved_at].into_iter().flatten();
        let own = indexes.filter(|(known, _)| *known == cluster);
        Self {
            request,
            known: own.map(|(_, index)| index).max(),
            digest: None,
            position: 0,
            auxiliary_calls: 0,
            commit: match state.is_deferred() {
                true => Commit::Unnamed(BEFORE_REQUEST),
                false => Commit::BySession,
            },
        }
    }
}

impl Connection<'_> {
    /// Records that `count` statements of the request don't run, so that the later statements have
    /// the same identity in every attempt.
    pub fn skip(&mut self, count: usize) {
        if let Some(request) = &mut self.deduplication {
            let count = u32::try_from(count).unwrap_or(u32::MAX);
            request.position = request.position.saturating_add(count);
        }
    }

    /// Returns the current statement's call number within a session.
    pub(crate) fn number(&self) -> Option<CallNumber> {
        let request = self.deduplication.as_ref()?;
        Some(CallNumber {
            turn: self.state.turn,
            call: request.position.saturating_add(request.auxiliary_calls),
        })
    }

    /// Reserves a call number before the current statement's own. Every attempt must reserve the
    /// same numbers, whatever the results of the calls.
    pub(crate) fn reserve_number(&mut self) -> Option<CallNumber> {
        let number = self.number();
        let request = self.deduplication.as_mut()?;
        request.auxiliary_calls = request.auxiliary_calls.saturating_add(1);
        number
    }

    /// Returns the current statement's idempotency key, for use outside a transaction.
    pub(crate) fn key(&self) -> Option<IdempotencyKey> {
        let Some(request) = &self.deduplication else {
            return self.options.write_key.clone();
        };
        let ((first, second), turn, call) = (self.state.name, self.state.turn, request.position);
        let key = IdempotencyKey::new(&format!("h{first:x}.{second:x}.{turn:x}.{call:x}")).ok()?;
        Some(match request.known {
            Some(index) => key.known_at(index),
            None => key,
        })
    }

    /// Returns a value that identifies the current statement in every attempt of this request.
    pub(crate) fn statement_name(&self) -> Option<u128> {
        let (first, second) = self.state.name;
        let position = u64::from(self.deduplication.as_ref()?.position);
        let parts = [first, second, self.state.turn, position].map(u64::to_le_bytes);
        Some(xxh3_128(parts.as_flattened()))
    }

    /// Notes that the current statement begins a transaction. Returns the identification of the
    /// previous transaction.
    pub(crate) fn note_begin(&mut self) -> Option<Commit> {
        let request = self.deduplication.as_mut()?;
        let begun = Commit::Unnamed(request.position);
        Some(std::mem::replace(&mut request.commit, begun))
    }

    /// Reverts [`note_begin`](Self::note_begin).
    pub(crate) const fn restore_commit(&mut self, previous: Option<Commit>) {
        if let (Some(request), Some(commit)) = (&mut self.deduplication, previous) {
            request.commit = commit;
        }
    }

    /// Returns whether a retry of this request would use the same session.
    pub(crate) fn continues_session(&self) -> bool {
        let commit = self.deduplication.as_ref().map(|request| request.commit);
        matches!(commit, Some(Commit::BySession))
    }

    /// Assigns a deduplication name to the COMMIT of the open transaction, if this request can
    /// commit it. This is deferred until the first write, so that a read-only transaction needs no
    /// leader. Returns the log index of the COMMIT if an earlier attempt of this request already
    /// committed the transaction.
    pub(crate) async fn name_commit(
        &mut self,
        is_implicit: bool,
    ) -> Result<Option<LogIndex>, ConnectionError> {
        let Some(request) = &mut self.deduplication else {
            return Ok(None);
        };
        let Commit::Unnamed(position) = request.commit else {
            return Ok(None);
        };
        if !is_implicit && !request.request.may_commit {
            return Ok(None);
        }
        // The digest keeps a different request with the same state from being mistaken for a retry.
        let body = request.request.body;
        let digest = *request.digest.get_or_insert_with(|| xxh3_128(body));
        let ((first, second), turn) = (self.state.name, self.state.turn);
        let name = format!("{first:x}.{second:x}.{turn:x}.{position:x}.{digest:x}");
        let database = &self.connector.database;
        let found = database.find_commit(xxh3_128(name.as_bytes())).await?;
        request.commit = Commit::Named(found);
        Ok(match found {
            FoundCommit::Committed(at) => Some(at),
            FoundCommit::Absent(_) => None,
        })
    }

    pub(crate) fn commit_name(&self) -> Option<CommitName> {
        match self.deduplication.as_ref()?.commit {
            Commit::Named(FoundCommit::Absent(name)) => Some(name),
            _ => None,
        }
    }

    /// Returns whether this request is a retry whose earlier attempt committed the transaction.
    pub(crate) fn repeats_commit(&self) -> bool {
        let commit = self.deduplication.as_ref().map(|request| request.commit);
        matches!(commit, Some(Commit::Named(FoundCommit::Committed(_))))
    }
}
