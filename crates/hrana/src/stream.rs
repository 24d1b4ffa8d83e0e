//! A Hrana stream, which behaves like one SQLite connection.
//!
//! Invariant: dropping a stream rolls back its open transaction, unless the client may retry the
//! current request.

use crate::baton::{Rest, Texts};
use crate::request::{Asked, Kind, Seen};
use crate::result::{Description, Done, Step};
use crate::retry::Repeatable;
use crate::{Hrana, HranaError, Rights};
use sqlrep_core::{EntryId, LogIndex, ReadBound, ReadLevel};
use sqlrep_service::{End, QueryOptions, Role, SessionError};

/// A stream while it executes requests.
pub(crate) struct Stream<'a> {
    pub(super) hrana: &'a Hrana,
    pub(super) rights: Rights,
    pub(super) rest: Rest,
    /// Deduplication state, if the client may retry the current request.
    pub(super) repeatable: Option<Repeatable<'a>>,
    /// Whether a BEGIN in the current request failed, which the client can't know yet.
    pub(super) begin_failed: bool,
    /// Number of row bytes that the current response may still contain.
    pub(super) room: usize,
    closed: bool,
    /// Whether the client has a persistent connection, and can therefore keep TEMP tables.
    pub(super) stays: bool,
}

/// The response to a stream request.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Gave {
    Execute(Box<Done>),
    Batch(Vec<Step>),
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
        rest: Rest,
        body: Option<&'a [u8]>,
    ) -> Self {
        // An index from another cluster, for example from before a recovery, is meaningless here.
        let cluster = hrana.admin.cluster();
        let own = rest.seen.filter(|(known, _)| *known == cluster);
        let known = own.map(|(_, index)| index);
        let has_texts = rest.texts != Texts::default();
        Self {
            hrana,
            rights,
            rest,
            repeatable: body.map(|body| Repeatable::new(body, known, has_texts)),
            begin_failed: false,
            room: hrana.limits.rows_bytes_max,
            closed: false,
            stays: false,
        }
    }

    /// Creates a stream for a persistent connection.
    pub(crate) fn staying(hrana: &'a Hrana, rights: Rights) -> Self {
        let mut stream = Self::new(hrana, rights, Rest::default(), None);
        stream.stays = true;
        stream
    }

    /// Returns the size of the rows that the current request has produced.
    pub(crate) fn row_bytes(&self) -> usize {
        self.hrana.limits.rows_bytes_max - self.room
    }

    /// Starts the next request on a persistent connection: resets the response size limit, and
    /// applies the connection's current rights and stored SQL.
    pub(crate) fn enter(&mut self, rights: Rights, texts: Texts) {
        self.rights = rights;
        self.begin_failed = false;
        self.rest.texts = texts;
        self.room = self.hrana.limits.rows_bytes_max;
    }

    /// Returns the state for the next request, or `None` if the client closed the stream.
    pub(crate) fn leave(mut self) -> Option<Rest> {
        let mut rest = std::mem::take(&mut self.rest);
        rest.turn += 1;
        (!self.closed).then_some(rest)
    }

    /// Executes one stream request.
    ///
    /// # Errors
    ///
    /// [`HranaError::Protocol`] closes the stream. All other errors are returned to the client as
    /// the request's result.
    pub(crate) async fn answer(&mut self, asked: Asked) -> Result<Gave, HranaError> {
        if self.closed {
            return Err(HranaError::protocol(
                "STREAM_CLOSED",
                "the stream was closed before this request",
            ));
        }
        let lacks = |what: &str| {
            let text = format!(
                "a request of type {} requires the field {what}",
                asked.kind.word()
            );
            HranaError::protocol("REQUEST_INVALID", text)
        };
        match asked.kind {
            Kind::Execute => {
                let stmt = asked.stmt.ok_or_else(|| lacks("stmt"))?;
                self.execute(stmt).await.map(Box::new).map(Gave::Execute)
            }
            Kind::Batch => {
                let batch = asked.batch.ok_or_else(|| lacks("batch"))?;
                self.batch(batch).await.map(Gave::Batch)
            }
            Kind::Sequence => {
                let sql = self.text(asked.sql, asked.sql_id)?;
                self.sequence(&sql).await.map(|()| Gave::Nothing)
            }
            Kind::Describe => {
                let sql = self.text(asked.sql, asked.sql_id)?;
                self.describe(&sql).await.map(Gave::Describe)
            }
            Kind::StoreSql => {
                let id = asked.sql_id.ok_or_else(|| lacks("sql_id"))?;
                let sql = asked.sql.ok_or_else(|| lacks("sql"))?;
                let kept = self.rest.texts.keep(id, sql, &self.hrana.limits);
                kept.map(|()| Gave::Nothing)
            }
            Kind::CloseSql => {
                self.rest
                    .texts
                    .close(asked.sql_id.ok_or_else(|| lacks("sql_id"))?);
                Ok(Gave::Nothing)
            }
            Kind::GetAutocommit => Ok(Gave::Autocommit(self.is_autocommit())),
            Kind::Close => {
                self.close().await;
                Ok(Gave::Nothing)
            }
        }
    }

    /// Closes the stream and rolls back its open transaction.
    pub(crate) async fn close(&mut self) {
        if self.rest.transaction.is_some() {
            let ended = self.roll_back().await;
            tracing::debug!(?ended, "stream closed; rolled back its open transaction");
        }
        self.closed = true;
    }

    /// Returns whether the stream is in autocommit mode.
    pub(crate) const fn is_autocommit(&self) -> bool {
        self.rest.transaction.is_none()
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
        let text = self.rest.texts.get(id);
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
    pub(super) fn saw(&mut self, index: LogIndex) {
        let cluster = self.hrana.admin.cluster();
        let newest = match self.rest.seen {
            Some((known, before)) if known == cluster => before.max(index),
            _ => index,
        };
        self.rest.seen = Some((cluster, newest));
    }

    pub(super) fn saw_entry(&mut self, entry: Option<EntryId>) -> Option<LogIndex> {
        let index = entry.map(|entry| entry.index);
        index.inspect(|index| self.saw(*index))
    }

    pub(super) fn told(&mut self, seen: Option<Seen>) {
        if let Some(Seen(index)) = seen {
            self.saw(index);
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
            at_least: self.rest.seen.filter(|(known, _)| *known == cluster),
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
        let Some(transaction) = self.rest.transaction.take() else {
            return;
        };
        // The client still has the baton and may retry. If it doesn't, the idle timeout ends the
        // transaction.
        if self.repeatable.is_some() {
            return;
        }
        // Without a runtime, the idle timeout ends the transaction.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            let database = self.hrana.database.clone();
            runtime.spawn(async move {
                let ended = database.rollback(transaction.session).await;
                tracing::debug!(session = %transaction.session, ?ended, "client disconnected; rolled back its transaction");
            });
        }
    }
}
