//! Handles the requests of one connection, using an emulated SQLite connection and the additional
//! state that dqlite keeps per client.

use crate::databases::Opened;
use crate::deletion::Deletion;
use crate::failure::{Failure, code};
use crate::members::Leader;
use crate::prepared::Prepared;
use crate::request::{Request, ResultKind};
use crate::response::{self, Counts, RowMessages};
use crate::{Dqlite, names, pragmas};
use sqlrep_connection::{Connection, Options, Output, Rows, State, parameter_names, statements};
use sqlrep_env::Reservation;
use sqlrep_lexer::StatementKind;
use sqlrep_service::Backup;
use sqlrep_service::catalog::DEFAULT_DATABASE;
use sqlrep_service::monitor::Caller;
use sqlrep_sql::{Parameter, Statement, Value};
use std::sync::atomic::Ordering;

/// A response to send to the client.
pub(crate) enum Response {
    Whole(Vec<u8>),
    /// Rows, sent as a series of messages. Their memory stays reserved until all are sent.
    Rows(RowMessages, Reservation),
    Dump(response::Dump, Backup),
}

/// Id of the connection's only database.
const DATABASE: u64 = 0;

pub(crate) struct RequestHandler<'a> {
    dqlite: &'a Dqlite,
    sqlite: Connection<'a>,
    opened: Option<Opened>,
    deletion: Deletion,
    /// Whether this node acts as the leader, because the real leader has no dqlite port.
    acts_as_leader: bool,
    prepared: Prepared,
    counts: Counts,
    /// The error of the last COMMIT, if it ended the transaction. Clients retry a COMMIT after
    /// `SQLITE_BUSY` and treat "no transaction is active" as success, so a retry must get the same
    /// error.
    failed_commit: Option<Failure>,
    /// Whether the client's protocol version has node ids, as dqlite 1.0 and later do.
    has_node_ids: bool,
}

impl<'a> RequestHandler<'a> {
    pub(crate) fn new(dqlite: &'a Dqlite, caller: Caller, has_node_ids: bool) -> Self {
        let mut options = Options::default();
        options.client = caller.client().unwrap_or("dqlite").to_owned();
        options.caller = caller;
        // As in dqlite, foreign keys are enabled by default.
        let state = State::default().with_foreign_keys(true);
        Self {
            dqlite,
            sqlite: dqlite.connector.connect(state, options),
            opened: None,
            deletion: Deletion::default(),
            acts_as_leader: false,
            prepared: Prepared::default(),
            counts: Counts::default(),
            failed_commit: None,
            has_node_ids,
        }
    }

    pub(crate) async fn handle(&mut self, request: Request) -> Response {
        let result = match request.needs_leader() && !self.serves(&request).await {
            true => Err(Failure::not_leader()),
            false => self.dispatch(request).await,
        };
        result.unwrap_or_else(|failure| {
            Response::Whole(response::failure(failure.code, &failure.message))
        })
    }

    /// Returns whether this node serves statements. If it doesn't, the client's transaction is
    /// rolled back and its database is closed, because the client could never learn the
    /// transaction's outcome.
    async fn serves(&mut self, request: &Request) -> bool {
        if self.dqlite.is_leader() {
            return true;
        }
        if !self.acts_as_leader && matches!(request, Request::Open { .. }) {
            self.acts_as_leader = matches!(self.dqlite.leader().await, Leader::Here { .. });
        }
        if !self.acts_as_leader && self.opened.is_some() {
            self.sqlite.reset().await;
            (self.opened, self.deletion) = (None, Deletion::default());
            self.prepared = Prepared::default();
        }
        self.acts_as_leader
    }

