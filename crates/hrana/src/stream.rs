//! A Hrana stream, which behaves like one SQLite connection.
//!
//! Invariant: dropping a stream rolls back its open transaction, unless the client may retry the
//! current request.

use crate::baton::{BatonState, StoredSql};
use crate::request::{ReplicationIndex, RequestKind, StreamRequest};
use crate::result::{Description, StatementOutput, StepResult};
use crate::retry::Repeatable;
use crate::{Hrana, HranaError, Rights};
use sqlrep_core::{EntryId, LogIndex, ReadBound, ReadLevel};
use sqlrep_service::{End, QueryOptions, Role, SessionError};

/// A stream while it executes requests.
pub(crate) struct Stream<'a> {
    pub(super) hrana: &'a Hrana,
    pub(super) rights: Rights,
    pub(super) state: BatonState,
    /// Deduplication state, if the client may retry the current request.
    pub(super) repeatable: Option<Repeatable<'a>>,
    /// Whether a BEGIN in the current request failed. The client hasn't seen that failure yet.
    pub(super) begin_failed: bool,
    /// Remaining space for rows in the current response, in bytes.
    pub(super) row_budget: usize,
    closed: bool,
    /// Whether the client has a persistent connection, and can therefore keep TEMP tables.
    pub(super) is_persistent: bool,
}

/// The response to a stream request.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum StreamResponse {
    Execute(Box<StatementOutput>),
    Batch(Vec<StepResult>),
    Describe(Description),
    Autocommit(bool),
    /// Entries fetched from a cursor, and whether the cursor is exhausted.
    Entries {
        entries: Vec<Vec<u8>>,
        done: bool,
    },
    /// Success without a result.
    Nothing,
}

impl<'a> Stream<'a> {
    /// Resumes a stream from its saved state. `body` is the request body, if the client may retry
    /// the request.
    pub(crate) fn new(
        hrana: &'a Hrana,
        rights: Rights,
        state: BatonState,
        body: Option<&'a [u8]>,
    ) -> Self {
        // An index from another cluster, for example from before a recovery, is meaningless here.
        let cluster = hrana.admin.cluster();
        let own = state.seen.filter(|(known, _)| *known == cluster);
        let known = own.map(|(_, index)| index);
        let has_texts = state.texts != StoredSql::default();
        Self {
            hrana,
            rights,
            state,
            repeatable: body.map(|body| Repeatable::new(body, known, has_texts)),
            begin_failed: false,
            row_budget: hrana.limits.rows_bytes_max,
            closed: false,
            is_persistent: false,
        }
    }

    /// Creates a stream for a persistent connection.
    pub(crate) fn persistent(hrana: &'a Hrana, rights: Rights) -> Self {
        let mut stream = Self::new(hrana, rights, BatonState::default(), None);
        stream.is_persistent = true;
        stream
    }

    /// Returns the size of the rows that the current request has produced.
    pub(crate) fn row_bytes(&self) -> usize {
        self.hrana.limits.rows_bytes_max - self.row_budget
    }

    /// Starts the next request on a persistent connection: resets the response size limit, and
    /// applies the connection's current rights and stored SQL.
    pub(crate) fn start_request(&mut self, rights: Rights, texts: StoredSql) {
        self.rights = rights;
        self.begin_failed = false;
        self.state.texts = texts;
        self.row_budget = self.hrana.limits.rows_bytes_max;
    }

    /// Returns the state for the next request, or `None` if the client closed the stream.
    pub(crate) fn into_state(mut self) -> Option<BatonState> {
        let mut state = std::mem::take(&mut self.state);
        state.turn += 1;
        (!self.closed).then_some(state)
    }

    /// Executes one stream request.
    ///
    /// # Errors
    ///
    /// [`HranaError::Protocol`] closes the stream. All other errors are returned to the client as
    /// the request's result.
    pub(crate) async fn handle(
        &mut self,
        request: StreamRequest,
    ) -> Result<StreamResponse, HranaError> {
        if self.closed {
            return Err(HranaError::protocol(
                "STREAM_CLOSED",
                "the stream was closed before this request",
            ));
        }
        let missing_field = |what: &str| {
            let text = format!(
                "a request of type {} requires the field {what}",
                request.kind.word()
            );
            HranaError::protocol("REQUEST_INVALID", text)
        };
        match request.kind {
            RequestKind::Execute => {
                let stmt = request.stmt.ok_or_else(|| missing_field("stmt"))?;
                self.execute(stmt)
                    .await
                    .map(Box::new)
                    .map(StreamResponse::Execute)
            }
            RequestKind::Batch => {
                let batch = request.batch.ok_or_else(|| missing_field("batch"))?;
                self.batch(batch).await.map(StreamResponse::Batch)
            }
            RequestKind::Sequence => {
                let sql = self.text(request.sql, request.sql_id)?;
                self.sequence(&sql).await.map(|()| StreamResponse::Nothing)
            }
            RequestKind::Describe => {
                let sql = self.text(request.sql, request.sql_id)?;
                self.describe(&sql).await.map(StreamResponse::Describe)
            }
            RequestKind::StoreSql => {
                let id = request.sql_id.ok_or_else(|| missing_field("sql_id"))?;
                let sql = request.sql.ok_or_else(|| missing_field("sql"))?;
                let stored = self.state.texts.store(id, sql, &self.hrana.limits);
                stored.map(|()| StreamResponse::Nothing)
            }
            RequestKind::CloseSql => {
                self.state
                    .texts
                    .close(request.sql_id.ok_or_else(|| missing_field("sql_id"))?);
                Ok(StreamResponse::Nothing)
            }
            RequestKind::GetAutocommit => Ok(StreamResponse::Autocommit(self.is_autocommit())),
            RequestKind::Close => {
                self.close().await;
                Ok(StreamResponse::Nothing)
            }
        }
    }

