//! Deduplication of retried requests. A client that loses a response may send the same HTTP request
//! again, with the same baton or `Idempotency-Key`, to any node. The retry must write nothing
//! twice.
//!
//! Every statement is identified by its stream, the request number (`turn`) and its position in the
//! request. Skipped statements have positions too, so a retry that takes another path through the
//! request still uses the same identifiers.
//!
//! | statement | deduplicated by |
//! | --- | --- |
//! | a write outside a transaction | an idempotency key |
//! | in a transaction from an earlier request | a call number in the session |
//! | in a transaction begun by this request | a named COMMIT, because the retry opens a new session |

use crate::HranaError;
use crate::stream::Stream;
use sqlrep_core::{IdempotencyKey, LogIndex};
use sqlrep_service::{CallNumber, CommitName, FoundCommit};
use std::sync::OnceLock;
use xxhash_rust::xxh3::xxh3_128;

/// Deduplication state for a request that is a retry or may be retried later.
pub(super) struct Repeatable<'a> {
    /// A log index that is the same for all attempts, because it comes from the baton.
    known: Option<LogIndex>,
    body: &'a [u8],
    /// Whether the stream had stored SQL texts when the request began.
    has_texts: bool,
    /// The hash of `body`; `None` if the request can't contain a COMMIT.
    digest: OnceLock<Option<u128>>,
    /// The position of the current statement.
    position: u32,
    commit: Commit,
}

/// How the COMMIT of the most recent transaction is identified for deduplication.
enum Commit {
    /// The session identifies the COMMIT, because the transaction began in an earlier request.
    BySession,
    /// The transaction began at this position, and has not written yet.
    Unnamed(u32),
    Named(FoundCommit),
}

impl<'a> Repeatable<'a> {
    pub(super) const fn new(body: &'a [u8], known: Option<LogIndex>, has_texts: bool) -> Self {
        Self {
            known,
            body,
            has_texts,
            digest: OnceLock::new(),
            position: 0,
            commit: Commit::BySession,
        }
    }

    /// Returns the hash of the body, or `None` if the request can't contain a COMMIT. Returning
    /// `None` saves a commit lookup in the common case of a request that only begins a transaction.
    /// A false positive costs only that lookup. The search for `\u00` catches keywords whose
    /// letters are escaped in JSON.
    fn digest(&self) -> Option<u128> {
        let contains = |word: &str| {
            let mut windows = self.body.windows(word.len());
            windows.any(|window| window.eq_ignore_ascii_case(word.as_bytes()))
        };
        *self.digest.get_or_init(|| {
            let words = ["commit", "end", "release", "\\u00"];
            let may_commit = self.has_texts || words.into_iter().any(contains);
            may_commit.then(|| xxh3_128(self.body))
        })
    }
}

impl Stream<'_> {
    /// Advances the position by `count` statements, whether they ran or not.
    pub(super) fn advance(&mut self, count: usize) {
        if let Some(request) = &mut self.repeatable {
            let count = u32::try_from(count).unwrap_or(u32::MAX);
            request.position = request.position.saturating_add(count);
        }
    }

    /// Returns the current statement's call number within a session.
    pub(super) fn number(&self) -> Option<CallNumber> {
        let (turn, call) = (self.state.turn, self.repeatable.as_ref()?.position);
        Some(CallNumber { turn, call })
    }

    /// Returns the current statement's idempotency key, for use outside a transaction.
    pub(super) fn key(&self) -> Option<IdempotencyKey> {
        let CallNumber { turn, call } = self.number()?;
        let (first, second) = self.state.name;
        let key = IdempotencyKey::new(&format!("h{first:x}.{second:x}.{turn:x}.{call:x}")).ok()?;
        Some(match self.repeatable.as_ref()?.known {
            Some(index) => key.known_at(index),
            None => key,
        })
    }

    /// Notes that the current statement begins a transaction.
    pub(super) fn note_begin(&mut self) {
        if let Some(request) = &mut self.repeatable {
            request.commit = Commit::Unnamed(request.position);
        }
    }

    /// Assigns a deduplication name to the COMMIT of the open transaction. This is deferred until
    /// the first write, so that a read-only transaction needs no leader. Returns the log index of
    /// the COMMIT if an earlier attempt of this request already committed the transaction.
    pub(super) async fn name_commit(&mut self) -> Result<Option<LogIndex>, HranaError> {
        let Some(request) = &mut self.repeatable else {
            return Ok(None);
        };
        let Commit::Unnamed(position) = request.commit else {
            return Ok(None);
        };
        let Some(digest) = request.digest() else {
            return Ok(None);
        };
        // The digest keeps a different request with the same baton from being mistaken for a retry.
        let ((first, second), turn) = (self.state.name, self.state.turn);
        let name = format!("{first:x}.{second:x}.{turn:x}.{position:x}.{digest:x}");
        let found = self
            .hrana
            .database
            .find_commit(xxh3_128(name.as_bytes()))
            .await?;
        request.commit = Commit::Named(found);
        Ok(match found {
            FoundCommit::Committed(at) => Some(at),
            FoundCommit::Absent(_) => None,
        })
    }

    pub(super) fn commit_name(&self) -> Option<CommitName> {
        match self.repeatable.as_ref()?.commit {
            Commit::Named(FoundCommit::Absent(name)) => Some(name),
            _ => None,
        }
    }

    /// Returns whether this request is a retry whose earlier attempt committed the transaction.
    pub(super) fn repeats_commit(&self) -> bool {
        let commit = self.repeatable.as_ref().map(|request| &request.commit);
        matches!(commit, Some(Commit::Named(FoundCommit::Committed(_))))
    }
}
