//! A Hrana stream: an emulated SQLite connection and the SQL texts that its client has stored.

use crate::baton::{BatonState, StoredSql};
use crate::request::{ReplicationIndex, RequestKind, Stmt, StreamRequest};
use crate::result::StepResult;
use crate::{Hrana, HranaError, RequestOptions, Rights, parameters};
use sqlrep_connection::{Connection, Description, Output, single_statement};
use sqlrep_sql::Statement;

/// A stream while it executes requests.
pub(crate) struct Stream<'a> {
    hrana: &'a Hrana,
    pub(super) connection: Connection<'a>,
    pub(super) texts: StoredSql,
    closed: bool,
}

/// The response to a stream request.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum StreamResponse {
    Execute(Box<Output>),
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
    pub(crate) fn new(hrana: &'a Hrana, connection: Connection<'a>) -> Self {
        Self {
            hrana,
            connection,
            texts: StoredSql::default(),
            closed: false,
        }
    }

    /// Creates a stream for a client that stays connected.
    pub(crate) fn persistent(hrana: &'a Hrana, options: RequestOptions) -> Self {
        // Requests are never retried, so the stream needs no id.
        let state = hrana.new_state((0, 0), &options);
        let options = options.into_connection_options();
        Self::new(hrana, hrana.connector.connect(state, options))
    }

    /// Returns the size of the rows that the current request has produced.
    pub(crate) const fn row_bytes(&self) -> usize {
        self.connection.row_bytes()
    }

    /// Starts a request with the client's current rights and stored SQL.
    pub(crate) fn start_request(&mut self, rights: Rights, texts: StoredSql) {
        self.connection.start_request(rights.write);
        self.texts = texts;
    }

    pub(crate) fn set_caller(&mut self, caller: sqlrep_service::monitor::Caller) {
        self.connection.options_mut().caller = caller;
    }

    /// Returns the state for the next request, or `None` if the client closed the stream.
    pub(crate) fn into_state(self) -> Option<BatonState> {
        (!self.closed).then(|| BatonState {
            connection: self.connection.save(),
            texts: self.texts,
        })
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
                self.connection.run_script(&sql).await?;
                Ok(StreamResponse::Nothing)
            }
            RequestKind::Describe => {
                let sql = self.text(request.sql, request.sql_id)?;
                Ok(StreamResponse::Describe(
                    self.connection.describe(&sql).await?,
                ))
            }
            RequestKind::StoreSql => {
                let id = request.sql_id.ok_or_else(|| missing_field("sql_id"))?;
                let sql = request.sql.ok_or_else(|| missing_field("sql"))?;
                let stored = self.texts.store(id, sql, &self.hrana.limits);
                stored.map(|()| StreamResponse::Nothing)
            }
            RequestKind::CloseSql => {
                self.texts
                    .close(request.sql_id.ok_or_else(|| missing_field("sql_id"))?);
                Ok(StreamResponse::Nothing)
            }
            RequestKind::GetAutocommit => {
                Ok(StreamResponse::Autocommit(self.connection.is_autocommit()))
            }
            RequestKind::Close => {
                self.close().await;
                Ok(StreamResponse::Nothing)
            }
        }
    }

    /// Closes the stream and rolls back its open transaction.
    pub(crate) async fn close(&mut self) {
        self.connection.reset().await;
        self.closed = true;
    }

    /// Runs one statement.
    ///
    /// # Errors
    ///
    /// [`HranaError::Protocol`] closes the stream. All other errors are returned to the client as
    /// the statement's result.
    pub(crate) async fn execute(&mut self, stmt: Stmt) -> Result<Output, HranaError> {
        let rows = stmt.rows();
        let statement = self.bind(stmt).inspect_err(|_| self.connection.skip(1))?;
        Ok(self.connection.run(statement, rows).await?)
    }

    fn bind(&mut self, mut stmt: Stmt) -> Result<Statement, HranaError> {
        let sql = self.text(stmt.sql.take(), stmt.sql_id)?;
        self.observe_client_index(stmt.replication_index);
        if let Err(mismatch) = parameters::check(&sql, &stmt) {
            // The arguments are irrelevant unless the text is a single statement.
            single_statement(&sql)?;
            return Err(mismatch);
        }
        let parameters = parameters::take(&mut stmt);
        Ok(Statement::new(sql, parameters))
    }

    /// Returns a request's SQL, which is given either inline or by id.
    fn text(&self, sql: Option<String>, id: Option<i32>) -> Result<String, HranaError> {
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
    fn stored(&self, id: i32) -> Result<&str, HranaError> {
        let text = self.texts.get(id);
        text.ok_or_else(|| {
            HranaError::protocol(
                "SQL_ID_UNKNOWN",
                format!("no SQL text is stored with sql_id {id}"),
            )
        })
    }

    pub(super) fn observe_client_index(&mut self, seen: Option<ReplicationIndex>) {
        if let Some(ReplicationIndex(index)) = seen {
            self.connection.observe_index(index);
        }
    }
}
