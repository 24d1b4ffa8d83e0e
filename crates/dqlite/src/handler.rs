//! Handles the requests of one connection, using an emulated SQLite connection and the additional
//! state that dqlite keeps per client.

use crate::failure::{Failure, code};
use crate::members::Leader;
use crate::pragmas::Pragma;
use crate::prepared::Prepared;
use crate::request::{Request, Wants};
use crate::response::{self, Counts, Parts};
use crate::{Dqlite, names};
use sqlrep_env::Share;
use sqlrep_hrana::{Column, Connection, Ran, parameters, statements};
use sqlrep_service::Backup;
use sqlrep_sql::{Value, tokens};
use std::sync::atomic::Ordering;

/// A response to send to the client.
pub(crate) enum Answer {
    Whole(Vec<u8>),
    /// Rows, sent as a series of messages. Their memory stays reserved until all are sent.
    Rows(Parts, Share),
    Dump(response::Dump, Backup),
}

/// Id of the connection's only database.
const DATABASE: u64 = 0;

pub(crate) struct Talk<'a> {
    served: &'a Dqlite,
    sqlite: Connection<'a>,
    is_open: bool,
    /// Whether this node acts as the leader, because the real leader has no dqlite port.
    stands_in: bool,
    prepared: Prepared,
    counts: Counts,
    /// The error of the last COMMIT, if it ended the transaction. Clients retry a COMMIT after
    /// `SQLITE_BUSY` and treat "no transaction is active" as success, so a retry must get the same
    /// error.
    uncommitted: Option<Failure>,
    /// The value of `PRAGMA query_only`.
    query_only: bool,
    /// Whether the client's protocol version has node ids, as dqlite 1.0 and later do.
    knows_ids: bool,
}

impl<'a> Talk<'a> {
    pub(crate) fn new(served: &'a Dqlite, knows_ids: bool) -> Self {
        Self {
            served,
            sqlite: served.sqlite.connect(true),
            is_open: false,
            stands_in: false,
            prepared: Prepared::default(),
            counts: Counts::default(),
            uncommitted: None,
            query_only: false,
            knows_ids,
        }
    }

    pub(crate) async fn answer(&mut self, request: Request) -> Answer {
        let answered = match request.needs_leader() && !self.serves(&request).await {
            true => Err(Failure::not_leader()),
            false => self.done(request).await,
        };
        answered.unwrap_or_else(|failure| {
            Answer::Whole(response::failure(failure.code, &failure.message))
        })
    }

    /// Returns whether this node serves statements. If it doesn't, the client's transaction is
    /// rolled back and its database is closed, because the client could never learn the
    /// transaction's outcome.
    async fn serves(&mut self, request: &Request) -> bool {
        if self.served.leads() {
            return true;
        }
        if !self.stands_in && matches!(request, Request::Open { .. }) {
            self.stands_in = matches!(self.served.leader().await, Leader::Here { .. });
        }
        if !self.stands_in && self.is_open {
            self.sqlite.reset().await;
            self.is_open = false;
            self.prepared = Prepared::default();
        }
        self.stands_in
    }

    async fn done(&mut self, request: Request) -> Result<Answer, Failure> {
        let served = self.served;
        let answer = match request {
            Request::Leader => match served.leader().await {
                Leader::Here { id, address } | Leader::Elsewhere { id, address } => {
                    response::server(Some((id, &address)), self.knows_ids)
                }
                Leader::Unknown => response::server(None, self.knows_ids),
            },
            Request::Client => response::welcome(),
            Request::Open { name } => self.open(&name)?,
            Request::Prepare {
                database,
                sql,
                takes_tail,
            } => self.prepare(database, &sql, takes_tail).await?,
            Request::Run {
                database,
                statement,
                values,
                wants,
            } => {
                self.check(database)?;
                let sql = self.prepared.get(statement)?;
                return self.run(&sql, values, wants).await;
            }
            Request::RunSql {
                database,
                sql,
                values,
                wants,
            } => {
                self.check(database)?;
                return self.run(&sql, values, wants).await;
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
                served.assign(node, role).await?;
                response::done()
            }
            Request::Remove { node } => {
                served.remove(node).await?;
                response::done()
            }
            Request::Transfer { node } => {
                served.transfer(node).await?;
                response::done()
            }
            Request::Dump { name } => {
                let (backup, bytes) = served.dump(&name).await?;
                let large = || {
                    Failure::new(
                        code::TOO_BIG,
                        "the database is too large for a dqlite dump message",
                    )
                };
                let around = response::dump(&name, bytes).ok_or_else(large)?;
                return Ok(Answer::Dump(around, backup));
            }
            Request::Cluster { roles } => response::servers(&served.servers().await, roles),
            Request::Describe => response::described(served.weight.load(Ordering::Relaxed)),
            Request::Weight(weight) => {
                served.weight.store(weight, Ordering::Relaxed);
                response::done()
            }
        };
        Ok(Answer::Whole(answer))
    }

