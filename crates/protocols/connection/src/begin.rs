//! Begins transactions, and chooses the type of their sessions.
//!
//! | transaction | with `writers_wait` | without `writers_wait` |
//! | --- | --- | --- |
//! | IMMEDIATE, EXCLUSIVE | waits for the writer | waits in page mode, otherwise optimistic |
//! | deferred, first statement writes | waits for the writer at that statement | optimistic |
//! | deferred, first statement reads | optimistic | optimistic |
//! | CONCURRENT | optimistic | optimistic |

use crate::classify::Begin;
use crate::error::code;
use crate::state::Transaction;
use crate::{Connection, ConnectionError};
use sqlrep_core::ReadLevel;
use sqlrep_service::{OpenOptions, SessionKind, SessionOptions, WriterWait};
use std::time::Duration;

/// Default idle timeout of a transaction. It is short because a writer blocks other writers.
const IDLE_MAX: Duration = Duration::from_secs(10);

/// Default maximum duration of a transaction.
const TOTAL_MAX: Duration = Duration::from_secs(300);

impl Connection<'_> {
    /// Begins a transaction. `nested` means that a SAVEPOINT begins it, and that releasing the
    /// savepoint commits it.
    pub(crate) async fn begin(
        &mut self,
        begin: Begin,
        nested: bool,
    ) -> Result<(), ConnectionError> {
        if !self.is_autocommit() {
            let has_ended = match (self.committed_earlier(), self.state.session()) {
                (None, Some(session)) => self.end_reason(session).await.is_some(),
                _ => false,
            };
            if !has_ended {
                let text = "cannot start a transaction within a transaction";
                return Err(ConnectionError::sqlite(code::ERROR, text));
            }
            self.state.end_transaction();
        }
        self.note_begin();
        let waits = self.start_transaction(begin == Begin::Read, nested);
        if waits && matches!(begin, Begin::Deferred | Begin::Read) {
            return Ok(());
        }
        let opened = self.open_session(begin == Begin::Immediate).await;
        if opened.is_err() {
            self.state.transaction = None;
            self.begin_failed = true;
        }
        opened
    }

    /// Starts a transaction without a session. Returns the setting `writers_wait`.
    pub(crate) fn start_transaction(&mut self, read_only: bool, nested: bool) -> bool {
        let waits = self.options.writers_wait || self.connector.defaults().writers_wait;
        self.state.transaction = Some(Transaction {
            nested,
            fresh: true,
            waits,
            read_only: read_only || !self.may_write,
            ..Transaction::default()
        });
        waits
    }

    /// Opens the session of the current transaction, unless an earlier attempt of this request
    /// committed the transaction. After an error, the transaction is unchanged.
    pub(crate) async fn open_session(&mut self, writes: bool) -> Result<(), ConnectionError> {
        let Some(open) = &self.state.transaction else {
            return Ok(());
        };
        let (waits, read_only) = (open.waits, open.read_only || !self.may_write);
        let is_implicit = open.is_implicit;
        let writes = writes && !read_only;
        // The lookup precedes the wait, so that it doesn't keep other writers waiting.
        if writes && waits && self.find_earlier_commit(false).await? {
            return Ok(());
        }
        // A read-only session can't hold TEMP tables.
        let is_reader = read_only && (!self.may_write || self.state.temp_tables.is_empty());
        let mut options = SessionOptions {
            begin: match (writes, is_reader) {
                (true, _) => sqlrep_sql::Begin::Immediate,
                (false, true) => sqlrep_sql::Begin::Read,
                (false, false) => sqlrep_sql::Begin::Deferred,
            },
            level: self.level(),
            bound: self.bound(),
            idle_max: self.options.idle_max.unwrap_or(IDLE_MAX),
            total_max: self.options.total_max.unwrap_or(TOTAL_MAX),
        };
        let kind = match (writes, waits) {
            (true, true) => {
                // The session runs on the leader, whichever node opens it.
                options.level = ReadLevel::Weak;
                let mut wait = WriterWait::new(self.busy_timeout(), &self.options.client);
                wait.attempt_of = self.statement_name();
                SessionKind::Writer(wait)
            }
            (true, false) => SessionKind::Locking,
            (false, _) if is_implicit => {
                SessionKind::Temporary(self.state.temp_tables.kept_by.take())
            }
            (false, _) => SessionKind::Optimistic,
        };
        let has_temp_tables = matches!(kind, SessionKind::Temporary(Some(_)));
        let options = OpenOptions {
            session: options,
            kind,
            caller: self.options.caller.clone(),
        };
        let session = self.connector.database.open(options).await?;
        if let Some(open) = &mut self.state.transaction {
            open.session = Some(session);
            open.read_only = read_only;
            open.fresh = !is_reader;
            open.has_temp_tables = has_temp_tables;
        }
        Ok(())
    }

    /// Returns whether an earlier attempt of this request committed the open transaction. If so,
    /// records that in the transaction and closes its session.
    pub(crate) async fn find_earlier_commit(
        &mut self,
        is_implicit: bool,
    ) -> Result<bool, ConnectionError> {
        if let Some(at) = self.name_commit(is_implicit).await?
            && let Some(open) = &mut self.state.transaction
        {
            open.committed = Some(at);
            if let Some(session) = open.session {
                let ended = self.connector.database.rollback(session).await;
                tracing::debug!(%session, ?ended, "closed the session of a retried transaction that was already committed");
            }
        }
        Ok(self.committed_earlier().is_some())
    }
}