    async fn dispatch(&mut self, request: Request) -> Result<Response, Failure> {
        let dqlite = self.dqlite;
        let response = match request {
            Request::Leader => match dqlite.leader().await {
                Leader::Here { id, address } | Leader::Elsewhere { id, address } => {
                    response::server(Some((id, &address)), self.has_node_ids)
                }
                Leader::Unknown => response::server(None, self.has_node_ids),
            },
            Request::Client => response::welcome(),
            Request::Open { name } => self.open(&name).await?,
            Request::Prepare {
                database,
                sql,
                takes_tail,
            } => self.prepare(database, &sql, takes_tail).await?,
            Request::Run {
                database,
                statement,
                values,
                result_kind,
            } => {
                self.check(database)?;
                let sql = self.prepared.get(statement)?;
                return self.run(&sql, values, result_kind).await;
            }
            Request::RunSql {
                database,
                sql,
                values,
                result_kind,
            } => {
                self.check(database)?;
                return self.run(&sql, values, result_kind).await;
            }
            Request::Finalize {
                database,
                statement,
            } => {
                self.check(database)?;
                self.prepared.drop(statement)?;
                response::done()
            }
            // No query is running. While rows are being sent, the connection loop handles
            // interrupts itself.
            Request::Interrupt => response::done(),
            Request::Add => {
                let text = "adding a node through the dqlite protocol is not supported: start the new \
                     node with --join and the address of a member";
                return Err(Failure::new(code::ERROR, text));
            }
            Request::Assign { node, role } => {
                dqlite.assign(node, role).await?;
                response::done()
            }
            Request::Remove { node } => {
                dqlite.remove(node).await?;
                response::done()
            }
            Request::Transfer { node } => {
                dqlite.transfer(node).await?;
                response::done()
            }
            Request::Dump { name } => {
                let (backup, bytes) = dqlite.dump(&name).await?;
                let large = || {
                    Failure::new(
                        code::TOO_BIG,
                        "the database is too large for a dqlite dump message",
                    )
                };
                let framing = response::dump(&name, bytes).ok_or_else(large)?;
                return Ok(Response::Dump(framing, backup));
            }
            Request::Cluster { roles } => response::servers(&dqlite.servers().await, roles),
            Request::Describe => response::metadata(dqlite.weight.load(Ordering::Relaxed)),
            Request::Weight(weight) => {
                dqlite.weight.store(weight, Ordering::Relaxed);
                response::done()
            }
        };
        Ok(Response::Whole(response))
    }

    async fn open(&mut self, name: &str) -> Result<Vec<u8>, Failure> {
        if self.opened.is_some() {
            let text = "a database for this connection is already open";
            return Err(Failure::new(code::BUSY, text));
        }
        if name.len() > names::BYTES_MAX {
            let text = format!(
                "the database name is longer than {} bytes",
                names::BYTES_MAX
            );
            return Err(Failure::new(code::ERROR, text));
        }
        self.select(name).await?;
        Ok(response::database())
    }

    async fn select(&mut self, name: &str) -> Result<(), Failure> {
        let opened = Box::pin(self.dqlite.open(name)).await?;
        self.sqlite.switch_to(opened.database.sql.clone()).await;
        self.opened = Some(opened);
        Ok(())
    }

    fn check(&self, database: u64) -> Result<(), Failure> {
        let is_known = self.opened.is_some() && database == DATABASE;
        let unknown = || Failure::new(code::NOT_FOUND, "no database opened");
        is_known.then_some(()).ok_or_else(unknown)
    }

    /// Opens the name again if its database was deleted or renamed, because pools keep their
    /// connections. In dqlite, such a connection sees an empty database.
    async fn follow_name(&mut self) -> Result<(), Failure> {
        let lost = self
            .opened
            .as_ref()
            .filter(|it| !it.database.admin.has_name());
        match lost.filter(|_| self.sqlite.is_autocommit()) {
            Some(lost) => Box::pin(self.select(&lost.name.clone())).await,
            None => Ok(()),
        }
    }

    /// Handles `PRAGMA delete_database`, which takes effect at the transaction's COMMIT.
    fn request_deletion(&mut self) -> Result<Output, Failure> {
        if (self.opened.as_ref()).is_none_or(|it| it.name == DEFAULT_DATABASE) {
            let text = "PRAGMA delete_database isn't allowed in the default database";
            return Err(Failure::new(code::AUTH, text));
        }
        self.deletion.request(&self.sqlite)?;
        Ok(Output::default())
    }

    /// Deletes the database in place of a COMMIT, so that no other write can come in between.
    async fn commit_deletion(&mut self) -> Result<Output, Failure> {
        let opened = self
            .opened
            .as_ref()
            .expect("only an open database can be deleted");
        let deleted = opened.database.admin.delete().await;
        self.deletion = Deletion::default();
        let rolled_back = self
            .sqlite
            .run(Statement::text("ROLLBACK"), Rows::Keep)
            .await;
        if let Err(error) = rolled_back {
            tracing::debug!(%error, "failed to end the transaction of a deletion");
        }
        deleted?;
        Ok(Output::default())
    }

    async fn prepare(
        &mut self,
        database: u64,
        sql: &str,
        takes_tail: bool,
    ) -> Result<Vec<u8>, Failure> {
        self.check(database)?;
        let first = first(sql, takes_tail)?;
        self.follow_name().await?;
        self.sqlite.start_request(true);
        if !pragmas::deletes_database(first) {
            self.sqlite.describe(first).await?;
        }
        let number = self.prepared.insert(first, &self.dqlite.options)?;
        let tail = first.as_ptr().addr() - sql.as_ptr().addr() + first.len();
        let tail = takes_tail.then_some(tail as u64);
        Ok(response::prepared(number, parameters(first) as u64, tail))
    }