    fn open(&mut self, name: &str) -> Result<Vec<u8>, Failure> {
        if self.is_open {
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
        self.served.names.add(name);
        self.is_open = true;
        Ok(response::opened())
    }

    fn check(&self, database: u64) -> Result<(), Failure> {
        let is_known = self.is_open && database == DATABASE;
        let unknown = || Failure::new(code::NOT_FOUND, "no database opened");
        is_known.then_some(()).ok_or_else(unknown)
    }

    async fn prepare(
        &mut self,
        database: u64,
        sql: &str,
        takes_tail: bool,
    ) -> Result<Vec<u8>, Failure> {
        self.check(database)?;
        let first = first(sql, takes_tail)?;
        self.sqlite.compile(first).await?;
        let number = self.prepared.keep(first, &self.served.options)?;
        let tail = first.as_ptr().addr() - sql.as_ptr().addr() + first.len();
        let tail = takes_tail.then_some(tail as u64);
        Ok(response::prepared(number, parameters(first) as u64, tail))
    }

    async fn run(
        &mut self,
        sql: &str,
        values: Vec<Value>,
        wants: Wants,
    ) -> Result<Answer, Failure> {
        if wants == Wants::Rows {
            let only = first(sql, false)?;
            check_count(parameters(only), &values)?;
            let ran = self.statement(only, values).await?;
            return self.rows(ran);
        }
        // Check the number of values first, so that a mismatch doesn't leave the statements half
        // executed.
        if !values.is_empty() {
            check_count(statements(sql).map(parameters).sum(), &values)?;
        }
        let mut values = values.into_iter();
        for one in statements(sql) {
            let own = values.by_ref().take(parameters(one)).collect();
            let ran = self.statement(one, own).await?;
            if ran.counted.is_none() && !ran.rows.is_empty() {
                let text = "rows yielded when none expected for EXEC request";
                return Err(Failure::new(code::ERROR, text));
            }
        }
        Ok(Answer::Whole(response::result(self.counts)))
    }

    async fn statement(&mut self, sql: &str, values: Vec<Value>) -> Result<Ran, Failure> {
        match Pragma::of(sql) {
            Pragma::Refused => return Err(Failure::new(code::AUTH, "not authorized")),
            Pragma::QueryOnly(Some(on)) => {
                self.sqlite.set_read_only(on)?;
                self.query_only = on;
                return Ok(Ran::default());
            }
            Pragma::QueryOnly(None) => return Ok(answered("query_only", self.query_only)),
            Pragma::Other => {}
        }
        let ran = match (commits(sql), self.uncommitted.take()) {
            (true, Some(failure)) => Err(failure),
            _ => self.sqlite.run(sql, values).await.map_err(Failure::from),
        };
        if let Err(failure) = &ran
            && commits(sql)
            && self.sqlite.is_autocommit()
        {
            self.uncommitted = Some(failure.clone());
        }
        let ran = ran?;
        if let Some(counted) = ran.counted {
            self.counts.rows = counted.rows;
            self.counts.rowid = counted.rowid.unwrap_or(self.counts.rowid);
        }
        Ok(ran)
    }

    fn rows(&self, ran: Ran) -> Result<Answer, Failure> {
        let mut share = self.served.traffic.share();
        if !share.grow(ran.bytes()) {
            let text = "the statement was executed, but its rows were dropped: response memory limit reached";
            return Err(Failure::new(code::NO_MEMORY, text));
        }
        Ok(Answer::Rows(Parts::new(ran.columns, ran.rows), share))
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
    let first = tokens(sql).find(|token| *token != ";").unwrap_or_default();
    ["COMMIT", "END"]
        .iter()
        .any(|word| word.eq_ignore_ascii_case(first))
}

/// Returns the result of reading a boolean pragma.
fn answered(pragma: &str, on: bool) -> Ran {
    Ran {
        columns: vec![Column {
            name: pragma.to_owned(),
            declared: None,
        }],
        rows: vec![vec![Value::Integer(on.into())]],
        counted: None,
    }
}

fn check_count(parameters: usize, values: &[Value]) -> Result<(), Failure> {
    match values.len() > parameters {
        true => Err(Failure::new(code::ERROR, "bind parameters")),
        false => Ok(()),
    }
}
