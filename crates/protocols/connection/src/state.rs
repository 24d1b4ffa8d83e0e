//! The state that a connection keeps between requests.

use crate::counters::Counters;
use crate::pragmas::Pragmas;
use crate::temp_dump::TempTables;
use serde::{Deserialize, Serialize};
use sqlrep_core::{ClusterId, LogIndex};
use sqlrep_service::SessionId;

/// The state of a connection between two requests.
///
/// The serialized form is part of Hrana's baton, which nodes of different releases exchange through
/// their clients. Field names must not change, and the format must be self-describing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[expect(clippy::struct_excessive_bools, reason = "a serialized format")]
pub struct State {
    /// The connection's id, from which idempotency keys are derived.
    pub(crate) name: (u64, u64),
    /// Number of requests so far, which makes each saved state unique.
    pub(crate) turn: u64,
    /// The current transaction. It remains set until the client ends it, even if the cluster has
    /// already aborted it.
    pub(crate) transaction: Option<Transaction>,
    /// Whether a failure has just ended the transaction. Clients then send a ROLLBACK, which must
    /// succeed.
    pub(crate) undone: bool,
    /// The newest log entry that the connection wrote or that its client requires.
    pub(crate) seen: Option<(ClusterId, LogIndex)>,
    /// A log entry that was applied before the state was saved. Every attempt of the next request
    /// executes after it, so the request's idempotency keys expire relative to this entry.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) saved_at: Option<(ClusterId, LogIndex)>,
    /// The value of `PRAGMA foreign_keys`, or `None` to follow the cluster's setting.
    pub(crate) foreign_keys: Option<bool>,
    /// Whether DROP TABLE runs without enforcement. It ends when the client turns foreign keys on.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) drop_keeps_rows: bool,
    /// Whether the client has read that foreign keys are on while `drop_keeps_rows` was set.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) saw_default_keys: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) pragmas: Pragmas,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) counters: Counters,
    /// The TEMP objects as of the last COMMIT.
    #[serde(skip_serializing_if = "TempTables::is_empty")]
    pub(crate) temp_tables: TempTables,
    /// Whether `temp_tables` may lack committed changes. If so, every statement fails.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) temp_tables_lost: bool,
}

/// An open transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[expect(clippy::struct_excessive_bools, reason = "a serialized format")]
pub(crate) struct Transaction {
    /// The transaction's session, or `None` until a statement needs one.
    #[serde(with = "crate::session_token", skip_serializing_if = "Option::is_none")]
    pub(crate) session: Option<SessionId>,
    /// Names of the open savepoints in lower case, outermost first.
    pub(crate) savepoints: Vec<String>,
    /// Whether a SAVEPOINT began the transaction. If so, releasing that savepoint commits it.
    pub(crate) nested: bool,
    /// Whether the connection's state must still be restored in the session.
    pub(crate) fresh: bool,
    /// Whether TEMP tables may have changed.
    pub(crate) temporary: bool,
    /// Whether a statement that may write has been sent. A client can tamper with its state, so
    /// this flag only selects an error message and never grants a permission.
    pub(crate) wrote: bool,
    /// Log index of the commit, if the request that began this transaction is a retry and its
    /// earlier attempt already committed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) committed: Option<LogIndex>,
    /// Whether the cluster setting `writers_wait` was enabled at BEGIN.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) waits: bool,
    /// Whether the transaction can only read. Its savepoints have no effect on the session.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) read_only: bool,
    /// The value of a `PRAGMA foreign_keys` that arrived before the session was opened.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) foreign_keys: Option<bool>,
    /// Whether the transaction is that of one autocommit statement, and ends within its request.
    #[serde(skip)]
    pub(crate) is_implicit: bool,
    /// Whether the session began with the connection's TEMP objects.
    #[serde(skip)]
    pub(crate) has_temp_tables: bool,
    /// The growth of `total_changes()`, if the transaction consists of one successful INSERT.
    #[serde(skip)]
    pub(crate) inserted: Option<usize>,
}

pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl State {
    /// Returns the state of a new connection. Two connections may have the same `id` only if one is
    /// a retry of the other.
    #[must_use]
    pub fn new(id: (u64, u64)) -> Self {
        Self {
            name: id,
            ..Self::default()
        }
    }

    /// Sets the value of `PRAGMA foreign_keys`, which otherwise follows the cluster's setting.
    #[must_use]
    pub const fn with_foreign_keys(mut self, on: bool) -> Self {
        self.foreign_keys = Some(on);
        self
    }

    /// Sets whether DROP TABLE keeps the rows that refer to its table, until the client itself
    /// turns foreign keys on.
    #[must_use]
    pub const fn with_drop_keeps_rows(mut self, keeps: bool) -> Self {
        self.drop_keeps_rows = keeps;
        self
    }

    /// Returns the value of `PRAGMA foreign_keys` for the client.
    pub(crate) fn read_foreign_keys(&mut self) -> Option<bool> {
        self.saw_default_keys |= self.drop_keeps_rows && self.foreign_keys == Some(true);
        self.foreign_keys
    }

    /// Executes the client's `PRAGMA foreign_keys` outside a transaction.
    pub(crate) fn set_foreign_keys(&mut self, on: bool) {
        // GORM and Knex put back the value that they have read, and may send no pragma for their
        // next rebuild. On a file they read 0, and never turn foreign keys on.
        let restores = self.saw_default_keys && self.foreign_keys == Some(false);
        self.drop_keeps_rows &= !on || restores;
        self.foreign_keys = Some(on);
    }

    /// Returns the session of the open transaction.
    pub(crate) fn session(&self) -> Option<SessionId> {
        self.transaction.as_ref()?.session
    }

    /// Returns whether a transaction is open that hasn't needed a session yet.
    pub(crate) fn is_deferred(&self) -> bool {
        let is_deferred = |open: &Transaction| open.session.is_none() && open.committed.is_none();
        self.transaction.as_ref().is_some_and(is_deferred)
    }

    /// Returns to autocommit mode.
    pub(crate) fn end_transaction(&mut self) {
        self.transaction = None;
        self.pragmas.defer_foreign_keys = false;
    }
}