    async fn run(
        &mut self,
        sql: &str,
        values: Vec<Value>,
        result_kind: ResultKind,
    ) -> Result<Response, Failure> {
        let is_repeatable = self.sqlite.is_autocommit() && !commits(sql);
        let adapt = |failure: Failure, is_partly_done| match is_repeatable {
            true => failure.without_repetition(is_partly_done),
            false => failure,
        };
        if result_kind == ResultKind::Rows {
            let only = first(sql, false)?;
            check_count(parameters(only), &values)?;
            let result = self.statement(only, values).await;
            return self.rows(result.map_err(|failure| adapt(failure, false))?);
        }
        // Check the number of values first, so that a mismatch doesn't leave the statements half
        // executed.
        if !values.is_empty() {
            check_count(statements(sql).map(parameters).sum(), &values)?;
        }
        let (mut values, mut is_partly_done) = (values.into_iter(), false);
        for statement in statements(sql) {
            let own = values.by_ref().take(parameters(statement)).collect();
            let result = self.statement(statement, own).await;
            let result = result.map_err(|failure| adapt(failure, is_partly_done))?;
            is_partly_done |= self.sqlite.is_autocommit();
            // Applications set `busy_timeout` with EXEC, although the pragma returns its value.
            let expects_rows = result.changes_rows || pragmas::sets_busy_timeout(statement);
            if !expects_rows && !result.rows.is_empty() {
                let text = "rows yielded when none expected for EXEC request";
                return Err(Failure::new(code::ERROR, text));
            }
        }
        Ok(Response::Whole(response::result(self.counts)))
    }

    async fn statement(&mut self, sql: &str, mut values: Vec<Value>) -> Result<Output, Failure> {
        if pragmas::is_rejected(sql) {
            return Err(Failure::new(code::AUTH, "not authorized"));
        }
        self.follow_name().await?;
        if pragmas::deletes_database(sql) {
            return self.request_deletion();
        }
        // Parameters without a value are NULL.
        values.resize(parameters(sql), Value::Null);
        let parameters = values.into_iter().map(Parameter::Positional).collect();
        let statement = Statement::new(sql, parameters);
        self.sqlite.start_request(true);
        let result = match (commits(sql), self.failed_commit.take()) {
            (true, Some(failure)) => Err(failure),
            (true, None) if self.deletion.is_due(&self.sqlite) => {
                Box::pin(self.commit_deletion()).await
            }
            _ => self
                .sqlite
                .run(statement, Rows::Keep)
                .await
                .map_err(Failure::from),
        };
        if let Err(failure) = &result
            && commits(sql)
            && self.sqlite.is_autocommit()
        {
            self.failed_commit = Some(failure.clone());
        }
        self.deletion.follow(sql, result.is_ok(), &self.sqlite);
        let result = result?;
        if result.changes_rows {
            self.counts.rows = result.affected;
            self.counts.rowid = result.rowid.unwrap_or(self.counts.rowid);
        }
        Ok(result)
    }

    fn rows(&self, result: Output) -> Result<Response, Failure> {
        let mut reservation = self.dqlite.traffic.reservation();
        if !reservation.grow(result.bytes()) {
            let text = "the statement was executed, but its rows were dropped: response memory limit reached";
            return Err(Failure::new(code::NO_MEMORY, text));
        }
        Ok(Response::Rows(
            RowMessages::new(result.columns, result.rows),
            reservation,
        ))
    }
}

/// Returns the first statement of `sql`, which must be the only one unless `takes_tail` is set.
fn first(sql: &str, takes_tail: bool) -> Result<&str, Failure> {
    let mut all = statements(sql);
    let first = all
        .next()
        .ok_or_else(|| Failure::new(0, "empty statement"))?;
    match takes_tail || all.next().is_none() {
        true => Ok(first),
        false => Err(Failure::new(code::ERROR, "nonempty statement tail")),
    }
}

fn commits(sql: &str) -> bool {
    StatementKind::of(sql) == StatementKind::Commit
}

fn parameters(sql: &str) -> usize {
    parameter_names(sql).len()
}

fn check_count(parameters: usize, values: &[Value]) -> Result<(), Failure> {
    match values.len() > parameters {
        true => Err(Failure::new(code::ERROR, "bind parameters")),
        false => Ok(()),
    }
}