    /// Closes the stream and rolls back its open transaction.
    pub(crate) async fn close(&mut self) {
        if self.state.transaction.is_some() {
            let ended = self.roll_back().await;
            tracing::debug!(?ended, "stream closed; rolled back its open transaction");
        }
        self.closed = true;
    }

    /// Returns whether the stream is in autocommit mode.
    pub(crate) const fn is_autocommit(&self) -> bool {
        self.state.transaction.is_none()
    }

    /// Returns a request's SQL, which is given either inline or by id.
    pub(super) fn text(&self, sql: Option<String>, id: Option<i32>) -> Result<String, HranaError> {
        match (sql, id) {
            (Some(sql), None) => Ok(sql),
            (None, Some(id)) => self.stored(id).map(str::to_owned),
            _ => Err(HranaError::protocol(
                "REQUEST_INVALID",
                "a statement requires exactly one of sql and sql_id",
            )),
        }
    }

    /// Returns the SQL that the client stored under `id`.
    pub(super) fn stored(&self, id: i32) -> Result<&str, HranaError> {
        let text = self.state.texts.get(id);
        text.ok_or_else(|| {
            HranaError::protocol(
                "SQL_ID_UNKNOWN",
                format!("no SQL text is stored with sql_id {id}"),
            )
        })
    }

    /// Runs the statements in `sql` one at a time, stopping at the first error.
    async fn sequence(&mut self, sql: &str) -> Result<(), HranaError> {
        let mut statements = crate::classify::statements(sql);
        while let Some(statement) = statements.next() {
            let stmt = crate::request::Stmt {
                sql: Some(statement.to_owned()),
                want_rows: Some(false),
                ..crate::request::Stmt::default()
            };
            match self.execute(stmt).await {
                Ok(_) => {}
                // An earlier attempt ran the statement, and a sequence needs no results.
                Err(HranaError::Session(SessionError::Ended(End::Committed(_))))
                    if self.repeats_commit() => {}
                Err(error) => {
                    self.advance(statements.count());
                    return Err(error);
                }
            }
        }
        Ok(())
    }

    /// Records that later reads must reflect at least the log entry at `index`.
    pub(super) fn observe_index(&mut self, index: LogIndex) {
        let cluster = self.hrana.admin.cluster();
        let newest = match self.state.seen {
            Some((known, before)) if known == cluster => before.max(index),
            _ => index,
        };
        self.state.seen = Some((cluster, newest));
    }

    pub(super) fn observe_entry(&mut self, entry: Option<EntryId>) -> Option<LogIndex> {
        let index = entry.map(|entry| entry.index);
        index.inspect(|index| self.observe_index(*index))
    }

    pub(super) fn observe_client_index(&mut self, seen: Option<ReplicationIndex>) {
        if let Some(ReplicationIndex(index)) = seen {
            self.observe_index(index);
        }
    }

    /// Returns the consistency level for this node's role.
    ///
    /// On a voter, a read sees every earlier commit: the leader relies on its lease, and a follower
    /// fetches the leader's commit index and then reads locally. A read replica serves its local
    /// state, which is at least as new as anything that this stream has seen.
    pub(super) fn level(&self) -> ReadLevel {
        match self.hrana.admin.role() {
            Role::Leader => ReadLevel::Weak,
            Role::Learner => ReadLevel::None,
            _ => ReadLevel::Linearizable,
        }
    }

    pub(super) fn bound(&self) -> ReadBound {
        let cluster = self.hrana.admin.cluster();
        ReadBound {
            at_least: self.state.seen.filter(|(known, _)| *known == cluster),
            ..ReadBound::default()
        }
    }

    pub(super) fn query_options(&self) -> QueryOptions {
        QueryOptions {
            level: self.level(),
            bound: self.bound(),
            run_max: None,
        }
    }
}

impl Drop for Stream<'_> {
    fn drop(&mut self) {
        let Some(transaction) = self.state.transaction.take() else {
            return;
        };
        // The client still has the baton and may retry. If it doesn't, the idle timeout ends the
        // transaction.
        if self.repeatable.is_some() {
            return;
        }
        // If there is no runtime to run the rollback on, the idle timeout ends the transaction.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            let database = self.hrana.database.clone();
            runtime.spawn(async move {
                let ended = database.rollback(transaction.session).await;
                tracing::debug!(session = %transaction.session, ?ended, "client disconnected; rolled back its transaction");
            });
        }
    }
}
